//! Finds files in the folders of this machine.

use super::pattern::choices;
use super::{Found, LeftOut, in_parallel, is_pattern, pattern};
use crate::error::{Error, IoContext as _, Result, refuse};
use crate::location::Input;
use std::collections::{HashSet, VecDeque};
use std::fs::{self, DirEntry, Metadata};
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

/// How the names of moso's own folders begin. They hold outputs that are not complete.
const OWN: &str = ".moso";

/// What a path stands for. It is a pattern only if nothing has it as its name, and so is each of its parts.
pub fn find(path: &Path, may_be_empty: bool, left: &LeftOut) -> Result<Found> {
    let (walk, name) = (Walk { may_be_empty, left }, text(path)?);
    let files = match fs::metadata(path) {
        Ok(found) if found.is_file() && name.contains('*') => {
            tracing::warn!("{name} is an existing file, so it is not treated as a pattern");
            return walk.input(path, &found).map(Found::File);
        }
        Ok(found) if found.is_file() => return walk.input(path, &found).map(Found::File),
        Ok(found) if found.is_dir() => match walk.files(walk.matching(path, "*")?, true)? {
            files if files.is_empty() && !may_be_empty => {
                refuse!("{name} contains no files; use `DIR/**/*` to include subdirectories")
            }
            files => files,
        },
        Ok(_) => refuse!(
            "{name} is a pipe, a socket or a device, which workers cannot read: save its contents to a regular file"
        ),
        Err(error) if !is_pattern(name) || path.is_symlink() => {
            return Err(Error::io(format!("cannot read {name}"), error));
        }
        Err(_) => walk.of_pattern(path)?,
    };
    Ok(Found::Sample(files, Vec::new()))
}

struct Walk<'a> {
    may_be_empty: bool,
    left: &'a LeftOut,
}

