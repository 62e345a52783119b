//! Checks a task's options, and turns them into a submission.

use super::TaskOptions;
use crate::array::Indices;
use moso_client::schedules::{ScheduleInfo, ScheduleSpec};
use moso_client::{Client, Command};
use moso_data::{Error, FileTask, Merge, Parameters, Result, SplitRule};
use moso_overview::{names, text};
use moso_proto::Requirement;
use moso_proto::counts::GPU;
use moso_proto::v1::{FailurePolicy, Needs, Plan, RetryPolicy, TaskSpec};
use std::time::Duration;

const DEFAULT_PRIORITY: i32 = 1_000;
/// The cluster's default for the longest wait between attempts.
const RETRY_WAIT_MS_MAX: u32 = 3_600_000;

impl TaskOptions {
    /// The whole task, ready to be submitted.
    ///
    /// # Errors
    /// [`Error::Invalid`] if an option is out of range or conflicts with another.
    pub fn into_task(self) -> Result<FileTask> {
        self.check_combination()?;
        if let Some(warning) = self.unused_option() {
            tracing::warn!("{warning}");
        }
        let mut task = FileTask::new(self.spec()?).plan(self.plan()).split(self.split_rule()).here(self.runs_here()?);
        task = match (self.array.map(|array| array.indices), self.parameters) {
            (None, table) => with(task, table, FileTask::parameters),
            (Some(Indices::Count(jobs)), None) => task.array(jobs),
            (Some(Indices::Ranges(ranges)), None) => task.parameters(Parameters::from_range(&ranges)?),
            (Some(Indices::Ranges(rows)), Some(table)) => {
                task.parameters(table.select(&Parameters::from_range(&rows)?)?)
            }
            (Some(Indices::Count(_)), Some(_)) => {
                let text = "specify a job count or parameters, not both; to select rows, use a range such as 0-4";
                return Err(Error::Invalid(text.into()));
            }
        };
        if let Some(total) = self.events {
            task = task.events(total, self.events_per_job.unwrap_or(0));
        }
        if let Some(every_s) = self.watch_every_s {
            task = task.watch(Duration::from_secs(every_s.into()));
        }
        if let Some((argv, location)) = self.merge {
            task = task.merge(Merge::new(Command::new(argv), location).every(self.merge_every));
        }
        for (label, location) in self.extra_outputs {
            task = task.extra_output(label, location);
        }
        task = with(task, self.key, FileTask::key);
        task = with(task, self.notify, FileTask::notify);
        task = with(task, self.image, FileTask::image);
        task = with(task, self.follows, FileTask::follow);
        task = with(task, self.seed, FileTask::seed);
        task = with(task, self.send, FileTask::send);
        task = with(task, self.build.map(Command::new), FileTask::build);
        task = with(task, self.output, FileTask::output);
        task = with(task, self.stdout, FileTask::stdout);
        task = with(task, self.stderr, FileTask::stderr);
        Ok(task
            .inputs(self.input)
            .overwrite(self.overwrite)
            .copy_script(self.copy_script)
            .pass_limits(self.pass_limits))
    }

    /// Creates or replaces a schedule that submits this task periodically.
    ///
    /// # Errors
    /// The same as [`into_task`](Self::into_task) and [`FileTask::schedule`].
    pub async fn schedule(mut self, client: &Client, spec: ScheduleSpec) -> Result<ScheduleInfo> {
        // With an empty name, the tasks are named after the schedule instead of the program.
        self.name.get_or_insert_default();
        self.into_task()?.schedule(client, spec).await
    }

