//! Translates a sandbox into the options of `bwrap`.

use super::{Access, Sandbox};
use rustix::fs::{MemfdFlags, memfd_create};
use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::process::Command;

/// A new session keeps the job from typing into the worker's terminal. Root would otherwise keep its capabilities.
const COMMON: &str = "--unshare-user --unshare-pid --unshare-ipc --new-session --cap-drop ALL --proc /proc --dev /dev";
/// Prefixes of the entries of `/dev` that jobs need for GPUs, fast networks and container images.
const DEVICES: [&str; 6] = ["nvidia", "dri", "kfd", "dxg", "infiniband", "fuse"];
/// `bwrap` cannot stop the propagation of mounts, so these arguments of `unshare` do it for the directories before `--`.
/// The others, such as `/cvmfs`, still receive mounts. Each program replaces the previous one, so `bwrap` remains the job's
/// first process.
const FREEZE: [&str; 8] = [
    "--user",
    "--map-root-user",
    "--mount",
    "--propagation=unchanged",
    "/bin/sh",
    "-c",
    r#"until [ "$1" = -- ]; do mount -n --rbind --make-rprivate "$1" "$1" || exit; shift; done; shift; exec "$@""#,
    "sh",
];

/// The files that `bwrap` must inherit.
pub struct Launch {
    /// They contain the job's variables, which every local user could read on a command line.
    pub options: File,
    /// `bwrap` writes lines of JSON to this.
    pub status: File,
}

#[derive(Default)]
struct Options(Vec<u8>);

impl Options {
    fn add(&mut self, option: &str, values: &[&dyn AsRef<OsStr>]) -> io::Result<()> {
        for word in [OsStr::new(option)].into_iter().chain(values.iter().map(|value| value.as_ref())) {
            // It would end the value, and the rest would be read as further options.
            if word.as_encoded_bytes().contains(&0) {
                return Err(io::Error::new(ErrorKind::InvalidInput, "a variable or path contains a NUL byte"));
            }
            self.0.extend_from_slice(word.as_encoded_bytes());
            self.0.push(0);
        }
        Ok(())
    }
}

impl Sandbox<'_> {
    /// Returns a command that runs `argv` in this sandbox, with the variables and working directory of `inner`.
    pub fn wrap(&self, argv: &[String], inner: &Command) -> io::Result<(Command, Launch)> {
        let mut options = Options::default();
        COMMON.split(' ').try_for_each(|word| options.add(word, &[]))?;
        self.add_mounts(&mut options)?;
        self.add_environment(inner, &mut options)?;
        let in_memory = |name: &str| memfd_create(name, MemfdFlags::CLOEXEC).map(File::from);
        let launch = Launch { options: in_memory("options")?, status: in_memory("status")? };
        options.add("--json-status-fd", &[&launch.status.as_raw_fd().to_string()])?;
        let mut outer = Command::new(&self.shared.program);
        if !self.view.frozen().is_empty() {
            outer = Command::new("/usr/bin/unshare");
            outer.args(FREEZE).args(self.view.frozen()).arg("--").arg(&self.shared.program);
            // The job would otherwise seem to be root, as `unshare` does.
            options.add("--uid", &[&rustix::process::getuid().as_raw().to_string()])?;
            options.add("--gid", &[&rustix::process::getgid().as_raw().to_string()])?;
        }
        launch.options.write_all_at(&options.0, 0)?;
        // The job can read this environment in /proc/1, and its own variables, such as LD_PRELOAD, must not affect bwrap.
        outer.env_clear().args(["--args", &launch.options.as_raw_fd().to_string(), "--"]).args(argv);
        Ok((outer, launch))
    }

    fn add_mounts(&self, options: &mut Options) -> io::Result<()> {
        // Drivers create some devices only at their first use, so the list is not cached.
        for entry in fs::read_dir("/dev")?.flatten() {
            if DEVICES.iter().any(|start| entry.file_name().as_encoded_bytes().starts_with(start.as_bytes())) {
                options.add("--dev-bind-try", &[&entry.path(), &entry.path()])?;
            }
        }
        self.shared.temporary.iter().try_for_each(|path| options.add("--bind", &[&self.tmp, path]))?;
        let mut empty = vec![Path::new("/")];
        for (path, access) in self.view.mounts() {
            match access {
                Access::Write if path.starts_with("/dev") => options.add("--dev-bind", &[&path, &path])?,
                Access::Write => options.add("--bind", &[&path, &path])?,
                Access::Read => options.add("--ro-bind", &[&path, &path])?,
                Access::Hidden if path.is_dir() => {
                    options.add("--tmpfs", &[&path])?;
                    empty.push(path);
                }
                Access::Hidden => {}
            }
        }
        self.view.missing_links().try_for_each(|(link, target)| options.add("--symlink", &[target, link]))?;
        // Otherwise a job could write its results to a directory that is not shared, and lose them without an error.
        empty.iter().try_for_each(|path| options.add("--remount-ro", &[path]))
    }

    fn add_environment(&self, inner: &Command, options: &mut Options) -> io::Result<()> {
        let directory = inner.get_current_dir().unwrap_or(&self.scratch);
        self.view.check(directory, Access::Read).map_err(io::Error::other)?;
        options.add("--chdir", &[&std::path::absolute(directory)?])?;
        let mut env = self.shared.env.clone();
        env.entry("HOME".into()).or_insert_with(|| self.scratch.clone().into());
        for (name, value) in inner.get_envs() {
            match value {
                Some(value) => env.insert(name.to_owned(), value.to_owned()),
                None => env.remove(name),
            };
        }
        env.iter().try_for_each(|(name, value)| options.add("--setenv", &[name, value]))
    }
}

#[cfg(test)]
mod tests {
    use super::super::Sandboxes;
    use super::*;

    #[test]
    fn the_private_temporary_directories_are_refused_as_working_directories() {
        let directory = tempfile::tempdir().unwrap();
        let sandboxes = Sandboxes::new("bwrap".into(), Default::default()).unwrap();
        let sandbox = sandboxes.create(sandboxes.view_of("ann"), directory.path()).unwrap();
        for path in ["/tmp", "/var/tmp"] {
            let error = sandbox.wrap(&["true".into()], Command::new("true").current_dir(path)).err().unwrap();
            assert!(error.to_string().contains(&format!("may not read {path}")), "{error}");
        }
    }

    #[test]
    fn the_variables_of_a_job_neither_reach_bwrap_nor_become_options() {
        let directory = tempfile::tempdir().unwrap();
        let sandboxes = Sandboxes::new("bwrap".into(), Default::default()).unwrap();
        let sandbox = sandboxes.create(sandboxes.view_of("ann"), directory.path()).unwrap();
        let (outer, launch) =
            sandbox.wrap(&["true".into()], Command::new("true").env("LD_PRELOAD", "mine.so")).unwrap();
        assert!(!format!("{outer:?}").contains("mine.so"), "{outer:?}");
        assert!(io::read_to_string(launch.options).unwrap().contains("--setenv\0LD_PRELOAD\0mine.so\0"));
        assert!(sandbox.wrap(&["true".into()], Command::new("true").env("A", "1\0--share-net")).is_err());
    }
}
