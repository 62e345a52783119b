//! The settings of a runner that isolates its jobs, and the checks with which it starts.

use crate::container::Runtime;
use crate::process::Process;
use crate::python::Python;
use crate::sandbox::{Access, Sandboxes, needs_freezing};
use moso_client::{Client, Command, Token};
use std::env;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The worker's variables that isolated jobs inherit, besides `LC_*` and `*_VISIBLE_DEVICES`.
const INHERITED: [&str; 6] = ["LANG", "LD_LIBRARY_PATH", "LOGNAME", "PATH", "TZ", "USER"];
/// Directories with credentials inside the system directories that jobs can read.
const PRIVATE_DIRECTORIES: [&str; 2] = ["/etc/moso", "/opt/rucio/etc"];
/// Variables that name a directory with credentials.
const DIRECTORY_VARIABLES: [&str; 3] = ["CREDENTIALS_DIRECTORY", "XDG_CONFIG_HOME", "XDG_RUNTIME_DIR"];
/// Variables that name a file with credentials.
const FILE_VARIABLES: [&str; 9] = [
    "AWS_CONFIG_FILE",
    "AWS_SHARED_CREDENTIALS_FILE",
    "AWS_WEB_IDENTITY_TOKEN_FILE",
    "BEARER_TOKEN_FILE",
    "MOSO_KEY",
    "MOSO_TOKEN_FILE",
    "RUCIO_CONFIG",
    "X509_USER_KEY",
    "X509_USER_PROXY",
];
/// Ubuntu turns this on since version 24.04.
const APPARMOR_SWITCH: &str = "/proc/sys/kernel/apparmor_restrict_unprivileged_userns";
/// In a sandbox, root's files seem to belong to `nobody`, so `ssh` would refuse to start if it saw these.
const SSH_INCLUDES: &str = "/etc/ssh/ssh_config.d";
/// A program on a busy shared file system is slow to start.
const PROBE_TIMEOUT: Duration = Duration::from_secs(60);

/// What a runner that needs a sandbox and cannot create one could do instead.
pub(crate) const ALTERNATIVES: &str = "This worker's credentials serve several users, and a job outside a sandbox could \
    read them. To run only one user's jobs, start the worker with that user's credentials or a token that is bound to \
    them. If all users trust each other, add --no-isolate (MOSO_NO_ISOLATE=true)";

/// Whether a runner isolates its jobs.
pub(crate) enum Policy {
    /// Only if its credentials serve several users. Otherwise it takes the jobs of their holder alone.
    ByCredentials,
    Isolate(Isolation),
    /// Never, and it takes everybody's jobs.
    Trust,
}

/// Keeps jobs from seeing each other's files, processes and variables, and the runner's credentials. It requires
/// bubblewrap. Jobs can read the system's directories, and see other files only if these are [bound](Self::bind).
///
/// ```no_run
/// # async fn example(client: moso_client::Client) -> Result<(), moso_runner::Error> {
/// use moso_runner::{Isolation, Runner};
///
/// let isolation = Isolation::new().bind("/data/{user}").bind_read_only("/software");
/// Runner::new(&client).queue("CERN").isolate(isolation).run().await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug, Default)]
#[must_use]
pub struct Isolation {
    binds: Vec<(PathBuf, Access)>,
    credentials: Vec<PathBuf>,
    variables: Vec<String>,
}

impl Isolation {
    /// Isolation without any shared directory.
    pub fn new() -> Self {
        Self::default()
    }

    /// Lets jobs read and write a directory. `{user}` in the path stands for the job's owner.
    pub fn bind(mut self, path: impl Into<PathBuf>) -> Self {
        self.binds.push((path.into(), Access::Write));
        self
    }

    /// Like [`bind`](Self::bind), but jobs can only read. A job does not see what is mounted below the directory after its
    /// start.
    pub fn bind_read_only(mut self, path: impl Into<PathBuf>) -> Self {
        self.binds.push((path.into(), Access::Read));
        self
    }

    /// Lets jobs inherit a variable of this process.
    pub fn pass_env(mut self, name: impl Into<String>) -> Self {
        self.variables.push(name.into());
        self
    }

    /// Hides the directory that contains a token or key. The home directory, the credentials of the runner's client, and
    /// the files that the standard variables of moso, S3 and Rucio name, are hidden anyway.
    pub fn hide_credential(mut self, file: impl Into<PathBuf>) -> Self {
        self.credentials.push(file.into());
        self
    }

