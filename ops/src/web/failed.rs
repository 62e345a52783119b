//! Failed jobs as the history groups them.

use super::filter::pattern;
use moso_history::Sum;

/// Columns of the history from which [`Failed::of`] is made. Only a job's owner may read the error's text,
/// so it comes last.
pub const COLUMNS: [&str; 5] = ["error_source", "error_code", "queue", "owner", "error"];

/// Jobs of one user that failed in one queue with the same error.
#[derive(Clone)]
pub struct Failed {
    pub source: String,
    pub code: String,
    pub text: String,
    pub queue: String,
    pub owner: String,
    /// See [`pattern`]. Empty if nobody said why they failed.
    pub pattern: String,
    pub sum: Sum,
}

impl Failed {
    pub fn of(columns: &[String], sum: Sum) -> Failed {
        let column = |at: usize| columns.get(at).cloned().unwrap_or_default();
        let [source, code, queue, owner, text] = [0, 1, 2, 3, 4].map(column);
        let silent = source.is_empty() && text.is_empty();
        let pattern = if silent { String::new() } else { pattern(&source, &code, &text) };
        Failed { source, code, text, queue, owner, pattern, sum }
    }

    pub fn error(&self) -> String {
        if self.pattern.is_empty() {
            return "no error was reported".to_owned();
        }
        crate::format::job::error(&self.source, &self.code, &self.text)
    }
}
