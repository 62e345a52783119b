//! What a check finds.

use serde::{Deserialize, Serialize};
use std::fmt::{self, Display};
use std::path::Path;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Severity {
    /// The node does not start, or cannot do its work.
    Mistake,
    /// The node works, but not safely, or not for long.
    Warning,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Problem {
    pub severity: Severity,
    /// What is wrong, and what to do.
    pub text: String,
}

impl Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.severity {
            Severity::Mistake => write!(f, "{}", self.text),
            Severity::Warning => write!(f, "warning: {}", self.text),
        }
    }
}

/// The problems so far, each once.
#[derive(Default)]
pub(super) struct Problems(Vec<Problem>);

impl Problems {
    pub fn mistake(&mut self, text: impl Display) {
        self.add(Problem { severity: Severity::Mistake, text: text.to_string() });
    }

    pub fn warning(&mut self, text: impl Display) {
        self.add(Problem { severity: Severity::Warning, text: text.to_string() });
    }

    /// The value, or else the error becomes a mistake.
    pub fn take<T>(&mut self, result: Result<T, impl Display>) -> Option<T> {
        result.map_err(|error| self.mistake(error)).ok()
    }

    pub fn sorted(mut self) -> Vec<Problem> {
        self.0.sort_by_key(|problem| problem.severity);
        self.0
    }

    fn add(&mut self, problem: Problem) {
        if !self.0.contains(&problem) {
            self.0.push(problem);
        }
    }
}

/// A text about the file that a key names.
pub(super) fn about(key: &str, path: &Path, text: impl Display) -> String {
    format!("{key} = {}: {text}", path.display())
}

/// The path, if its key is set. A required key that is missing is reported with the keys.
pub(super) fn given(path: &Path) -> Option<&Path> {
    (!path.as_os_str().is_empty()).then_some(path)
}
