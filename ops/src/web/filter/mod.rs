//! The filter line of lists: `state:failed,closed queue:CERN owner:"Ann Smith"`. It is also part of their addresses.

use crate::format::{job::last_change, parse, states, text};
use moso_proto::v1::Selection;
use moso_proto::v1::{JobView, Selector};
use moso_proto::worker::machine_of;
use std::fmt;

pub use moso_proto::result::error_pattern as pattern;

const KEYS: &str = "job, task, name, state, queue, owner, group, share, label, kind, failure, worker, since or error";

/// Which jobs or tasks are wanted.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Filter {
    pub selector: Selector,
    /// These two are as in [`Selection`].
    pub kind: String,
    pub failure: String,
    /// An error's code, a part of its text, or its [`pattern`]. The cluster does not know this condition.
    pub error: String,
    /// A part of a task's name, or for jobs the whole. Nor does the cluster know this one.
    pub name: String,
    /// The name of a job's last worker, or of its machine.
    pub worker: String,
    /// The longest time since a job has changed or a task was submitted, such as `2h`.
    pub since: String,
}

/// The conditions of a filter line.
pub fn conditions(line: &str) -> Result<Vec<(String, String)>, String> {
    let condition = |word: String| match word.split_once(':') {
        Some((key, value)) if !value.is_empty() => Ok((key.to_lowercase(), value.to_owned())),
        _ => Err(format!("{word:?} is not a valid filter: use key:value, such as state:failed")),
    };
    words(line)?.into_iter().map(condition).collect()
}

/// Reads a filter line.
pub fn parse(line: &str) -> Result<Filter, String> {
    let Filter { mut selector, mut kind, mut failure, mut error, mut name, mut worker, mut since } = Filter::default();
    for (key, value) in conditions(line)? {
        let text = match key.as_str() {
            "job" => {
                selector.jobs.append(&mut ids(&value)?);
                continue;
            }
            "task" if !value.starts_with(|c: char| c.is_ascii_digit()) => &mut name,
            "task" => {
                selector.tasks.append(&mut ids(&value)?);
                continue;
            }
            "state" => {
                selector.states.extend(value.split(',').map(str::to_lowercase));
                continue;
            }
            "name" => &mut name,
            "queue" => &mut selector.queue,
            "owner" => &mut selector.owner,
            "group" => &mut selector.group,
            "share" => &mut selector.share,
            "label" => &mut selector.label,
            "error" => &mut error,
            "kind" => &mut kind,
            "failure" => &mut failure,
            "worker" => &mut worker,
            "since" => parse::offset(&value).map(|_| &mut since)?,
            _ => return Err(format!("unknown filter key {key:?}: use {KEYS}")),
        };
        if !text.is_empty() {
            return Err(format!("{key} is specified twice"));
        }
        *text = value;
    }
    Ok(Filter { selector, kind, failure, error, name, worker, since })
}

impl Filter {
    /// The filter for jobs, with the cluster's names for their states.
    pub fn of_jobs(mut self) -> Result<Filter, String> {
        let states = self.selector.states.iter().map(|word| states::of_jobs(word)).collect::<Result<Vec<_>, _>>()?;
        self.selector.states = states::to_select(&states.concat())?;
        Ok(self)
    }

    /// The conditions that the cluster knows.
    pub fn selection(&self) -> Selection {
        Selection { selector: Some(self.selector.clone()), kind: self.kind.clone(), failure: self.failure.clone() }
    }

    /// Whether it has conditions that the cluster does not know, so that the newest jobs must be searched.
    pub fn needs_search(&self) -> bool {
        [&self.error, &self.worker, &self.since].iter().any(|condition| !condition.is_empty())
    }

    /// Whether a job meets these.
    pub fn finds(&self, job: &JobView) -> bool {
        let machine = machine_of(&job.worker);
        let names = [&job.worker, machine, machine.split('.').next().unwrap_or_default()];
        (self.error.is_empty() || has_error(job, &self.error))
            && (self.worker.is_empty() || names.iter().any(|name| name.eq_ignore_ascii_case(&self.worker)))
            && last_change(job) >= self.since_ms()
    }