impl Walk<'_> {
    fn of_pattern(&self, path: &Path) -> Result<Vec<Input>> {
        // A pattern in a folder that is away would just match nothing.
        let is_fixed = |folder: &&Path| !is_pattern(&folder.to_string_lossy());
        if let Some(folder) = path.ancestors().find(is_fixed).filter(|_| self.may_be_empty) {
            fs::read_dir(folder).context(|| format!("cannot list {}", folder.display()))?;
        }
        // Braces that are a part of a folder's name stay.
        let start = path.ancestors().find(|folder| folder.is_dir()).unwrap_or(path);
        let rest = text(path.strip_prefix(start).unwrap_or(path))?;
        let (each, mut files) = (Some(choices(rest)?).filter(|each| !each.is_empty()), Vec::new());
        for rest in each.unwrap_or_else(|| vec![rest.to_owned()]) {
            let found = self.files(self.expand(start, &rest)?, !rest.contains("**"))?;
            if found.is_empty() && !self.may_be_empty {
                refuse!("no file matches {}", start.join(rest).display());
            }
            files.extend(found);
        }
        Ok(files)
    }

    /// The paths below a folder that match a pattern.
    fn expand(&self, start: &Path, rest: &str) -> Result<Vec<PathBuf>> {
        let parts = rest.split('/').chain(rest.ends_with("**").then_some("*"));
        let (mut paths, mut is_first) = (vec![start.to_owned()], true);
        for part in parts {
            if !std::mem::take(&mut is_first) {
                paths =
                    in_parallel(&paths, |path| Ok(self.look(path)?.filter(Metadata::is_dir).map(|_| path.clone())))?;
            }
            paths = match part {
                "**" => self.below(paths)?,
                part => in_parallel(&paths, |folder| self.in_folder(folder, part).map(Some))?.concat(),
            };
        }
        Ok(paths)
    }

    fn in_folder(&self, folder: &Path, part: &str) -> Result<Vec<PathBuf>> {
        // A file named `*.txt` is an accident, which must not hide all others.
        match folder.join(part).symlink_metadata() {
            Ok(_) if !part.contains('*') => Ok(vec![folder.join(part)]),
            _ if is_pattern(part) => self.matching(folder, part),
            Err(error) if error.kind() != ErrorKind::NotFound => {
                Err(Error::io(format!("cannot read {}", folder.display()), error))
            }
            _ => Ok(Vec::new()),
        }
    }

    fn matching(&self, folder: &Path, part: &str) -> Result<Vec<PathBuf>> {
        let (pattern, mut paths) = (pattern(part)?, Vec::new());
        for entry in entries(folder)? {
            let name = entry.file_name();
            match &*name.to_string_lossy() {
                name if name.starts_with(OWN) => {}
                name if part == "*" && !name.starts_with('.') || pattern.matches(name) => paths.push(entry.path()),
                name if pattern.would_match_hidden(name) => self.left.hidden(entry.path().display()),
                _ => {}
            }
        }
        Ok(paths)
    }

    /// These folders and all below them, each once: under its own name, or else under that of a link.
    fn below(&self, folders: Vec<PathBuf>) -> Result<Vec<PathBuf>> {
        let (mut next, mut seen, mut found) = (VecDeque::from(folders), HashSet::new(), Vec::new());
        while let Some(folder) = next.pop_front() {
            if !self.look(&folder)?.is_some_and(|found| seen.insert((found.dev(), found.ino()))) {
                continue;
            }
            let mut links = Vec::new();
            for entry in
                entries(&folder)?.into_iter().filter(|entry| !entry.file_type().is_ok_and(|kind| kind.is_file()))
            {
                let (name, path) = (entry.file_name(), entry.path());
                let is_above = |path: &Path| Some(folder.canonicalize().ok()?.starts_with(path.canonicalize().ok()?));
                match &*name.to_string_lossy() {
                    name if name.starts_with(OWN) || !path.is_dir() => {}
                    name if name.starts_with('.') => self.left.hidden(path.display()),
                    _ if !path.is_symlink() => next.push_front(path),
                    _ if is_above(&path) == Some(true) => self.left.circle(path.display()),
                    _ => links.push(path),
                }
            }
            links.sort();
            next.extend(links);
            found.push(folder);
        }
        Ok(found)
    }

    /// The files among these paths, sorted.
    fn files(&self, paths: Vec<PathBuf>, names_folders: bool) -> Result<Vec<Input>> {
        let mut files = in_parallel(&paths, |path| {
            match self.look(path)? {
                Some(found) if found.is_file() => return self.input(path, &found).map(Some),
                Some(found) if !found.is_dir() => self.left.special(path.display()),
                Some(_) if names_folders => self.left.folder(path.display()),
                _ => {}
            }
            Ok(None)
        })?;
        files.sort_unstable_by(|one, other| one.path.cmp(&other.path));
        Ok(files)
    }

    /// `None`: the file has gone meanwhile.
    fn look(&self, path: &Path) -> Result<Option<Metadata>> {
        let (error, shown) = match fs::metadata(path) {
            Ok(found) => return Ok(Some(found)),
            Err(error) => (error, path.display()),
        };
        match path.read_link() {
            Ok(_) if self.may_be_empty => self.left.dead(shown),
            Ok(to) => {
                refuse!("{shown} is a link to {}, which cannot be read: {error}. Fix or delete the link", to.display())
            }
            Err(_) if error.kind() == ErrorKind::NotFound => {}
            Err(_) => return Err(Error::io(format!("cannot read {shown}"), error)),
        }
        Ok(None)
    }

    fn input(&self, path: &Path, found: &Metadata) -> Result<Input> {
        if found.mode() & 0o444 != 0o444 && rustix::fs::access(path, rustix::fs::Access::READ_OK).is_err() {
            self.left.unreadable(path.display());
        }
        Ok(Input { stamp: crate::stamp::Stamp::of(found), ..Input::new(text(path)?, found.len()) })
    }
}

fn entries(folder: &Path) -> Result<Vec<DirEntry>> {
    fs::read_dir(folder).and_then(Iterator::collect).context(|| format!("cannot list {}", folder.display()))
}

fn text(path: &Path) -> Result<&str> {
    match path.to_str() {
        Some(text) if !text.contains(['\n', '\0']) => Ok(text),
        _ => refuse!("the name {path:?} is not valid UTF-8 or contains a line break: rename the file"),
    }
}
