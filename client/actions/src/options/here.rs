//! Decides whether a command runs in its submitter's directory and environment, and warns if it probably should.

use super::TaskOptions;
use moso_data::{Error, Result};
use std::env;
use std::path::{Path, PathBuf};

/// Words that come before the program of a command.
const WRAPPERS: [&str; 10] = ["env", "exec", "time", "timeout", "nice", "srun", "mpirun", "mpiexec", "do", "then"];

/// The user's default for [`TaskOptions::here`], from the environment variable `MOSO_HERE`.
///
/// # Errors
/// [`Error::Invalid`] if the variable means neither yes nor no.
pub fn here_by_default() -> Result<Option<bool>> {
    match env::var_os("MOSO_HERE").unwrap_or_default().to_string_lossy().trim().to_lowercase().as_str() {
        "" => Ok(None),
        "1" | "true" | "yes" | "on" => Ok(Some(true)),
        "0" | "false" | "no" | "off" => Ok(Some(false)),
        other => Err(Error::Invalid(format!("MOSO_HERE is {other:?}: set it to 1 or 0"))),
    }
}

impl TaskOptions {
    pub(super) fn runs_here(&self) -> Result<bool> {
        let choice = match self.here {
            _ if self.body.is_some() => Some(false),
            None => here_by_default()?,
            explicit => explicit,
        };
        if choice.is_none() {
            for warning in self.local_dependencies(|word| Path::new(word).is_file(), environment_of) {
                tracing::warn!("{warning}");
            }
        }
        Ok(choice.unwrap_or(false))
    }

    /// Warnings about a file and a program that mean something else on a worker than in the submitter's shell.
    fn local_dependencies(
        &self,
        is_file: impl Fn(&str) -> bool,
        environment_of: impl Fn(&str) -> Option<PathBuf>,
    ) -> Vec<String> {
        let steps = [Some(&self.argv), self.build.as_ref(), self.merge.as_ref().map(|(argv, _)| argv)];
        let commands: Vec<_> = steps.into_iter().flatten().flat_map(|argv| commands(argv)).collect();
        let mut warnings = Vec::new();

        // A program without a slash is looked up in PATH, and `cd` changes what the later names mean.
        let before_cd = commands.iter().take_while(|words| words.first() != Some(&"cd"));
        let words = before_cd.flat_map(|words| words.iter().enumerate());
        let paths = words.filter(|(at, word)| *at > 0 || word.contains('/'));
        let paths = paths.filter_map(|(_, word)| word.rsplit('=').next());
        if self.cwd.is_none()
            && self.send.is_empty()
            && let Some(file) =
                paths.filter(|path| !path.starts_with('/') && is_file(path)).nth(self.copy_script.into())
        {
            warnings.push(format!(
                "{file:?} is a file in your directory, but the jobs will run in their worker's directory: add --here \
                 if the workers share your file system, or upload the file with --send"
            ));
        }

        let is_program =
            |word: &&str| !WRAPPERS.contains(word) && !word.contains('=') && !word.starts_with(is_option_or_number);
        let programs = commands.iter().filter_map(|words| words.iter().copied().find(is_program));
        let mut names = programs.filter(|program| !program.contains('/'));
        if self.image.is_none()
            && !self.env.contains_key("PATH")
            && let Some((name, environment)) = names.find_map(|name| Some((name, environment_of(name)?)))
        {
            warnings.push(format!(
                "{name:?} comes from your active environment {environment:?}, but the jobs will use their worker's \
                 PATH: add --here to use your environment, or --no-here to use the worker's"
            ));
        }
        warnings
    }
}

fn is_option_or_number(first: char) -> bool {
    first == '-' || first.is_ascii_digit()
}

/// The words of a command, or of each command in the script of `sh -c`. A rough split is enough for a warning.
fn commands(argv: &[String]) -> Vec<Vec<&str>> {
    match argv {
        [shell, option, script, ..] if shell.ends_with("sh") && option.starts_with('-') && option.ends_with('c') => {
            script
                .split([';', '|', '&', '(', ')', '`', '\n'])
                .map(|command| {
                    command.split([' ', '\t', '<', '>', '"', '\'']).filter(|word| !word.is_empty()).collect()
                })
                .collect()
        }
        _ => vec![argv.iter().map(String::as_str).collect()],
    }
}

/// The active environment in which the user's shell finds a program.
fn environment_of(program: &str) -> Option<PathBuf> {
    let directory = env::split_paths(&env::var_os("PATH")?).find(|directory| directory.join(program).is_file())?;
    let active = ["VIRTUAL_ENV", "CONDA_PREFIX", "SPACK_ENV"].into_iter().filter_map(env::var_os);
    active.map(PathBuf::from).find(|root| root.is_absolute() && directory.starts_with(root))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The quoted word with which each warning starts.
    fn named(argv: &[&str], options: TaskOptions) -> String {
        let options = TaskOptions { argv: argv.iter().map(|word| (*word).to_owned()).collect(), ..options };
        let is_file = |word: &str| word.ends_with("sim") || word == "fit.py";
        let warnings = options.local_dependencies(is_file, |name| (name == "python").then(|| "/venv".into()));
        Vec::from_iter(warnings.iter().filter_map(|warning| warning.split('"').nth(1))).join(" ")
    }

    #[test]
    fn local_files_and_programs_get_a_warning() {
        for (argv, expected) in [
            (&["./sim"][..], "./sim"),
            (&["timeout", "5m", "python", "fit.py"], "fit.py python"),
            (&["run", "--script=fit.py"], "fit.py"),
            (&["sh", "-c", "date && A=1 python <'fit.py'"], "fit.py python"),
            (&["sh", "-c", "cd /opt; ./sim"], ""),
            (&["sim", "/opt/sim", "python"], ""),
        ] {
            assert_eq!(named(argv, TaskOptions::default()), expected, "{argv:?}");
        }
    }

    #[test]
    fn each_remedy_ends_its_own_warning() {
        let (argv, none) = (["python", "fit.py"], TaskOptions::default);
        assert_eq!(named(&argv, TaskOptions { cwd: Some("/src".into()), ..none() }), "python");
        assert_eq!(named(&argv, TaskOptions { send: vec![".".into()], ..none() }), "python");
        assert_eq!(named(&argv, TaskOptions { image: Some("a.sif".into()), ..none() }), "fit.py");
    }
}