    /// Only what all jobs have in common, for callers that create the jobs themselves. Options for files, steps and
    /// the task's [`Plan`] need [`into_task`](Self::into_task).
    ///
    /// # Errors
    /// The same as [`into_task`](Self::into_task).
    pub fn spec(&self) -> Result<TaskSpec> {
        if let Some(expires) = self.expires_at_ms.filter(|expires| *expires <= text::now_ms()) {
            return Err(Error::Invalid(format!("the expiry time {} is in the past", text::time(expires))));
        }
        names::check_script(&self.argv).map_err(Error::Invalid)?;
        let (body_type, body) = match self.body.clone() {
            Some((body_type, body)) => (body_type, body.into()),
            None if self.argv.is_empty() => Default::default(),
            None => {
                let command = Command { argv: self.argv.clone(), env: self.env.clone(), cwd: self.cwd.clone() };
                (Command::BODY_TYPE.into(), command.encode())
            }
        };
        Ok(TaskSpec {
            name: self.name.clone().unwrap_or_else(|| names::of_program(&self.argv)),
            queue: self.queue.clone(),
            owner: self.owner.clone(),
            group: self.group.clone(),
            share: self.share.clone(),
            campaign: self.campaign.clone(),
            processing_type: self.processing_type.clone(),
            label: self.label.clone(),
            allow_overlap: self.allow_overlap,
            priority: self.priority.unwrap_or(DEFAULT_PRIORITY),
            needs: Some(self.needs()),
            retry: self.retry_policy()?,
            not_before_ms: self.not_before_ms,
            expires_at_ms: self.expires_at_ms.unwrap_or(0),
            failure_policy: FailurePolicy::CloseDependents.into(),
            max_failed: self.max_failed,
            max_running: self.running_limit()?,
            body_type,
            body,
            ..TaskSpec::default()
        })
    }

    /// A warning about an option without effect. Existing scripts pass these, so they are not refused.
    fn unused_option(&self) -> Option<&'static str> {
        let has_input = !self.input.is_empty() || self.follows.is_some();
        if !has_input && (self.files_per_job.is_some() || self.bytes_per_job.is_some()) {
            Some("the number or size of files per job has no effect without input files")
        } else if self.events_per_file.is_some() && !(has_input && self.events_per_job.is_some()) {
            Some("the number of events per file has no effect without input files and a number of events per job")
        } else {
            None
        }
    }

    /// Refuses options that conflict or are incomplete. [`FileTask::submit`] checks the combinations that it can see.
    fn check_combination(&self) -> Result<()> {
        let splits_files = self.files_per_job.is_some() || self.bytes_per_job.is_some();
        let splits_events = self.events_per_job.is_some();
        let conflicts = [
            (self.here == Some(true) && self.body.is_some(), "here needs a command, not a body"),
            (self.argv.is_empty() == self.body.is_none(), "specify either a command or a body"),
            (!self.after.is_empty() && !self.after_any.is_empty(), "specify after or after_any, not both"),
            (splits_files && splits_events, "events_per_job cannot be combined with files_per_job or size_per_job"),
            (self.pause_after > 0 && self.pause_permille == 0, "pause_after needs pause_on"),
            (self.merge_every > 0 && self.merge.is_none(), "merge_every needs a merge command"),
            (self.seed.is_some_and(|seed| i64::try_from(seed).is_err()), "the seed must be less than 2^63"),
        ];
        match conflicts.into_iter().find(|(applies, _)| *applies) {
            Some((_, reason)) => Err(Error::Invalid(reason.into())),
            None => Ok(()),
        }
    }

    fn running_limit(&self) -> Result<u32> {
        match (self.array.as_ref().and_then(|array| array.max_running), self.max_running) {
            (Some(of_array), Some(other)) if of_array != other => Err(Error::Invalid(format!(
                "there are two limits on running jobs, %{of_array} and {other}: specify only one"
            ))),
            (of_array, other) => Ok(of_array.or(other).unwrap_or(0)),
        }
    }

    fn needs(&self) -> Needs {
        let mut required: Vec<_> = self.uses.iter().map(|name| Requirement::Limit(name)).collect();
        required.extend(self.resources.iter().map(|(name, count)| Requirement::Count(name, *count)));
        required.extend((self.gpus > 0).then_some(Requirement::Count(GPU, self.gpus)));
        required.extend(self.python.as_deref().map(Requirement::Python));
        Needs {
            cores: self.cores,
            memory_mib: self.memory_mib,
            disk_mib: self.disk_mib,
            wall_time_s: self.wall_time_s,
            resource_type: self.resource_type.clone(),
            tags: self.tags.iter().cloned().chain(required.into_iter().map(Requirement::tag)).collect(),
            ..Needs::default()
        }
    }

    fn retry_policy(&self) -> Result<Option<RetryPolicy>> {
        let wait_ms = self
            .retry_wait
            .map(|wait| u32::try_from(wait.as_millis()))
            .transpose()
            .map_err(|_| Error::Invalid("the wait before a retry must be at most 49 days".into()))?;
        let retry = RetryPolicy {
            max_attempts: self.max_attempts,
            backoff_initial_ms: wait_ms,
            // The cluster's default would shorten a longer wait.
            backoff_ceiling_ms: wait_ms.filter(|&ms| ms > RETRY_WAIT_MS_MAX).unwrap_or(0),
            ..RetryPolicy::default()
        };
        Ok((retry != RetryPolicy::default()).then_some(retry))
    }

    fn plan(&self) -> Plan {
        Plan {
            after: [&self.after[..], &self.after_any].concat(),
            after_any: !self.after_any.is_empty(),
            scouts: self.scouts,
            rules: self.retry_on.clone(),
            goal_permille: self.goal_permille,
            pause_permille: self.pause_permille,
            pause_after: self.pause_after,
            ..Plan::default()
        }
    }

    fn split_rule(&self) -> SplitRule {
        let mut rule = match (self.bytes_per_job, self.events_per_job) {
            (Some(bytes), _) => SplitRule::bytes(bytes),
            (None, Some(events)) if self.events.is_none() => {
                SplitRule::events(events, self.events_per_file.unwrap_or(0))
            }
            (None, _) => SplitRule::default(),
        };
        rule.files = self.files_per_job.unwrap_or(rule.files);
        rule
    }
}

