//! What a filter means for a row. A job of the cluster and a group of the history have the same columns, so that each
//! condition is defined once.

use super::Filter;
use crate::format::job::last_change;
use moso_history::{DAY, HOUR, MINUTE, period_name};
use moso_proto::history::column;
use moso_proto::result::error_pattern;
use moso_proto::v1::JobView;
use moso_proto::worker::machine_of;

/// The columns of the history that are keys of the filter and must have exactly the given value.
pub const COLUMNS: [&str; 12] = [
    column::MACHINE,
    column::REASON,
    column::EXIT_CODE,
    column::ERROR_SOURCE,
    column::ERROR_CODE,
    column::ATTEMPT,
    column::PRIORITY,
    column::CORES,
    column::MEMORY_MIB,
    "day",
    "hour",
    "minute",
];
/// The columns from which a [`failure`] is made.
pub const OF_ERROR: [&str; 4] = [column::ERROR_SOURCE, column::ERROR_CODE, column::ERROR, column::EXIT_CODE];
/// Number of characters by which the cluster tells groups of failures apart.
const FAILURE_CHARS_MAX: usize = 160;

/// Returns the value of a column.
pub trait Row: Fn(&str) -> String {}

impl<F: Fn(&str) -> String> Row for F {}

/// The row that the history would have for a job.
pub fn of_job(job: &JobView) -> impl Row {
    let (error, needs) = (job.errors.first().cloned().unwrap_or_default(), job.needs.clone().unwrap_or_default());
    move |name: &str| match name {
        column::WORKER => job.worker.clone(),
        column::MACHINE => machine_of(&job.worker).to_owned(),
        column::REASON => job.reason.clone(),
        column::EXIT_CODE => job.exit_code.to_string(),
        column::ERROR_SOURCE => error.source.clone(),
        column::ERROR_CODE => error.code.to_string(),
        column::ERROR => error.text.clone(),
        column::ATTEMPT => job.attempt.to_string(),
        column::PRIORITY => job.priority.to_string(),
        column::CORES => needs.cores.to_string(),
        column::MEMORY_MIB => needs.memory_mib.to_string(),
        "day" => period_name(job.ended_ms, DAY),
        "hour" => period_name(job.ended_ms, HOUR),
        "minute" => period_name(job.ended_ms, MINUTE),
        _ => String::new(),
    }
}

/// The name of the row's group of failures, as the cluster has it.
pub fn failure(row: &impl Row) -> String {
    let [source, code, text, exit_code] = OF_ERROR.map(|name| row(name).replace(char::is_control, " "));
    let pattern = match source.is_empty() && text.is_empty() {
        true => error_pattern("exit code", exit_code, ""),
        false => error_pattern(&source, code, &text),
    };
    pattern.chars().take(FAILURE_CHARS_MAX).collect::<String>().trim_end().to_owned()
}

impl Filter {
    /// The wanted error's code, if the condition is a number.
    pub fn error_code(&self) -> Option<i32> {
        self.error.parse().ok()
    }

    /// Whether a row has the wanted error and worker.
    pub fn matches(&self, row: &impl Row) -> bool {
        (self.error.is_empty() || self.has_error(row)) && (self.worker.is_empty() || self.has_worker(row))
    }

    /// Whether a job meets the conditions that the cluster does not know.
    pub fn finds(&self, job: &JobView) -> bool {
        let row = of_job(job);
        self.matches(&row)
            && self.columns.iter().all(|(name, value)| row(name) == *value)
            && last_change(job) >= self.since_ms()
    }

    fn has_error(&self, row: &impl Row) -> bool {
        if let Some(code) = self.error_code() {
            return row(column::ERROR_CODE) == code.to_string();
        }
        let ([source, code, text, _], wanted) = (OF_ERROR.map(row), self.error.to_lowercase());
        let messages = [format!("{source} {code}: {text}"), error_pattern(&source, &code, &text)];
        messages.iter().any(|message| message.to_lowercase().contains(&wanted))
    }

    fn has_worker(&self, row: &impl Row) -> bool {
        let worker = row(column::WORKER);
        let machine = machine_of(&worker);
        let names = [&worker, machine, machine.split('.').next().unwrap_or_default()];
        names.iter().any(|name| name.eq_ignore_ascii_case(&self.worker))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::web::filter::parse;
    use moso_proto::v1::ErrorPair;

    fn failed(text: &str) -> JobView {
        let error = ErrorPair { source: "exe".into(), code: 2, text: text.into() };
        JobView { errors: vec![error], exit_code: 2, worker: "wn07.cern.ch:12".into(), ..JobView::default() }
    }

    #[test]
    fn errors_of_one_kind_are_one_failure() {
        let of = |text: &str| failure(&of_job(&failed(text)));
        assert_eq!(of("cannot open /data/run17/x5.root\n on wn003"), "exe 2: cannot open /data/#/#.root on #");
        assert_eq!([of(""), of("42"), of("schön")], ["exe 2", "exe 2: #", "exe 2: schön"]);
        assert_eq!(of(&"x".repeat(500)).len(), FAILURE_CHARS_MAX);
        assert_eq!(failure(&of_job(&JobView { exit_code: 3, ..JobView::default() })), "exit code 3");
    }

    #[test]
    fn a_job_is_found_by_its_error_worker_and_columns() {
        let finds = |line| parse(line).unwrap().finds(&failed("No file 7"));
        for line in ["error:2", "error:\"no file 7\"", "error:\"exe 2: No file #\"", "worker:WN07", "exit_code:2"] {
            assert!(finds(line), "{line}");
        }
        for line in ["error:7", "error:disk", "worker:wn0", "machine:wn07", "since:1h", "day:today"] {
            assert!(!finds(line), "{line}");
        }
    }
}
