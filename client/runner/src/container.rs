//! Runs a command in a container, under Apptainer or Singularity.

use crate::process::Process;
use moso_client::Command;
use rustix::fs::Access;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Maximum number of folders that are mounted one by one. If there are more, their parents are.
const MOUNTS_MAX: usize = 32;
/// Mounting these would replace the image's programs.
const SYSTEM: [&str; 6] = ["/bin", "/etc", "/lib", "/lib64", "/sbin", "/usr"];
/// A runtime on a busy shared file system is slow to start.
const VERSION_TIMEOUT: Duration = Duration::from_secs(20);

/// A container runtime.
pub struct Runtime {
    pub program: String,
    /// What the variables begin with that it sets in the container, whatever the image says.
    prefix: &'static str,
}

/// Whether a runtime for [containers](moso_client::StagedCommand::image) is on the `PATH`.
pub fn has_container_runtime() -> bool {
    Runtime::find().is_some()
}

impl Runtime {
    pub fn find() -> Option<Runtime> {
        let folders: Vec<PathBuf> =
            std::env::split_paths(&std::env::var_os("PATH")?).filter(|path| path.is_absolute()).collect();
        [("apptainer", "APPTAINERENV_"), ("singularity", "SINGULARITYENV_")].into_iter().find_map(|(name, prefix)| {
            let runs = |path: &PathBuf| path.is_file() && rustix::fs::access(path, Access::EXEC_OK).is_ok();
            Some(Runtime {
                program: folders.iter().map(|folder| folder.join(name)).find(runs)?.to_str()?.to_owned(),
                prefix,
            })
        })
    }

    /// The runtime on the `PATH`, unless it is so old that every job would fail.
    pub async fn find_supported() -> Option<Runtime> {
        let runtime = Runtime::find()?;
        let command = Command::new([runtime.program.as_str(), "--version"]);
        let ended = Process::new(&command).wall_time(VERSION_TIMEOUT).run(std::future::pending()).await;
        let output = ended.map(|ended| ended.output).unwrap_or_default();
        if let Some(version) = String::from_utf8_lossy(&output).lines().find(|line| is_too_old(line)) {
            tracing::warn!(
                "this worker will not take jobs with an image: {} is {version}, but Apptainer 1.1 or SingularityCE 3.10 \
                 is required",
                runtime.program
            );
            return None;
        }
        Some(runtime)
    }

    /// The command that writes an image from a registry to a file.
    pub fn pull(&self, address: &str, file: &Path) -> Command {
        Command::new([&self.program, "--silent", "--nocolor", "pull", "--force", &file.to_string_lossy(), address])
    }

