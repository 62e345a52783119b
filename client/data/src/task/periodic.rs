//! Turns a task into a schedule, if it can safely run again and again.

use super::FileTask;
use crate::error::{Error, Result};
use crate::location::Location;
use crate::streams::{DISCARDED, Names};
use moso_client::Client;
use moso_client::schedules::{Overlap, ScheduleInfo, ScheduleSpec};
use std::path::Path;

impl FileTask {
    /// Creates or replaces a schedule that submits this task periodically. Files that are [sent](Self::send) are
    /// uploaded once, now, whereas each run reads the command's script anew. Each run replaces the
    /// [outputs](Self::output) of the previous one.
    ///
    /// # Errors
    /// As for [`submit`](Self::submit), and [`Error::Invalid`] if the task has inputs, a key, a dependency or a fixed
    /// time, or if two runs could get in each other's way when they write their files.
    pub async fn schedule(mut self, client: &Client, spec: ScheduleSpec) -> Result<ScheduleInfo> {
        self.make_repeatable(spec.overlap)?;
        self.is_periodic = true;
        self.normalize(client)?;
        let (work, steps, _) = self.assemble(client, None).await?;
        Ok(client.put_schedule(spec, work.steps(steps)).await?)
    }

    fn make_repeatable(&mut self, overlap: Overlap) -> Result<()> {
        let why = if !self.inputs.is_empty() {
            "have input files, because every run would read the same ones: use `moso submit --watch` for new files"
        } else if self.key.is_some() {
            "have a task key: each period already gets at most one task"
        } else if !self.plan.after.is_empty() {
            "wait for another task: create the schedule once that task has ended"
        } else if self.spec.not_before_ms > 0 {
            "have a start time: its cron expression determines when the tasks start"
        } else if self.spec.expires_at_ms > 0 {
            "have a fixed deadline: use --expires-after to give each task its own"
        } else if self.output.is_some() && overlap != Overlap::Skip {
            "have outputs if its tasks may overlap, because they would write the same files: skip overlapping periods"
        } else if self.targets()?.folders().any(|folder| matches!(folder, Location::Rucio { .. })) {
            "write to Rucio, where a file name can be used only once: write to a directory or bucket"
        } else {
            return self.separate_streams();
        };
        Err(Error::Invalid(format!("a schedule cannot {why}")))
    }

    /// Makes sure that each run has its own files for stdout and stderr. No job replaces the unfinished file of
    /// another, so with shared names one lost worker could make all later runs fail.
    fn separate_streams(&mut self) -> Result<()> {
        for (path, extension) in [(&mut self.stdout, "out"), (&mut self.stderr, "err")] {
            if let Some(directory) = path.as_mut().filter(|path| is_directory(path)) {
                *directory = format!("{}/{{task}}.{{index}}.{extension}", directory.trim_end_matches('/'));
            }
        }
        let (streams, row) = (self.targets()?.streams, self.example_row());
        let paths = |id| streams.paths(Names { parameters: &row, ids: (id, id, 1), ..Names::default() });
        let (first, second) = (paths(1)?, paths(2)?);
        let mut shared = first.into_iter().filter(|path| second.contains(path)).flatten();
        match shared.find(|path| path != Path::new(DISCARDED)) {
            Some(path) => Err(Error::Invalid(format!(
                "every run of the schedule would write {}: put {{task}} in the path, or specify a directory",
                path.display()
            ))),
            None => Ok(()),
        }
    }
}

fn is_directory(text: &str) -> bool {
    text.ends_with('/') || matches!(text.parse(), Ok(Location::Path(path)) if path.is_dir())
}

#[cfg(test)]
mod tests {
    use super::*;
    use moso_client::Command;
    use moso_client::v1::Plan;

    fn task() -> FileTask {
        FileTask::command("Q", Command::new(["true"]))
    }

    #[test]
    fn what_cannot_be_repeated_is_refused() {
        for (mut task, overlap, reason) in [
            (task().input("/in"), Overlap::Skip, "--watch"),
            (task().follow(7), Overlap::Skip, "input files"),
            (task().key("k"), Overlap::Skip, "key"),
            (task().plan(Plan { after: vec![7], ..Plan::default() }), Overlap::Skip, "another task"),
            (task().output("file:/out"), Overlap::Allow, "overlap"),
            (task().output("rucio:user.ann:daily"), Overlap::Skip, "only once"),
            (task().stderr("/logs/{index}.{attempt}"), Overlap::Skip, "put {task}"),
        ] {
            let error = task.make_repeatable(overlap).unwrap_err().to_string();
            assert!(error.contains(reason), "{error}");
        }
        task().output("file:/out").stdout("/logs/{job}").make_repeatable(Overlap::Skip).unwrap();
    }

    #[test]
    fn each_run_gets_its_own_files_in_a_log_directory() {
        let mut task = task().stdout("/logs/").stderr(DISCARDED);
        task.make_repeatable(Overlap::Allow).unwrap();
        assert_eq!(task.stdout.as_deref(), Some("/logs/{task}.{index}.out"));
    }
}
