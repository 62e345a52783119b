//! The part of this machine's files that an isolated job can access.
//!
//! One description gives both the sandbox's mounts and the checks on paths that the worker opens for the job.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};
use std::path::{Component, Path, PathBuf};

/// Maximum number of symbolic links on the way to a file, as in Linux.
const LINKS_MAX: usize = 40;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Access {
    Hidden,
    Read,
    Write,
}

/// The location of a symbolic link, and its content.
type Link = (PathBuf, PathBuf);

#[derive(Clone, Debug, Default)]
pub struct View {
    /// These paths contain no links. The nearest one above a file decides, and a file with none is hidden.
    places: BTreeMap<PathBuf, Access>,
    /// The links through which the places were named, such as `/bin`.
    links: BTreeMap<PathBuf, PathBuf>,
    frozen: BTreeSet<PathBuf>,
}

impl View {
    /// Sets the access to a path and everything below it. Fails if that would expose a path that was added earlier.
    pub fn add(&mut self, path: &Path, access: Access) -> Result<(), String> {
        let (real, links) = match resolve(path) {
            Ok(resolved) => resolved,
            // Jobs have the worker's permissions, so they cannot reach it either.
            Err(error) if access == Access::Hidden && error.kind() == ErrorKind::PermissionDenied => return Ok(()),
            Err(error) => return Err(format!("cannot resolve {}: {error}", path.display())),
        };
        for (other, &other_access) in &self.places {
            check_nesting((other, other_access), (&real, access))?;
            check_nesting((&real, access), (other, other_access))?;
        }
        self.places.insert(real, access);
        self.links.extend(links);
        Ok(())
    }

    /// Keeps what is mounted below a path during a job out of the sandbox. It would arrive there as writable.
    pub fn freeze(&mut self, path: &Path) -> Result<(), String> {
        self.frozen.insert(resolve(path).map_err(|error| format!("cannot resolve {}: {error}", path.display()))?.0);
        Ok(())
    }

    pub fn frozen(&self) -> &BTreeSet<PathBuf> {
        &self.frozen
    }

    fn access(&self, real: &Path) -> Access {
        real.ancestors().find_map(|above| self.places.get(above).copied()).unwrap_or(Access::Hidden)
    }

    /// Fails unless the job has this access to the file that a path leads to. The file need not exist.
    pub fn check(&self, path: &Path, access: Access) -> moso_data::Result<()> {
        if resolve(path).is_ok_and(|(real, _)| self.access(&real) >= access) {
            return Ok(());
        }
        let verb = if access == Access::Write { "write to" } else { "read" };
        Err(moso_data::Error::Refused(format!(
            "jobs on this worker are isolated and may not {verb} {}: use a directory that the worker shares with \
             --bind, or ask its operator to add one",
            path.display()
        )))
    }

    /// Whether the job can see a directory or something in it.
    pub fn reaches(&self, directory: &Path) -> bool {
        let Ok((real, _)) = resolve(directory) else { return false };
        self.access(&real) > Access::Hidden
            || self.places.iter().any(|(path, access)| *access > Access::Hidden && path.starts_with(&real))
    }

    /// The places whose access differs from that of their parent, parents first.
    pub fn mounts(&self) -> impl Iterator<Item = (&Path, Access)> {
        let places = self.places.iter().map(|(path, access)| (path.as_path(), *access));
        places.filter(|(path, access)| path.parent().is_some_and(|parent| self.access(parent) != *access))
    }

    /// The links that the sandbox must create because no mount contains them.
    pub fn missing_links(&self) -> impl Iterator<Item = (&PathBuf, &PathBuf)> {
        self.links.iter().filter(|(link, _)| self.access(link) == Access::Hidden)
    }
}

/// Nothing can be protected inside a writable directory, because a job could rename the directories that lead to it.
fn check_nesting((outer, around): (&Path, Access), (inner, within): (&Path, Access)) -> Result<(), String> {
    let is_exposed = inner == outer || around == Access::Write && inner.starts_with(outer);
    let (outer, inner) = (outer.display(), inner.display());
    match within {
        _ if within >= around || !is_exposed => Ok(()),
        Access::Hidden => Err(format!(
            "jobs would have access to {outer}, but must not see {inner}: bind only subdirectories, or keep the \
             worker's home, credentials, --scratch and logs elsewhere"
        )),
        _ => Err(format!("{inner} cannot be read-only while {outer} is writable: bind only subdirectories")),
    }
}