    pub(crate) fn hide_credentials_of(mut self, client: &Client) -> Self {
        let options = client.options();
        if let Some(Token::File(file)) = &options.token {
            self.credentials.push(file.clone());
        }
        self.credentials.extend(options.tls.iter().filter_map(|tls| Some(tls.identity.as_ref()?.1.clone())));
        self
    }

    /// Runs a command in a sandbox, as a runner does when it starts. `scratch` is a directory for temporary files.
    ///
    /// # Errors
    /// If the settings would expose credentials, or if this machine cannot isolate jobs.
    pub async fn check(&self, scratch: &Path) -> Result<(), String> {
        let scratch = scratch.canonicalize().map_err(|error| format!("cannot use {}: {error}", scratch.display()))?;
        self.prepare(&scratch, Vec::new()).await.map(drop)
    }

    /// `private`: further directories in which the worker keeps the files of jobs.
    pub(crate) async fn prepare(&self, scratch: &Path, private: Vec<PathBuf>) -> Result<Sandboxes, String> {
        let sandboxes = self.sandboxes(scratch, private).map_err(|why| format!("cannot isolate jobs: {why}"))?;
        probe(&sandboxes, scratch, &Command::new(["/bin/sh", "-c", ":"])).await.map_err(|why| {
            let advice = match std::fs::read_to_string(APPARMOR_SWITCH).is_ok_and(|value| value.trim() == "1") {
                true => {
                    "AppArmor restricts user namespaces on this machine: install the profile for bubblewrap from the \
                     manual's page on isolation"
                }
                false => {
                    "isolation requires bubblewrap 0.4 or later and permission to create user namespaces, which most \
                     containers lack"
                }
            };
            format!("cannot isolate jobs: {why}; {advice}")
        })?;
        if rustix::process::geteuid().is_root() {
            tracing::warn!("isolated jobs can read root's files in /etc: run the worker under a dedicated account");
        }
        Ok(sandboxes)
    }

    fn sandboxes(&self, scratch: &Path, private: Vec<PathBuf>) -> Result<Sandboxes, String> {
        let program = env::split_paths(&env::var_os("PATH").unwrap_or_else(|| "/usr/bin".into()))
            .map(|directory| directory.join("bwrap"))
            .find(|program| program.is_absolute() && program.is_file())
            .ok_or("bwrap is not on the PATH: install the package bubblewrap")?;
        if let Some(name) = self.variables.iter().find(|name| name.starts_with("MOSO_") || name.contains('=')) {
            return Err(format!("cannot pass {name} to jobs: expected a variable name that does not begin with MOSO_"));
        }
        let inherited = env::vars_os().filter(|(name, _)| name.to_str().is_some_and(|name| self.inherits(name)));
        let mut sandboxes = Sandboxes::new(program, inherited.collect())?;
        for directory in self.credential_directories().into_iter().chain(private).chain([scratch.to_owned()]) {
            sandboxes.view.add(&directory, Access::Hidden)?;
        }
        self.binds.iter().try_for_each(|(path, access)| sandboxes.bind(path, *access))?;
        if !rustix::process::geteuid().is_root() {
            sandboxes.view.add(Path::new(SSH_INCLUDES), Access::Hidden)?;
        }
        let mounts = std::fs::read_to_string("/proc/self/mounts").unwrap_or_default();
        for (path, _) in self.binds.iter().filter(|(path, access)| needs_freezing(path, *access)) {
            if let Some(tree) = automounted(&mounts, &path.canonicalize().unwrap_or_else(|_| path.clone())) {
                return Err(format!(
                    "{} cannot be read-only, because file systems are mounted on demand at {tree}: bind each \
                     automounted directory itself",
                    path.display()
                ));
            }
        }
        Ok(sandboxes)
    }

    fn inherits(&self, name: &str) -> bool {
        INHERITED.contains(&name)
            || name.starts_with("LC_")
            || name.ends_with("_VISIBLE_DEVICES")
            || self.variables.iter().any(|passed| passed == name)
    }

    /// Whole directories are hidden, because a mount over a single file is lost when the file is renewed.
    fn credential_directories(&self) -> Vec<PathBuf> {
        let named = |name: &str| env::var_os(name).filter(|path| !path.is_empty()).map(PathBuf::from);
        let files = FILE_VARIABLES.into_iter().filter_map(named).chain(self.credentials.iter().cloned());
        let files = files.flat_map(|file| [std::path::absolute(&file), file.canonicalize()]).flatten();
        let mut directories: Vec<_> = files.filter_map(|file| Some(file.parent()?.to_owned())).collect();
        directories.extend(PRIVATE_DIRECTORIES.map(PathBuf::from));
        directories.extend(DIRECTORY_VARIABLES.into_iter().filter_map(named));
        directories.extend(named("RUCIO_HOME").map(|home| home.join("etc")));
        directories.extend(env::home_dir().into_iter().flat_map(|home| [home.join(".config/moso"), home]));
        directories
    }
}

