//! Placeholders in a job's working directory.

use super::{Values, braces};
use crate::error::{Result, refuse};
use crate::location::Input;
use crate::parameters;
use std::path::{Path, PathBuf};

impl Values<'_> {
    /// Fills in `{index}`, `{name}`, `{stem}` and the parameters. A parameter may hold an absolute path.
    ///
    /// # Errors
    /// [`Error::Refused`](crate::Error::Refused) if an empty value would make the job run in the parent directory.
    pub fn fill_directory(self, directory: &str) -> Result<String> {
        let mut path = PathBuf::new();
        for part in Path::new(directory).iter().map(|part| part.to_string_lossy()) {
            let filled = braces::replace(&part, |brace| {
                let is_allowed = ["index", "name", "stem"].contains(&brace.word)
                    || parameters::position(self.parameters, brace.word).is_some();
                let (_, value) = self.of(brace.word).pop().filter(|_| is_allowed)?;
                Some(if brace.is_escaped { format!("{{{}}}", brace.word) } else { value })
            });
            if filled.is_empty() {
                refuse!("{part} in the working directory {directory} is empty for this job: give it a value");
            }
            path.push(filled);
        }
        Ok(path.to_string_lossy().into_owned())
    }
}

/// Whether a working directory has placeholders, given the parameters of any of the task's jobs. The name of an existing
/// directory is taken literally.
pub(crate) fn fills_cwd(cwd: Option<&str>, has_inputs: bool, parameters: &[(String, String)]) -> bool {
    let inputs = Vec::from_iter(has_inputs.then(|| Input::new("x", 0)));
    let values = Values { inputs: &inputs, parameters, ..Values::default() };
    let is_unchanged = |cwd: &str| values.fill_directory(cwd).is_ok_and(|filled| Path::new(&filled) == Path::new(cwd));
    cwd.is_some_and(|cwd| !is_unchanged(cwd) && !Path::new(cwd).is_dir())
}

/// The part of a working directory before its first placeholder.
pub(crate) fn common_directory(cwd: &str) -> String {
    let parts = Path::new(cwd).iter().take_while(|part| braces::find(&part.to_string_lossy()).count() == 0);
    let path: PathBuf = parts.collect();
    if path.as_os_str().is_empty() { ".".into() } else { path.to_string_lossy().into_owned() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_job_can_have_its_own_directory() {
        let row = [("run", "a b"), ("dir", "/data"), ("none", "")].map(|(name, value)| (name.into(), value.into()));
        let values = Values { parameters: &row, index: 7, ..Values::default() };
        assert_eq!(values.fill_directory("/w/{run}/n{index}/{other}").unwrap(), "/w/a b/n7/{other}");
        assert_eq!(values.fill_directory("/w/{dir}/x").unwrap(), "/data/x");
        assert!(values.fill_directory("/w/{none}").is_err());
        assert_eq!(common_directory("/w/n{index}/x"), "/w");
    }

    #[test]
    fn other_braces_in_a_directory_are_text() {
        let existing = tempfile::Builder::new().prefix("{index}").tempdir().unwrap();
        assert!(!fills_cwd(existing.path().to_str(), false, &[]));
        assert!(!fills_cwd(Some("/w/{stem}/"), false, &[]));
        assert!(fills_cwd(Some("/w/{stem}/"), true, &[]));
    }
}
