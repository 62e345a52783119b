//! How far a task is, how fast it goes, and when it will end.

use super::waits;
use crate::text;
use moso_client::{Client, Error};
use moso_proto::step::Role;
use moso_proto::v1::{JobView, ListRequest, Selector, StateCount, TaskView, WaitCause};
use moso_proto::{JobState, ListOrder};
use serde::Serialize;

/// Maximum number of ended jobs, and of running ones, by which the rate is judged.
const SAMPLE: u32 = 200;
/// Jobs that take less are mostly on their way, so that the number of running ones says little, ms.
const SHORT_MS: f64 = 2_000.0;
/// If no such job has ended for this long, the task stands still, ms.
const STILL_MS: u64 = 5_000;

#[derive(Clone, Debug, Default, PartialEq, Serialize)]
#[non_exhaustive]
pub struct Progress {
    /// Of all steps.
    pub jobs: u64,
    pub ended: u64,
    pub unsuccessful: u64,
    /// Rounded down, so that 100 means all.
    pub percent: u64,
    /// `None`: no job has ended yet, or none runs.
    pub jobs_per_s: Option<f64>,
    /// When the jobs of the work that it has now will have ended, Unix ms. `None`: unknown.
    pub expected_end_ms: Option<u64>,
    /// What comes after these, such as `plus the merge step`.
    #[serde(skip)]
    pub then: &'static str,
    /// Why no job runs, or why the next ones will not. Empty: it goes on, or has ended.
    pub waits: String,
    /// The same for programs.
    pub cause: WaitCause,
}

fn count<'a>(counts: impl IntoIterator<Item = &'a StateCount>, wanted: fn(JobState) -> bool) -> u64 {
    let counted = counts.into_iter().filter(|count| count.state.parse().is_ok_and(wanted));
    counted.map(|count| u64::from(count.jobs)).sum()
}

fn is_ready(state: JobState) -> bool {
    state == JobState::Activated
}

/// What the person who held a job has entered. Its log has that after the job's own reason.
fn hold_reason(job: &JobView) -> Option<&str> {
    let row = job.log.iter().rfind(|row| row.state == JobState::Throttled.name())?;
    row.reason.split_once(": ").map(|(_, entered)| entered)
}

/// The counts of all steps but a watch, whose jobs are no progress.
pub fn counts(task: &TaskView) -> impl Iterator<Item = &StateCount> {
    let steps = task.steps.iter().filter(|step| step.step != Role::Watch.name());
    steps.flat_map(|step| &step.counts).chain(task.counts.iter().filter(|_| task.steps.is_empty()))
}

impl Progress {
    /// What the task's own counts tell.
    pub fn of(task: &TaskView) -> Progress {
        let (jobs, ended) = (count(counts(task), |_| true), count(counts(task), JobState::is_final));
        let percent = if task.ended_ms > 0 { 100 } else { (ended * 100 / jobs.max(1)).min(99) };
        let then = match task.steps.iter().any(|step| step.step == Role::Merge.name()) {
            _ if task.parent > 0 || task.watch_every_s > 0 => "for the jobs created so far",
            true => "plus the merge step",
            false => "",
        };
        let unsuccessful = ended - count(counts(task), |state| state == JobState::Finished);
        Progress { jobs, ended, unsuccessful, percent, then, ..Progress::default() }
    }