/// A mount point of autofs whose file systems would not be in a sandbox that binds a directory. Binding a direct mount
/// point mounts it.
fn automounted(mounts: &str, directory: &Path) -> Option<String> {
    let mut points = mounts.lines().filter_map(|line| match line.split(' ').collect::<Vec<_>>()[..] {
        [_, point, "autofs", options, ..] => {
            let (point, is_direct) = (point.replace("\\040", " "), options.split(',').any(|option| option == "direct"));
            (!is_direct || Path::new(&point) != directory).then_some(point)
        }
        _ => None,
    });
    points.find(|point| Path::new(point).starts_with(directory))
}

/// Whether isolated jobs can start a container runtime. Warns if they cannot.
pub(crate) async fn can_use_runtime(sandboxes: &Sandboxes, runtime: &Runtime, scratch: &Path) -> bool {
    // Without capabilities, root cannot map itself into the container's user namespace.
    if rustix::process::geteuid().is_root() {
        tracing::warn!("this worker takes no jobs that need a container: with isolation, it must not run as root");
        return false;
    }
    let nesting = Command::shell("! command -v unshare || unshare --user --map-root-user --mount true");
    if let Err(why) = probe(sandboxes, scratch, &nesting).await {
        tracing::warn!(
            "this worker takes no jobs that need a container: isolated jobs cannot create namespaces: {why}"
        );
        return false;
    }
    let checked = sandboxes.view.check(Path::new(&runtime.program), Access::Read);
    checked.inspect_err(|why| tracing::warn!("this worker takes no jobs that need a container: {why}")).is_ok()
}

/// Returns the interpreters that isolated jobs can use. If they `are_required`, fails unless that is all of them.
pub(crate) async fn share_pythons(
    sandboxes: &mut Sandboxes,
    pythons: Vec<Python>,
    are_required: bool,
    scratch: &Path,
) -> Result<Vec<Python>, String> {
    let mut usable = Vec::new();
    for python in pythons {
        match share_python(sandboxes, &python, scratch).await {
            Ok(()) => usable.push(python),
            Err(why) if are_required => return Err(why),
            Err(why) => tracing::warn!("{why}"),
        }
    }
    Ok(usable)
}

/// Lets jobs read the installation of one of the worker's interpreters, and checks that it works in a sandbox.
async fn share_python(sandboxes: &mut Sandboxes, python: &Python, scratch: &Path) -> Result<(), String> {
    let command = |script: &str| Command::new([python.program.as_str(), "-c", script]);
    let shared = async {
        let list = command("import sys; print('', sys.prefix, sys.base_prefix, sys.executable, sep='\\n')");
        for path in output_of(Process::new(&list)).await?.lines().rev().take(3).map(Path::new) {
            if sandboxes.view.check(path, Access::Write).is_err() {
                sandboxes.view.add(path, Access::Read)?;
            }
        }
        probe(sandboxes, scratch, &command("import cloudpickle")).await
    };
    shared.await.map_err(|why| {
        format!("isolated jobs cannot use {}: {why}; use a virtual environment that has cloudpickle", python.program)
    })
}

async fn probe(sandboxes: &Sandboxes, scratch: &Path, command: &Command) -> Result<(), String> {
    let directory = tempfile::tempdir_in(scratch).map_err(|error| error.to_string())?;
    let sandbox = sandboxes.create(sandboxes.view.clone(), directory.path()).map_err(|error| error.to_string())?;
    output_of(Process::new(command).sandbox(Some(&sandbox))).await.map(drop)
}

async fn output_of(process: Process<'_>) -> Result<String, String> {
    let ended = Box::pin(process.wall_time(PROBE_TIMEOUT).run(std::future::pending())).await;
    let ended = ended.map_err(|error| error.to_string())?;
    let output = String::from_utf8_lossy(&ended.output).into_owned();
    match ended.exit_code {
        0 => Ok(output),
        _ => Err(format!("{}: {}", ended.exit(), output.lines().next_back().unwrap_or_default())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn automounted_trees_are_found_below_a_bind() {
        let mounts = "/dev/sda / ext4 rw 0 0\nauto.sw /site/my\\040sw autofs rw,indirect 0 0\nsystemd-1 /data autofs rw,direct 0 0";
        let found = ["/site", "/site/my sw/gcc", "/data"].map(|path| automounted(mounts, Path::new(path)));
        assert_eq!(found, [Some("/site/my sw".into()), None, None]);
    }
}
