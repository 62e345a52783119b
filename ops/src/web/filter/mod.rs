//! The filter line of all pages: `state:failed,closed queue:CERN owner:"Ann Smith"`. It is also part of their addresses.
//!
//! This module reads and writes the line. [`rows`] says what it means for a job or a row of the history, and [`search`]
//! asks the cluster.

pub mod rows;
mod search;

use crate::format::{conditions, parse, states, text};
use moso_proto::JobState;
use moso_proto::v1::Selector;
use std::fmt;
use std::time::Duration;

pub use search::SEARCHED;

const KEYS: &str = "job, task, name, state, queue, owner, group, share, label, kind, failure, error, worker, since";

/// Which jobs or tasks are wanted.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Filter {
    pub selector: Selector,
    /// These two are as in [`Selector`]. The cluster does not know the other conditions.
    pub kind: String,
    pub failure: String,
    /// The whole name of a task.
    pub task: String,
    /// A part of a task's name.
    pub name: String,
    /// An error's code, or a part of its message.
    pub error: String,
    /// The name of a job's last worker, or of its machine.
    pub worker: String,
    /// The longest time since a job has changed or a task was submitted, such as `2h`.
    pub since: String,
    /// Values of the [`rows::COLUMNS`].
    pub columns: Vec<(String, String)>,
    /// The tasks that have the wanted name, once they have been looked up.
    pub named: Vec<u64>,
    /// Older tasks may have that name too.
    pub has_older_tasks: bool,
}

/// Reads a filter line. Words without a known key are a part of a task's name, because names may have colons.
pub fn parse(line: &str) -> Result<Filter, String> {
    let (mut filter, mut name) = (Filter::default(), Vec::new());
    for word in words(line)? {
        let (key, value) = word.split_once(':').unwrap_or_default();
        if !filter.set(&key.to_lowercase(), value)? {
            name.push(word);
        } else if value.is_empty() {
            return Err(format!("{word:?} has no value: use key:value, such as state:failed"));
        }
    }
    if !name.is_empty() {
        filter.set("name", &name.join(" "))?;
    }
    Ok(filter)
}

impl Filter {
    /// Adds a condition. Returns `false` if there is no such key.
    fn set(&mut self, key: &str, value: &str) -> Result<bool, String> {
        let field = match key {
            "job" => {
                self.selector.jobs.extend(ids(value).ok_or_else(|| format!("{value:?} is not a list of job IDs"))?);
                return Ok(true);
            }
            "task" if let Some(ids) = ids(value) => {
                self.selector.tasks.extend(ids);
                return Ok(true);
            }
            "state" => {
                self.selector.states.extend(value.split(',').map(str::to_lowercase));
                return Ok(true);
            }
            "task" => &mut self.task,
            "name" => &mut self.name,
            "queue" => &mut self.selector.queue,
            "owner" => &mut self.selector.owner,
            "group" | "working_group" => &mut self.selector.group,
            "share" => &mut self.selector.share,
            "label" => &mut self.selector.label,
            "error" => &mut self.error,
            "kind" => &mut self.kind,
            "failure" => &mut self.failure,
            "worker" => &mut self.worker,
            "since" => parse::offset(value).map(|_| &mut self.since)?,
            _ if !rows::COLUMNS.contains(&key) => return Ok(false),
            _ if self.columns.iter().any(|(column, _)| column == key) => return Err(twice(key)),
            _ => {
                self.columns.push(conditions::plain((key.to_owned(), value.to_owned()))?);
                return Ok(true);
            }
        };
        if !field.is_empty() {
            return Err(twice(key));
        }
        value.clone_into(field);
        Ok(true)
    }

    /// The filter for jobs, with the cluster's names for their states.
    pub fn of_jobs(mut self) -> Result<Filter, String> {
        self.selector.states = states::to_select(&self.selector.states)?;
        Ok(self)
    }

    /// The conditions that the cluster knows. Unless a state is given, an error selects only failed jobs.
    pub fn selection(&self) -> Selector {
        let mut selector = Selector { tasks: self.tasks().to_vec(), ..self.selector.clone() };
        if selector.states.is_empty() && self.names_error() {
            selector.states.push(JobState::Failed.to_string());
        }
        Selector { kind: self.kind.clone(), failure: self.failure.clone(), ..selector }
    }

    /// The IDs of the wanted tasks. Empty: any.
    pub fn tasks(&self) -> &[u64] {
        if self.named.is_empty() { &self.selector.tasks } else { &self.named }
    }

    /// The states that the wanted jobs can be in.
    pub fn states(&self) -> Vec<JobState> {
        match &self.selector.states[..] {
            [] if self.names_error() => vec![JobState::Failed],
            [] => JobState::ALL.to_vec(),
            words => words.iter().filter_map(|word| states::of_jobs(word).ok()).flatten().collect(),
        }
    }

    /// The filter for those of its jobs that have failed. `None`: it selects only other states.
    pub fn only_failed(&self) -> Option<Filter> {
        let selector = Selector { states: vec![JobState::Failed.to_string()], ..self.selector.clone() };
        self.states().contains(&JobState::Failed).then(|| Filter { selector, ..self.clone() })
    }

    pub fn names_error(&self) -> bool {
        !self.error.is_empty() || !self.failure.is_empty()
    }

