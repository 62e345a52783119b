//! The filters of a list of tasks.

use crate::job::params::quote;
use regex::Regex;
use serde_json::{Map, Value};
use std::sync::OnceLock;

/// The characters by which PanDA recognises a regular expression, except `|`: `1|2` must not select the ID 12.
const SPECIAL: [char; 8] = ['^', '$', '*', '+', '?', '\\', '(', ')'];
/// Maximum length of a regular expression, in bytes. It is several times that of a task's name.
const PATTERN_BYTES_MAX: usize = 1_024;

/// A condition on one field of a task.
pub struct Filter<'a> {
    field: &'a str,
    wanted: String,
    /// Compiled on first use, so that filters on fields that do not exist cost nothing. `None` if it is invalid.
    pattern: OnceLock<Option<Regex>>,
}

impl<'a> Filter<'a> {
    /// Leaves out the owner, by whom the shards select tasks.
    pub fn all(filters: &'a Map<String, Value>) -> Vec<Self> {
        let others = filters.iter().filter(|(field, _)| *field != "userName");
        others.map(|(field, wanted)| Filter { field, wanted: text(wanted), pattern: OnceLock::new() }).collect()
    }

    /// Whether the task's files must be counted first, which reads its parameters and jobs.
    pub fn needs_counts(&self) -> bool {
        ["nFiles", "pct"].into_iter().any(|start| self.field.starts_with(start))
    }

    pub fn matches(&self, row: &Value) -> bool {
        let Some(value) = row.get(self.field).map(text) else { return false };
        self.wanted.split('|').any(|wanted| wanted == value)
            || self.pattern().is_some_and(|found| found.is_match(&value))
    }

    fn pattern(&self) -> Option<&Regex> {
        let compile = || Regex::new(Some(&self.wanted).filter(|wanted| wanted.len() <= PATTERN_BYTES_MAX)?).ok();
        self.wanted.contains(SPECIAL).then(|| self.pattern.get_or_init(compile))?.as_ref()
    }

    pub fn warning(&self) -> Option<String> {
        self.pattern.get()?.is_none().then(|| {
            format!(
                "the filter {} was compared as plain text, because it is not a valid regular expression of at most \
                 {PATTERN_BYTES_MAX} bytes: write .* for any text",
                quote(&self.wanted)
            )
        })
    }
}

pub fn text(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn filters_on_files_wait_for_the_counts() {
        let filters = json!({"status": "running", "nFilesFailed": 3, "pctFinished": 50, "userName": "ann"});
        let early = Filter::all(filters.as_object().unwrap()).into_iter().filter(|filter| !filter.needs_counts());
        assert_eq!(early.map(|filter| filter.field).collect::<Vec<_>>(), ["status"]);
    }

    #[test]
    fn a_filter_is_a_list_of_values_or_a_regular_expression() {
        for (wanted, value, matches, warns) in [
            ("me.*", json!("user.me.a/"), true, false),
            ("^me.*", json!("user.me.a/"), false, false),
            ("user.me", json!("user.me.a/"), false, false),
            ("1|2", json!(2), true, false),
            ("1|2", json!(12), false, false),
            ("a+(", json!("a+("), true, false),
            ("*a", json!("a"), false, true),
        ] {
            let filter = Filter { field: "f", wanted: wanted.into(), pattern: OnceLock::new() };
            assert_eq!(
                (filter.matches(&json!({"f": value})), filter.warning().is_some()),
                (matches, warns),
                "{wanted}"
            );
        }
    }
}
