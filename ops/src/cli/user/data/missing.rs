//! The options of `moso retry` that split or exclude jobs, and what an incomplete task lacks.

use crate::cli::output::say;
use crate::format::task::count;
use anyhow::Result;
use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use moso_client::Client;
use moso_data::{Amendment, JOB_FILES_MAX, Missing};
use moso_proto::v1::TaskView;
use moso_proto::{JobState, pilot};

/// Maximum number of missing inputs that are named in a summary.
pub const SHOWN_MAX: usize = 20;

#[derive(Debug, Args)]
#[command(next_help_heading = "Bad input files")]
pub struct BadInputs {
    /// Replace the unsuccessful jobs by jobs with at most N input files. With 1, only the jobs of bad files fail again.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=i64::from(JOB_FILES_MAX)))]
    files_per_job: Option<u32>,
    /// Go on without this input file, given by its path or name; may be repeated. The task is then incomplete.
    #[arg(long, value_name = "FILE", value_parser = NonEmptyStringValueParser::new())]
    exclude: Vec<String>,
    /// Go on without all unsuccessful jobs, and merge what exists. The task is then incomplete.
    #[arg(long, conflicts_with_all = ["files_per_job", "include_excluded"])]
    exclude_failed: bool,
    /// Also run the jobs that were excluded, for example after repairing their files.
    #[arg(long)]
    include_excluded: bool,
}

impl BadInputs {
    /// `None`: nothing is to change.
    pub fn add_to(self, amendment: Option<Amendment>) -> Option<Amendment> {
        let amendment =
            amendment.unwrap_or_default().exclude_failed(self.exclude_failed).include_excluded(self.include_excluded);
        let amendment = self.files_per_job.into_iter().fold(amendment, Amendment::files_per_job);
        let amendment = self.exclude.into_iter().fold(amendment, Amendment::exclude);
        (amendment != Amendment::default()).then_some(amendment)
    }
}

/// A line for each missing input.
pub fn lines(missing: &Missing) -> Vec<String> {
    let more = missing.inputs.last().filter(|_| missing.has_more);
    let more = more.map(|last| format!("… and more: run `moso data ls {} --state excluded`", last.task));
    missing.inputs.iter().map(ToString::to_string).chain(more).collect()
}

/// Says what the task lacks, if it is incomplete.
pub async fn tell(client: &Client, task: &TaskView) -> Result<()> {
    for line in lines(&Missing::of(client, task, SHOWN_MAX).await?) {
        say(format!("task {} is incomplete, and lacks {line}", task.task_id));
    }
    Ok(())
}

/// How to go on with an ended task that has unsuccessful jobs.
pub fn advice(task: &TaskView) -> Option<String> {
    let (id, finished) = (task.task_id, count(task, |state| state == JobState::Finished));
    let dropped: u32 = task.replaced.iter().chain(&task.excluded).map(|range| range.end - range.start).sum();
    let split = if task.parent == 0 && task.replaced.is_empty() {
        "`--files-per-job 1` to find a bad input file, or "
    } else {
        ""
    };
    let applies = task.ended_ms > 0 && !task.steps.is_empty() && task.body_type != pilot::BODY_TYPE;
    (applies && finished + dropped < task.jobs)
        .then(|| format!("run `moso retry {id}`, and add {split}`--exclude-failed` to go on without the failed jobs"))
}