    /// With the rate and the expected end, or the reason why there is none.
    pub async fn ask(client: &Client, task: &TaskView) -> Result<Progress, Error> {
        let mut progress = Progress::of(task);
        if task.ended_ms > 0 {
            return Ok(progress);
        }
        let list = async |wanted: fn(JobState) -> bool, order: ListOrder, limit| {
            let states = JobState::ALL.into_iter().filter(|&state| wanted(state)).map(|state| state.to_string());
            let selector =
                Some(Selector { tasks: vec![task.task_id], states: states.collect(), ..Selector::default() });
            client.list_jobs(ListRequest::first_page(selector, order, limit)).await.map(|page| page.jobs)
        };
        let has_run = |state| matches!(state, JobState::Finished | JobState::Failed);
        if count(&task.counts, has_run) > 0 {
            let (ended, running) = tokio::try_join!(
                list(has_run, ListOrder::Newest, SAMPLE),
                list(JobState::is_leased, ListOrder::ByShard, SAMPLE)
            )?;
            progress.estimate(&task.counts, &ended, &running, text::now_ms());
        }
        let (held, ready) = (count(counts(task), |state| state == JobState::Throttled), count(counts(task), is_ready));
        let stands_still = progress.jobs_per_s.is_none() && count(counts(task), JobState::is_leased) == 0;
        if held > 0 {
            let (jobs, id) = (text::counted(held, "job"), task.task_id);
            let reason = match list(|state| state == JobState::Throttled, ListOrder::ByShard, 1).await?.first() {
                Some(job) => hold_reason(&client.job(job.job_id).await?).map(|reason| format!(" ({reason})")),
                None => None,
            };
            let reason = reason.unwrap_or_default();
            progress.waits = format!("{jobs} on hold{reason}; `moso release {id}` lifts the hold");
            progress.cause = WaitCause::Held;
        } else if (ready > 0 || stands_still)
            && let Some(job) =
                list(if ready > 0 { is_ready } else { |state| !state.is_final() }, ListOrder::ByShard, 1).await?.first()
        {
            let explanation = client.explain(job.job_id).await?;
            if stands_still || waits::has_no_place(&explanation) {
                (progress.cause, progress.waits) = (explanation.cause(), explanation.verdict);
            }
        }
        // Nobody knows when these jobs will go on.
        progress.expected_end_ms.take_if(|_| !progress.waits.is_empty());
        Ok(progress)
    }

    /// `counts`: of the work. `ended`, `running`: some of the task's jobs.
    fn estimate(&mut self, counts: &[StateCount], ended: &[JobView], running: &[JobView], now_ms: u64) {
        let is_work = |job: &&JobView| job.leased_ms > 0 && Role::named(&job.step) == Some(Role::Work);
        let ended: Vec<&JobView> = ended.iter().filter(is_work).collect();
        let (left, leased) = (count(counts, |state| !state.is_final()), count(counts, JobState::is_leased));
        let Some(last_ms) = ended.iter().map(|job| job.ended_ms).max().filter(|_| left > 0) else { return };
        let took_ms: u64 = ended.iter().map(|job| job.ended_ms.saturating_sub(job.leased_ms).max(1)).sum();
        let mean_ms = took_ms as f64 / ended.len() as f64;
        let left_ms = if mean_ms < SHORT_MS && now_ms < last_ms + STILL_MS {
            let first_ms = ended.iter().map(|job| job.leased_ms).min().unwrap_or(last_ms);
            let per_ms = ended.len() as f64 / last_ms.saturating_sub(first_ms).max(1) as f64;
            self.jobs_per_s = Some(per_ms * 1_000.0);
            left as f64 / per_ms
        } else if leased > 0 {
            let youngest_ms = running.iter().map(|job| now_ms.saturating_sub(job.leased_ms)).min();
            let ran_ms = youngest_ms.filter(|_| running.len() as u64 >= leased).unwrap_or(0) as f64;
            // The jobs that run are not like those that have ended.
            if ran_ms > 2.0 * mean_ms + STILL_MS as f64 {
                return;
            }
            // Little's law.
            self.jobs_per_s = Some(leased as f64 * 1_000.0 / mean_ms);
            (left - leased) as f64 / leased as f64 * mean_ms + (mean_ms - ran_ms).max(0.0)
        } else {
            return;
        };
        self.expected_end_ms = Some(now_ms + left_ms as u64);
    }