    /// The Unix time from which on jobs and tasks are wanted.
    pub fn since_ms(&self) -> u64 {
        parse::offset(&self.since).map_or(0, |time| text::now_ms().saturating_sub(time.as_millis() as u64))
    }
}

/// Reads the filter line of tasks, in which a text without any key is a part of the name.
pub fn of_tasks(line: &str) -> Result<Filter, String> {
    let mut filter =
        if line.contains(':') { parse(line)? } else { Filter { name: line.trim().into(), ..Filter::default() } };
    if !filter.error.is_empty()
        || !filter.failure.is_empty()
        || !filter.worker.is_empty()
        || !filter.selector.jobs.is_empty()
    {
        return Err("the job, worker, error and failure filters apply only to jobs: use them on the Jobs page".into());
    }
    for word in &mut filter.selector.states {
        *word = states::of_tasks(word)?.name().into();
    }
    Ok(filter)
}

fn ids(value: &str) -> Result<Vec<u64>, String> {
    let id = |id: &str| id.trim().parse().map_err(|_| format!("{id:?} is not a valid job or task ID"));
    value.split(',').map(id).collect()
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
        let Selector { jobs, tasks, queue, states, owner, group, share, label } = &self.selector;
        let list = |ids: &[u64]| ids.iter().map(u64::to_string).collect::<Vec<_>>().join(",");
        let fields = [
            ("job", &list(jobs)),
            ("task", &list(tasks)),
            ("name", &self.name),
            ("state", &states.join(",")),
            ("queue", queue),
            ("owner", owner),
            ("group", group),
            ("share", share),
            ("label", label),
            ("kind", &self.kind),
            ("failure", &self.failure),
            ("worker", &self.worker),
            ("since", &self.since),
            ("error", &self.error),
        ];
        let mut gap = "";
        for (key, value) in fields.into_iter().filter(|(_, value)| !value.is_empty()) {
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

/// Whether the job's first error is the wanted one.
pub fn has_error(job: &JobView, wanted: &str) -> bool {
    job.errors.first().is_some_and(|error| {
        error.code.to_string() == wanted
            || error.text.to_lowercase().contains(&wanted.to_lowercase())
            || pattern(&error.source, error.code, &error.text) == wanted
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use moso_proto::v1::ErrorPair;

    #[test]
    fn a_line_is_read_and_written() {
        let line = r#"job:5,6 state:failed,closed queue:CERN owner:"Ann \"\\ Smith" error:"no disk""#;
        let filter = parse(line).unwrap();
        assert_eq!((&filter.selector.jobs[..], filter.selector.owner.as_str()), (&[5, 6][..], r#"Ann "\ Smith"#));
        assert_eq!((filter.error.as_str(), filter.to_string().as_str()), ("no disk", line));
        assert_eq!(parse("  State:FAILED  ").unwrap().selector.states, ["failed"]);
        assert_eq!(parse("").unwrap(), Filter::default());
        assert_eq!(address("/jobs", [("q", "owner:a&b")]), "/jobs?q=owner%3Aa%26b");
    }

    #[test]
    fn a_wrong_line_says_what_is_wrong() {
        for (line, part) in [
            ("failed", "key:value"),
            ("state:", "key:value"),
            ("site:CERN", "queue"),
            ("job:x", "job or task ID"),
            ("owner:\"Ann", "quotation"),
            ("queue:A queue:B", "twice"),
        ] {
            assert!(parse(line).unwrap_err().contains(part), "{line}");
        }
    }

    #[test]
    fn errors_of_one_kind_have_one_pattern() {
        let of = |text| pattern("exe", 2, text);
        assert_eq!(of("cannot open /data/run17/x5.root\n on wn003"), "exe 2: cannot open /data/#/#.root on #");
        assert_eq!((of(""), of("42"), of("schön")), ("exe 2".into(), "exe 2: #".into(), "exe 2: schön".into()));
        let error = ErrorPair { source: "exe".into(), code: 2, text: "No file 7".into() };
        let job = JobView { errors: vec![error], ..JobView::default() };
        for (wanted, is) in [("2", true), ("no file", true), ("exe 2: No file #", true), ("7", true), ("3", false)] {
            assert_eq!(has_error(&job, wanted), is, "{wanted}");
        }
    }
}
