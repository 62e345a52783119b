//! Collects the reasons for refusing a task, so that its owner can fix them all at once, and warnings about its keys.

use crate::http::reply::Refusal;
use moso_queue::base::codec::cut;
use std::fmt::Display;

/// Maximum number of reasons in an answer. No real task has more parameters than this.
const REASONS_MAX: usize = 200;
/// Maximum length of a name or value that a reason repeats, in bytes.
const QUOTE_BYTES_MAX: usize = 100;

/// Shortens the user's text for use in a reason.
pub fn quote(text: &str) -> String {
    cut(text, QUOTE_BYTES_MAX).replace(char::is_control, " ")
}

fn subject(name: &str) -> String {
    let kind = match name.chars().next() {
        Some('-') => "option",
        Some('%') => "placeholder",
        _ => "task parameter",
    };
    format!("the {kind} {}", quote(name))
}

#[derive(Debug, Default)]
pub struct Reasons {
    refusals: Vec<String>,
    warnings: Vec<String>,
}

impl Reasons {
    /// Refuses a parameter. `why` should also say what to do instead.
    pub fn add(&mut self, parameter: &str, why: impl Display) {
        self.push(format!("moso cannot accept {}: {why}", subject(parameter)));
    }

    /// Warns that a key has no effect. This is for keys that earlier versions accepted, and that cannot be refused now.
    pub fn warn(&mut self, parameter: &str, why: impl Display) {
        self.note(parameter, format_args!("has no effect: {why}"));
    }

    /// Warns that a parameter has another effect than its owner may expect. `effect` continues the sentence.
    pub fn note(&mut self, parameter: &str, effect: impl Display) {
        if self.warnings.len() < REASONS_MAX {
            self.warnings.push(format!("{} {effect}", subject(parameter)));
        }
    }

    /// Like [`finish`](Self::finish), but returns the warnings as lines to append to the reply.
    pub fn finish_with_warnings(self) -> Result<String, Refusal> {
        let warnings = self.warnings.iter().flat_map(|warning| ["\n", warning.as_str()]).collect();
        self.finish().map(|()| warnings)
    }

    /// Adds a reason that is not about a single parameter.
    pub fn push(&mut self, reason: impl Into<String>) {
        let reason = reason.into();
        if self.refusals.len() < REASONS_MAX && !self.refusals.contains(&reason) {
            self.refusals.push(reason);
        }
    }

    /// Adds the reasons of a refusal, unless it is only temporary.
    pub fn collect<T>(&mut self, result: Result<T, Refusal>) -> Result<Option<T>, Refusal> {
        match result {
            Err(refusal) if !refusal.is_retryable => {
                refusal.message.lines().for_each(|line| self.push(line));
                Ok(None)
            }
            result => result.map(Some),
        }
    }

    pub fn has_refusals(&self) -> bool {
        !self.refusals.is_empty()
    }

    /// Returns a refusal with one line for each reason, if there are any.
    pub fn finish(self) -> Result<(), Refusal> {
        if self.refusals.is_empty() { Ok(()) } else { Err(Refusal::new(self.refusals.join("\n"))) }
    }
}

impl Extend<String> for Reasons {
    fn extend<T: IntoIterator<Item = String>>(&mut self, reasons: T) {
        reasons.into_iter().for_each(|reason| self.push(reason));
    }
}
