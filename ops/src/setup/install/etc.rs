//! Changes `/etc/moso` as a whole or not at all, and keeps what the operator has changed there.

use crate::setup::files::Files;
use anyhow::{Context, Result, bail};
use std::fs::{DirBuilder, Permissions};
use std::io::{ErrorKind, Write};
use std::os::unix::fs::{DirBuilderExt, PermissionsExt, fchown};
use std::path::{Path, PathBuf};

/// Has the files as they were installed last, to tell who has changed one since.
const INSTALLED: &str = ".installed";
const CA: &str = "ca.pem";
const OVERWRITE: &str = "Nothing was changed; use --overwrite to replace the file";

pub struct Plan {
    folder: PathBuf,
    changes: Vec<Change>,
    is_update: bool,
}

struct Change {
    name: String,
    before: Option<String>,
    text: String,
    /// The new file, without what was changed on this machine.
    given: String,
}

impl Plan {
    pub fn new(folder: &Path, files: &Files, overwrite: bool) -> Result<Plan> {
        let mut changes = Vec::new();
        for (name, text) in files.texts.iter().filter(|(name, _)| *name != files.service.unit().0) {
            let path = folder.join(name);
            let (before, installed) = (read(&path)?, read(&folder.join(INSTALLED).join(name))?);
            match &before {
                Some(before) if name == CA && !overwrite => same_authority(&path, before, text)?,
                Some(before) if name.ends_with(".pem") && !overwrite => not_older(&path, before, text)?,
                _ => {}
            }
            let is_edited = before.as_ref().is_some_and(|before| before != text) && before != installed;
            let (mut text, given) = (text.clone(), text.clone());
            if is_edited && !overwrite && !is_credential(name) {
                if installed.as_ref() == Some(&given) {
                    continue;
                }
                let both = before.as_deref().zip(installed.as_deref()).filter(|_| name.ends_with(".env"));
                let Some(merged) = both.and_then(|(before, installed)| merge(before, installed, &given)) else {
                    let path = path.display();
                    bail!(
                        "{path} was changed on this machine, and differs from the file being installed: copy \
                         your changes to the file in the cluster directory. {OVERWRITE}"
                    );
                };
                text = merged;
            }
            changes.push(Change { name: name.clone(), before, text, given });
        }
        let is_update = folder.join(files.service.config()).exists();
        Ok(Plan { folder: folder.to_owned(), changes, is_update })
    }

    pub fn is_update(&self) -> bool {
        self.is_update
    }

    /// What a file will contain. `None`: it is left as it is.
    pub fn text(&self, name: &str) -> Option<&str> {
        self.changes.iter().find(|change| change.name == name).map(|change| change.text.as_str())
    }

    pub fn changed(&self) -> Vec<&str> {
        let changed = self.changes.iter().filter(|change| change.before.as_ref() != Some(&change.text));
        changed.map(|change| change.name.as_str()).collect()
    }

    pub fn replaces(&self, name: &str) -> bool {
        self.is_update && self.changed().contains(&name)
    }

    /// Writes the files for a group to read. If that or `check` fails, the old ones are put back.
    pub fn apply(&self, group: u32, check: impl FnOnce() -> Result<()>) -> Result<()> {
        let installed = self.folder.join(INSTALLED);
        if !self.folder.exists() {
            std::fs::create_dir_all(&self.folder)?;
            // Several accounts read in it, whatever root's umask is.
            std::fs::set_permissions(&self.folder, Permissions::from_mode(0o755))?;
        }
        DirBuilder::new().recursive(true).mode(0o700).create(&installed)?;
        // A link that the operator has made stays, and its target is replaced.
        let place = |name: &str| self.folder.join(name).canonicalize().unwrap_or_else(|_| self.folder.join(name));
        let put = |name: &str, text: &str| match name {
            CA => write(&place(name), text, 0o644, None),
            _ => write(&place(name), text, 0o640, Some(group)),
        };
        let written = self.changes.iter().try_for_each(|change| put(&change.name, &change.text));
        if let Err(error) = written.and_then(|()| check()) {
            for Change { name, before, .. } in &self.changes {
                match before {
                    Some(text) => put(name, text)?,
                    None => drop(std::fs::remove_file(self.folder.join(name))),
                }
            }
            return Err(error.context(format!("{} was left unchanged", self.folder.display())));
        }
        let mut settings = self.changes.iter().filter(|change| !is_credential(&change.name));
        settings.try_for_each(|change| write(&installed.join(&change.name), &change.given, 0o600, None))
    }
}