/// Calls a builder method with each value of an optional or repeated option.
fn with<T>(task: FileTask, values: impl IntoIterator<Item = T>, set: impl Fn(FileTask, T) -> FileTask) -> FileTask {
    values.into_iter().fold(task, set)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn command() -> TaskOptions {
        TaskOptions { argv: vec!["true".into()], ..TaskOptions::default() }
    }

    #[test]
    fn the_limit_on_running_jobs_comes_from_the_array_or_its_own_option() {
        let limit = |array: &str, max_running| {
            let options = TaskOptions { array: array.parse().ok(), max_running, ..command() };
            options.spec().ok().map(|spec| spec.max_running)
        };
        assert_eq!(limit("1-9", None), Some(0));
        assert_eq!([limit("1-9%2", None), limit("9", Some(2)), limit("9%2", Some(2))], [Some(2); 3]);
        assert_eq!(limit("1-9%2", Some(3)), None);
    }

    #[test]
    fn harmless_combinations_get_at_most_a_warning() {
        for (options, warns) in [
            (TaskOptions { cwd: Some("/src".into()), build: Some(vec!["make".into()]), ..command() }, false),
            (TaskOptions { array: "3".parse().ok(), files_per_job: Some(2), ..command() }, true),
            (TaskOptions { array: "3".parse().ok(), events_per_file: Some(2), ..command() }, true),
        ] {
            assert_eq!(options.unused_option().is_some(), warns);
            assert!(options.into_task().is_ok());
        }
    }

    #[test]
    fn conflicting_or_incomplete_options_are_refused() {
        assert!(command().into_task().is_ok());
        let with_input = TaskOptions { input: vec!["in".into()], ..command() };
        for (options, reason) in [
            (TaskOptions::default(), "a command"),
            (TaskOptions { after: vec![1], after_any: vec![2], ..command() }, "after_any"),
            (TaskOptions { events_per_job: Some(2), bytes_per_job: Some(9), ..with_input }, "cannot be combined"),
            (TaskOptions { pause_after: 5, ..command() }, "pause_on"),
            (TaskOptions { merge_every: 5, ..command() }, "merge"),
        ] {
            assert!(options.into_task().unwrap_err().to_string().contains(reason), "{reason}");
        }
    }
}