    /// The command that runs another in an image, with its variables and working folder, and with these folders at the
    /// same paths. `option`: the one for GPUs.
    pub fn wrap(
        &self,
        command: &Command,
        image: &str,
        mut folders: BTreeSet<PathBuf>,
        option: Option<&str>,
    ) -> Command {
        // Without --no-eval, a shell would read the arguments and variables.
        let mut argv =
            vec![self.program.clone(), "--silent".into(), "--nocolor".into(), "exec".into(), "--no-eval".into()];
        argv.extend(option.map(str::to_owned));
        let mut cwd = command.cwd.clone();
        if let Ok(folder) = crate::process::pwd(cwd.as_deref().unwrap_or(".")) {
            argv.extend(["--pwd".into(), folder.to_string_lossy().into_owned()]);
            match is_of_image(&folder) {
                true => cwd = None,
                false => _ = folders.insert(folder),
            }
        }
        folders.extend(
            command.env.get("TMPDIR").map(PathBuf::from).filter(|path| path.is_absolute() && !is_of_image(path)),
        );
        for folder in outermost(folders) {
            // The option is a line of CSV.
            let path = folder.to_string_lossy().replace('"', "\"\"");
            argv.extend(["--mount".into(), format!("type=bind,\"src={path}\",\"dst={path}\"")]);
        }
        // The image comes from the job's body, and must not be read as an option.
        argv.push(if image.starts_with('-') { format!("./{image}") } else { image.to_owned() });
        // The runtime refuses to override HOME, and its --home option would also change what is mounted.
        if let Some(home) = command.env.get("HOME").filter(|home| std::env::var("HOME").ok().as_ref() != Some(*home)) {
            argv.extend(
                ["/bin/sh", "-c", r#"export HOME="$1"; shift; exec "$@""#, "sh", home.as_str()].map(str::to_owned),
            );
        }
        argv.extend(command.argv.iter().cloned());
        // The runtime sets those with its prefix by a script, which gives up at a name that a shell does not allow.
        let outside = |name: &String| if is_identifier(name) { format!("{}{name}", self.prefix) } else { name.clone() };
        let env = command.env.iter().map(|(name, value)| (outside(name), value.clone()));
        // The runtime unpacks images there, if it cannot mount them.
        let own = command.env.get_key_value("TMPDIR").map(|(name, value)| (name.clone(), value.clone()));
        Command { argv, env: env.chain(own).collect(), cwd }
    }
}

/// Whether a line such as `apptainer version 1.0.3` names a version without `--no-eval`.
fn is_too_old(line: &str) -> bool {
    let (version, oldest) = match line.split_once(" version ") {
        Some(("apptainer", version)) => (version, (1, 1)),
        Some((name, version)) if name.to_lowercase().starts_with("singularity") => (version, (3, 10)),
        _ => return false,
    };
    let mut numbers = version.split(['.', '-']).map_while(|number| number.parse::<u32>().ok());
    numbers.next().zip(numbers.next()).is_some_and(|found| found < oldest)
}

/// Whether a working folder is the image's own, and not one of this machine.
fn is_of_image(folder: &Path) -> bool {
    !folder.is_dir() || SYSTEM.iter().any(|system| folder.starts_with(system))
}

fn is_identifier(name: &str) -> bool {
    name.starts_with(|c: char| !c.is_ascii_digit()) && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
}

/// Few folders that contain all of these. Never the root, which would hide the image.
fn outermost(mut folders: BTreeSet<PathBuf>) -> BTreeSet<PathBuf> {
    let depth = |path: &Path| path.components().count();
    folders.retain(|folder| depth(folder) > 1);
    loop {
        let all = folders.clone();
        folders.retain(|folder| !folder.ancestors().skip(1).any(|above| all.contains(above)));
        let deepest = folders.iter().map(|folder| depth(folder)).max().unwrap_or(0);
        if folders.len() <= MOUNTS_MAX || deepest <= 2 {
            return folders;
        }
        folders = folders.iter().map(|folder| folder.components().take(deepest - 1).collect()).collect();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_working_folder_may_be_in_the_image_and_an_odd_name_spoils_no_variable() {
        let runtime = Runtime { program: "apptainer".into(), prefix: "ENV_" };
        for folder in ["/usr", "/only/in/the/image"] {
            let env = [("a.b".to_owned(), "1".to_owned()), ("C".to_owned(), "2".to_owned())].into();
            let command = Command { argv: vec!["ls".into()], env, cwd: Some(folder.into()) };
            let wrapped = runtime.wrap(&command, "x.sif", BTreeSet::new(), None);
            assert_eq!(wrapped.argv[5..], ["--pwd", folder, "x.sif", "ls"]);
            assert_eq!(
                (wrapped.cwd, Vec::from_iter(wrapped.env.into_keys())),
                (None, vec!["ENV_C".into(), "a.b".into()])
            );
        }
    }

    #[test]
    fn many_folders_are_mounted_by_their_parent() {
        let few = ["/", "/home/a", "/home/a/out", "/data/run1"].map(PathBuf::from);
        assert_eq!(Vec::from_iter(outermost(few.clone().into())), ["/data/run1", "/home/a"].map(PathBuf::from));
        let many = (0..100).map(|run| PathBuf::from(format!("/data/2026/run{run}"))).chain(few);
        assert_eq!(
            Vec::from_iter(outermost(many.collect())),
            ["/data/2026", "/data/run1", "/home/a"].map(PathBuf::from)
        );
    }

    #[test]
    fn a_job_can_set_its_home_directory() {
        let runtime = Runtime { program: "apptainer".into(), prefix: "ENV_" };
        let mut command = Command::new(["printenv", "HOME"]);
        command.env.insert("HOME".into(), "/my $home".into());
        let argv = runtime.wrap(&command, "x.sif", BTreeSet::new(), None).argv;
        let inside = argv.rsplit(|word| word == "x.sif").next().unwrap();
        assert_eq!(std::process::Command::new(&inside[0]).args(&inside[1..]).output().unwrap().stdout, b"/my $home\n");
    }

    #[test]
    fn old_runtimes_are_recognised() {
        assert_eq!(["apptainer version 1.0.3", "singularity version 3.8.7-1.el7"].map(is_too_old), [true; 2]);
        assert_eq!(
            ["apptainer version 1.1.0", "singularity-ce version 3.10.0", "a wrapper"].map(is_too_old),
            [false; 3]
        );
    }
}