/// Makes the changes from `installed` to `new` in a file of variables. `None`: `edited` has changed one of them too.
fn merge(edited: &str, installed: &str, new: &str) -> Option<String> {
    fn key(line: &str) -> Option<&str> {
        line.split_once('=').map(|(key, _)| key)
    }
    fn line_of<'a>(text: &'a str, name: &str) -> Option<&'a str> {
        text.lines().rfind(|line| key(line) == Some(name))
    }
    let mut lines: Vec<&str> = edited.lines().collect();
    for name in installed.lines().chain(new.lines()).filter_map(key) {
        let [own, old, new] = [edited, installed, new].map(|text| line_of(text, name));
        if old != new && own != new {
            if own != old {
                return None;
            }
            lines.retain(|line| key(line) != Some(name));
            lines.extend(new);
        }
    }
    Some(lines.into_iter().flat_map(|line| [line, "\n"]).collect())
}

/// Whether the authority writes this file, so that the newest always counts.
fn is_credential(name: &str) -> bool {
    let pairs = ["node.pem", "node.key", "web.pem", "web.key", "worker.token", "web.token"];
    pairs.contains(&name) || ["token-keys.json", "session-keys.json"].contains(&name)
}

/// Otherwise a second `moso cluster init` would cut a running node off from the others.
fn same_authority(path: &Path, before: &str, text: &str) -> Result<()> {
    let [before, new] = [before, text].map(|pem| moso_local::ca::certificates_in(pem).unwrap_or_default());
    if before.is_empty() || before.iter().any(|old| new.iter().any(|new| new.key == old.key)) {
        return Ok(());
    }
    bail!(
        "{} belongs to another cluster, or comes from another run of `moso cluster init`. {OVERWRITE}",
        path.display()
    )
}

/// Otherwise an old copy of the cluster's folder would bring back certificates that are about to end.
fn not_older(path: &Path, before: &str, text: &str) -> Result<()> {
    let issued = |pem| Some(moso_local::ca::certificates_in(pem).ok()?.first()?.start_ms);
    match issued(before).zip(issued(text)) {
        Some((before, new)) if new < before => {
            bail!(
                "{} is newer than the file being installed: are you using an old copy of the directory? {OVERWRITE}",
                path.display()
            )
        }
        _ => Ok(()),
    }
}

fn read(path: &Path) -> Result<Option<String>> {
    match moso_fs::text::read(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        read => read.map(Some).with_context(|| format!("cannot read {}", path.display())),
    }
}

/// Replaces a file at once, so that a running program reads the old one or the new one.
pub fn write(path: &Path, text: &str, mode: u32, group: Option<u32>) -> Result<()> {
    let written = moso_fs::file::replace_with(path, 0o600, |file| {
        file.write_all(text.as_bytes())?;
        fchown(&*file, None, group)?;
        file.set_permissions(Permissions::from_mode(mode))
    });
    written.with_context(|| format!("cannot write {}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn install(folder: &Path, env: &str, token: &str, check: Result<()>) -> Result<[String; 2]> {
        let texts = [("worker.env", env), ("worker.token", token)].map(|(name, text)| (name.into(), text.into()));
        Plan::new(folder, &Files::new(texts.into())?, false)?.apply(nix::unistd::getegid().as_raw(), || check)?;
        Ok(now(folder))
    }

    fn now(folder: &Path) -> [String; 2] {
        ["worker.env", "worker.token"].map(|name| std::fs::read_to_string(folder.join(name)).unwrap())
    }

    #[test]
    fn changes_on_the_machine_are_kept() {
        let folder = tempfile::tempdir().unwrap();
        let folder = folder.path();
        assert_eq!(install(folder, "a", "1", Ok(())).unwrap(), ["a", "1"]);
        assert_eq!(install(folder, "b", "2", Ok(())).unwrap(), ["b", "2"]);
        assert!(install(folder, "c", "3", Err(anyhow::anyhow!("invalid"))).is_err());
        assert_eq!(now(folder), ["b", "2"]);
        std::fs::write(folder.join("worker.env"), "edited").unwrap();
        assert_eq!(install(folder, "b", "4", Ok(())).unwrap(), ["edited", "4"]);
    }

    #[test]
    fn variables_are_merged_and_links_stay() {
        let folder = tempfile::tempdir().unwrap();
        let (folder, env) = (folder.path(), folder.path().join("worker.env"));
        install(folder, "A=1\nB=1\n", "1", Ok(())).unwrap();
        std::fs::write(folder.join("own"), "A=1\nB=own\n").unwrap();
        std::fs::remove_file(&env).unwrap();
        std::os::unix::fs::symlink("own", &env).unwrap();
        assert_eq!(install(folder, "A=2\nB=1\n", "2", Ok(())).unwrap(), ["B=own\nA=2\n", "2"]);
        assert_eq!(install(folder, "A=3\nB=1\n", "3", Ok(())).unwrap(), ["B=own\nA=3\n", "3"]);
        assert!(env.is_symlink());
        assert!(install(folder, "A=3\nB=2\n", "4", Ok(())).unwrap_err().to_string().contains("copy your changes"));
        assert_eq!(now(folder), ["B=own\nA=3\n", "3"]);
    }
}
