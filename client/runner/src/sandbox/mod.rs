//! Runs each job in its own user, mount, PID and IPC namespaces, using bubblewrap.

mod bubblewrap;
mod view;

pub use bubblewrap::Launch;
pub use view::{Access, View};

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::{fs, io};

/// Stands for the job's owner in a bound path.
const USER: &str = "{user}";
/// Jobs can read those of these paths that exist.
const SYSTEM: [&str; 16] = [
    "/bin",
    "/cvmfs",
    "/etc",
    "/lib",
    "/lib32",
    "/lib64",
    "/nix/store",
    "/opt",
    "/sbin",
    "/sys",
    "/usr",
    // Name services. The first is often a link into /run.
    "/etc/resolv.conf",
    "/var/lib/sss/pipes",
    "/var/run/nscd",
    // Container runtimes need their mount points.
    "/var/lib/apptainer",
    "/var/lib/singularity",
];
/// Each job gets a directory of its own in place of these.
const TEMPORARY: [&str; 2] = ["/tmp", "/var/tmp"];

/// Whether a bound directory must be [frozen](View::freeze). CernVM-FS is mounted on demand, and is never writable.
pub fn needs_freezing(path: &Path, access: Access) -> bool {
    access == Access::Read && !path.starts_with("/cvmfs")
}

fn bind(view: &mut View, path: &Path, access: Access) -> Result<(), String> {
    view.add(path, access)?;
    if needs_freezing(path, access) { view.freeze(path) } else { Ok(()) }
}

/// What the sandboxes of a worker have in common.
#[derive(Debug)]
pub struct Sandboxes {
    program: PathBuf,
    /// The variables that jobs inherit.
    env: BTreeMap<OsString, OsString>,
    pub view: View,
    /// [`TEMPORARY`], with links resolved.
    temporary: BTreeSet<PathBuf>,
    personal: Vec<Personal>,
}

/// A bound directory whose path depends on the job's owner.
#[derive(Debug)]
struct Personal {
    parent: PathBuf,
    /// The rest of the path, whose first component contains [`USER`].
    pattern: String,
    access: Access,
}

impl Sandboxes {
    /// Sandboxes that contain only the system's directories. `program` is the path of `bwrap`.
    pub fn new(program: PathBuf, env: BTreeMap<OsString, OsString>) -> Result<Self, String> {
        let mut view = View::default();
        ["/", "/dev"].iter().chain(&TEMPORARY).try_for_each(|path| view.add(Path::new(path), Access::Hidden))?;
        SYSTEM.iter().map(Path::new).filter(|path| path.exists()).try_for_each(|path| view.add(path, Access::Read))?;
        let temporary = TEMPORARY.iter().filter_map(|path| Some(view::resolve(Path::new(path)).ok()?.0)).collect();
        Ok(Sandboxes { program, env, view, temporary, personal: Vec::new() })
    }

    /// Shares a path with all jobs or, if it contains `{user}`, with the jobs of each user.
    pub fn bind(&mut self, path: &Path, access: Access) -> Result<(), String> {
        let failed = |error| format!("cannot bind {}: {error}", path.display());
        let whole = std::path::absolute(path).map_err(failed)?;
        let parent: PathBuf = whole.iter().take_while(|name| !name.to_string_lossy().contains(USER)).collect();
        parent.metadata().map_err(failed)?;
        if parent == whole {
            return bind(&mut self.view, &whole, access);
        }
        let pattern = whole.iter().skip(parent.iter().count()).collect::<PathBuf>().to_string_lossy().into_owned();
        self.personal.push(Personal { parent, pattern, access });
        Ok(())
    }

    /// Whether some jobs can see a directory or something in it.
    pub fn reach(&self, directory: &Path) -> bool {
        let overlaps = |own: &Personal| own.parent.starts_with(directory) || directory.starts_with(&own.parent);
        self.view.reaches(directory) || self.personal.iter().any(overlaps)
    }

    /// What the jobs of a user can access, apart from their own directories.
    pub fn view_of(&self, owner: &str) -> View {
        let mut view = self.view.clone();
        if matches!(owner, "" | "." | "..") || owner.contains('/') {
            return view;
        }
        for Personal { parent, pattern, access } in &self.personal {
            let rest = pattern.replace(USER, owner);
            let path = parent.join(&rest);
            let (Ok(real_parent), Ok(real)) = (parent.canonicalize(), path.canonicalize()) else { continue };
            // The user may have created the link, to get at another directory.
            if real != real_parent.join(rest) {
                tracing::warn!("{} is not bound, because it leads through a symbolic link", path.display());
            } else if let Err(why) = bind(&mut view, &path, *access) {
                tracing::warn!("{} is not bound: {why}", path.display());
            }
        }
        view
    }

    /// Creates a sandbox that keeps its files in an empty directory.
    pub fn create(&self, mut view: View, directory: &Path) -> io::Result<Sandbox<'_>> {
        let (scratch, tmp) = (directory.join("job"), directory.join("tmp"));
        fs::create_dir(&scratch)?;
        fs::create_dir(&tmp)?;
        view.add(&scratch, Access::Write).map_err(io::Error::other)?;
        Ok(Sandbox { shared: self, view, scratch, work: None, tmp })
    }
}

/// The sandbox of one job or Python interpreter.
pub struct Sandbox<'a> {
    shared: &'a Sandboxes,
    pub view: View,
    /// The job's scratch directory, which is also its default home.
    pub scratch: PathBuf,
    /// The working directory of a job that has no other.
    pub work: Option<PathBuf>,
    /// The directory that the job sees as `/tmp`. It is on disk, because a tmpfs would escape the job's memory limit.
    tmp: PathBuf,
}

impl Sandbox<'_> {
    /// Creates a working directory apart from the scratch directory, so that results can be told from temporary files.
    pub fn add_work(&mut self) -> io::Result<()> {
        let work = self.scratch.with_file_name("work");
        fs::create_dir(&work)?;
        self.view.add(&work, Access::Write).map_err(io::Error::other)?;
        self.work = Some(work);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_personal_directory_is_bound_only_for_its_owner() {
        let tree = tempfile::tempdir().unwrap();
        let ann = tree.path().join("ann");
        fs::create_dir(&ann).unwrap();
        std::os::unix::fs::symlink("ann", tree.path().join("link")).unwrap();
        let mut sandboxes = Sandboxes::new("bwrap".into(), BTreeMap::new()).unwrap();
        sandboxes.bind(&tree.path().join(USER), Access::Write).unwrap();
        sandboxes.view_of("ann").check(&ann, Access::Write).unwrap();
        for owner in ["bob", "link", "", ".", "..", "./ann"] {
            assert!(sandboxes.view_of(owner).check(&ann, Access::Read).is_err(), "{owner:?}");
        }
        assert!(sandboxes.reach(tree.path()));
        assert!(sandboxes.bind(&tree.path().join("missing/{user}"), Access::Read).is_err());
    }
}