    pub fn names_task(&self) -> bool {
        !self.task.is_empty() || !self.name.is_empty()
    }

    /// Whether it has conditions that the cluster does not know, so that the newest jobs must be searched.
    pub fn needs_search(&self) -> bool {
        !(self.error.is_empty() && self.worker.is_empty() && self.since.is_empty() && self.columns.is_empty())
    }

    /// How far back it looks, if it says so.
    pub fn age(&self) -> Option<Duration> {
        parse::offset(&self.since).ok()
    }

    /// The Unix time from which on jobs and tasks are wanted.
    pub fn since_ms(&self) -> u64 {
        self.age().map_or(0, |age| text::now_ms().saturating_sub(age.as_millis() as u64))
    }

    /// The address of a page with this filter.
    pub fn at(&self, path: &str) -> String {
        address(path, [("q", &*self.to_string())])
    }
}

fn twice(key: &str) -> String {
    format!("{key} is specified twice")
}

fn ids(value: &str) -> Option<Vec<u64>> {
    value.split(',').map(|id| id.trim().parse().ok()).collect()
}

/// Splits at spaces outside quotation marks. After a backslash, a character means itself.
fn words(line: &str) -> Result<Vec<String>, String> {
    let (mut words, mut word, mut quoted) = (Vec::new(), String::new(), false);
    let mut chars = line.chars();
    while let Some(c) = chars.next() {
        match c {
            '\\' => word.extend(chars.next()),
            '"' => quoted = !quoted,
            c if c.is_whitespace() && !quoted => words.push(std::mem::take(&mut word)),
            c => word.push(c),
        }
    }
    words.push(word);
    words.retain(|word| !word.is_empty());
    match quoted {
        true => Err(format!("missing closing quotation mark in {line}")),
        false => Ok(words),
    }
}

impl fmt::Display for Filter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let selector = &self.selector;
        let list = |ids: &[u64]| ids.iter().map(u64::to_string).collect::<Vec<_>>().join(",");
        let fields = [
            ("job", &list(&selector.jobs)),
            ("task", &list(&selector.tasks)),
            ("task", &self.task),
            ("name", &self.name),
            ("state", &selector.states.join(",")),
            ("queue", &selector.queue),
            ("owner", &selector.owner),
            ("group", &selector.group),
            ("share", &selector.share),
            ("label", &selector.label),
            ("kind", &self.kind),
            ("failure", &self.failure),
            ("worker", &self.worker),
            ("since", &self.since),
            ("error", &self.error),
        ];
        let columns = self.columns.iter().map(|(column, value)| (column.as_str(), value));
        let mut gap = "";
        for (key, value) in fields.into_iter().chain(columns).filter(|(_, value)| !value.is_empty()) {
            let quote = if value.contains(char::is_whitespace) { "\"" } else { "" };
            let value = value.replace('\\', "\\\\").replace('"', "\\\"");
            write!(f, "{gap}{key}:{quote}{value}{quote}")?;
            gap = " ";
        }
        Ok(())
    }
}

impl From<Selector> for Filter {
    fn from(selector: Selector) -> Self {
        Filter { selector, ..Filter::default() }
    }
}

/// An address with these fields.
pub fn address<'a>(path: &str, fields: impl IntoIterator<Item = (&'a str, &'a str)>) -> String {
    form_urlencoded::Serializer::for_suffix(format!("{path}?"), path.len() + 1).extend_pairs(fields).finish()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_is_read_and_written() {
        let line = r#"job:5,6 state:failed,closed queue:CERN owner:"Ann \"\\ Smith" error:"no disk" exit_code:3"#;
        let filter = parse(line).unwrap();
        assert_eq!((&filter.selector.jobs[..], filter.selector.owner.as_str()), (&[5, 6][..], r#"Ann "\ Smith"#));
        assert_eq!((filter.error.as_str(), filter.to_string().as_str()), ("no disk", line));
        assert_eq!(parse("  State:FAILED  ").unwrap().selector.states, ["failed"]);
        assert_eq!(parse("").unwrap(), Filter::default());
        assert_eq!(address("/jobs", [("q", "owner:a&b")]), "/jobs?q=owner%3Aa%26b");
    }

    #[test]
    fn names_may_have_colons_and_begin_with_digits() {
        for (line, task, name) in [
            ("mc23:ttbar.AOD", "", "mc23:ttbar.AOD"),
            ("task:mc23:ttbar.AOD", "mc23:ttbar.AOD", ""),
            ("task:2027-reco", "2027-reco", ""),
            ("mass owner:ann scan", "", "mass scan"),
            ("name:state:2027", "", "state:2027"),
            ("task:2027,2028", "", ""),
        ] {
            let filter = parse(line).unwrap();
            assert_eq!((&*filter.task, &*filter.name), (task, name), "{line}");
            assert_eq!(parse(&filter.to_string()).unwrap(), filter, "{line}");
        }
    }

    #[test]
    fn a_wrong_line_says_what_is_wrong() {
        for (line, part) in [
            ("state:", "key:value"),
            ("job:x", "job IDs"),
            ("owner:\"Ann", "quotation"),
            ("queue:A queue:B", "twice"),
            ("cores:1 cores:2", "twice"),
            ("day:soon", "date"),
        ] {
            assert!(parse(line).unwrap_err().contains(part), "{line}");
        }
    }
}