/// Like [`Path::canonicalize`], but the end of the path need not exist. Also returns the links that were followed.
pub fn resolve(path: &Path) -> io::Result<(PathBuf, Vec<Link>)> {
    let (mut real, mut links) = (PathBuf::new(), Vec::new());
    follow(&std::path::absolute(path)?, &mut real, &mut links)?;
    Ok((real, links))
}

fn follow(path: &Path, real: &mut PathBuf, links: &mut Vec<Link>) -> io::Result<()> {
    for part in path.components().filter(|part| *part != Component::CurDir) {
        if part == Component::ParentDir {
            real.symlink_metadata()?;
            real.pop();
            continue;
        }
        real.push(part);
        // The links there describe the worker, and may lead elsewhere a moment later.
        if real.starts_with("/proc") {
            return Err(ErrorKind::PermissionDenied.into());
        }
        match real.read_link() {
            Ok(_) if links.len() == LINKS_MAX => return Err(rustix::io::Errno::LOOP.into()),
            Ok(target) => {
                links.push((real.clone(), target.clone()));
                real.pop();
                follow(&target, real, links)?;
            }
            Err(error) => match error.kind() {
                ErrorKind::InvalidInput | ErrorKind::NotFound | ErrorKind::NotADirectory => {}
                _ => return Err(error),
            },
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::Access::{Hidden, Read, Write};
    use super::*;
    use std::os::unix::fs::symlink;

    #[test]
    fn a_path_has_the_access_of_the_place_that_it_leads_to() {
        let tree = tempfile::tempdir().unwrap();
        let at = |name: &str| tree.path().canonicalize().unwrap().join(name);
        ["etc/moso", "disk/data"].iter().for_each(|name| std::fs::create_dir_all(at(name)).unwrap());
        for (link, target) in
            [("data", "disk/data"), ("data/key", "../../etc/moso/key"), ("data/loop", "loop"), ("data/proc", "/proc")]
        {
            symlink(target, at(link)).unwrap();
        }
        let mut view = View::default();
        for (name, access) in [("etc", Read), ("etc/ssl", Read), ("etc/moso", Hidden), ("data", Write)] {
            view.add(&at(name), access).unwrap();
        }
        let allows = |name: &str| [Read, Write].map(|access| view.check(&at(name), access).is_ok());
        assert_eq!([allows("data/new/file"), allows("etc/hosts")], [[true, true], [true, false]]);
        let through_proc = format!("data/proc/self/root{}", at("data").display());
        for name in ["etc/moso/key", "data/key", "data/..", "data/loop", "new/../data", "database", &through_proc] {
            assert_eq!(allows(name), [false; 2], "{name}");
        }
        let mounts = [(&*at("disk/data"), Write), (&*at("etc"), Read), (&*at("etc/moso"), Hidden)];
        assert_eq!(Vec::from_iter(view.mounts()), mounts);
        assert_eq!(Vec::from_iter(view.missing_links()), [(&at("data"), &PathBuf::from("disk/data"))]);
        assert!(view.reaches(&at("disk")) && !view.reaches(&at("etc/moso")));
    }

    #[test]
    fn a_bind_that_would_expose_a_protected_directory_is_refused() {
        for (one, other, is_allowed) in [
            (("/x/home", Hidden), ("/x/home", Read), false),
            (("/x/home", Hidden), ("/x", Write), false),
            (("/x/software", Read), ("/x", Write), false),
            (("/x/home", Hidden), ("/x", Read), true),
            (("/x/home", Hidden), ("/x/home/data", Write), true),
        ] {
            for order in [[one, other], [other, one]] {
                let mut view = View::default();
                let added = order.iter().try_for_each(|(path, access)| view.add(Path::new(path), *access));
                assert_eq!(added.is_ok(), is_allowed, "{order:?}");
            }
        }
    }
}