    /// Such as `30 %: 180 of 600 jobs have ended, 2 unsuccessful`.
    pub fn done(&self) -> String {
        let failed = if self.unsuccessful > 0 {
            format!(", {} unsuccessful", text::count(self.unsuccessful))
        } else {
            String::new()
        };
        format!("{} %: {} of {} ended{failed}", self.percent, text::count(self.ended), text::counted(self.jobs, "job"))
    }

    /// In the unit that gives a number people can read. Empty: unknown.
    pub fn rate(&self) -> String {
        let Some(per_s) = self.jobs_per_s else { return String::new() };
        let units = [(per_s, "a second"), (per_s * 60.0, "a minute"), (per_s * 3_600.0, "an hour")];
        let (rate, unit) = units.into_iter().find(|(rate, _)| *rate >= 1.0).unwrap_or((per_s * 86_400.0, "a day"));
        format!("{rate:.*} jobs {unit}", usize::from(rate < 10.0))
    }

    /// Such as `5m 10s`. Empty: unknown.
    pub fn time_left(&self) -> String {
        let left = |end_ms: u64| text::span_ms(end_ms.saturating_sub(text::now_ms()).div_ceil(1_000).max(1) * 1_000);
        self.expected_end_ms.map(left).unwrap_or_default()
    }

    /// Such as `in about 5m 10s plus the merge step`. Empty: unknown.
    pub fn left(&self) -> String {
        let left = |_| format!("in about {} {}", self.time_left(), self.then).trim_end().to_owned();
        self.expected_end_ms.map(left).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Rate and seconds left. `ended`: when jobs were leased and ended, s. `running`: when they were leased.
    fn estimate(ready: u32, ended: &[(u64, u64)], running: &[u64], now_s: u64) -> Option<(f64, u64)> {
        let job = |leased_s: u64, ended_s: u64| JobView {
            leased_ms: leased_s * 1_000,
            ended_ms: ended_s * 1_000,
            ..JobView::default()
        };
        let counts = [("activated", ready), ("running", running.len() as u32)];
        let counts = counts.map(|(state, jobs)| StateCount { state: state.into(), jobs });
        let ended: Vec<_> = ended.iter().map(|&(from, to)| job(from, to)).collect();
        let running: Vec<_> = running.iter().map(|&from| job(from, 0)).collect();
        let mut progress = Progress::default();
        progress.estimate(&counts, &ended, &running, now_s * 1_000);
        Some((progress.jobs_per_s?, progress.expected_end_ms? / 1_000 - now_s))
    }

    #[test]
    fn the_end_follows_from_the_jobs_that_run_and_not_from_the_wait_before_them() {
        let first = [(5_000, 5_100); 4];
        assert_eq!(estimate(8, &first, &[5_100; 4], 5_130), Some((0.04, 270)));
        assert_eq!(estimate(0, &first, &[5_100; 4], 5_190), Some((0.04, 10)));
        assert_eq!(estimate(50, &[(1, 2), (2, 3)], &[], 3), Some((1.0, 50)), "short jobs");
    }

    #[test]
    fn no_end_is_promised_for_a_task_that_stands_still() {
        assert_eq!(estimate(8, &[(1, 101)], &[], 102), None);
        assert_eq!(estimate(8, &[(1, 2)], &[], 60), None);
        assert_eq!(estimate(0, &[(1, 101)], &[101], 1_000), None, "a job hangs");
        assert_eq!(estimate(8, &[], &[1], 2), None);
    }

    #[test]
    fn only_a_task_that_has_ended_is_at_100_percent() {
        let counts =
            vec![StateCount { state: "finished".into(), jobs: 3 }, StateCount { state: "failed".into(), jobs: 1 }];
        let task = TaskView { counts, ..TaskView::default() };
        assert_eq!(Progress::of(&task).done(), "99 %: 4 of 4 jobs ended, 1 unsuccessful");
        assert_eq!(Progress::of(&TaskView { ended_ms: 1, ..task }).percent, 100);
    }
}
