//! Enqueues a job periodically.

use super::kind::JobKind;
use super::options::{JobOptions, option_setters};
use super::queue::Queue;
use super::request::payload;
use crate::Submission;
use crate::error::Result;
use crate::schedules::{Missed, Overlap, ScheduleHandle, ScheduleInfo, ScheduleSpec};
use futures::future::BoxFuture;
use moso_proto::v1::TaskSpec;

impl Queue {
    /// Declares a schedule when the returned builder is awaited. The cluster then enqueues `job` whenever the cron
    /// expression matches, until the schedule is [removed](ScheduleHandle::remove).
    ///
    /// This replaces the caller's schedule of the same name, even one in another queue. It keeps that schedule's pause,
    /// and its next run unless the timing changes, so every instance of a service can call it at startup.
    ///
    /// # Errors
    /// See [`Client::put_schedule`](crate::Client::put_schedule).
    pub fn schedule<K: JobKind>(&self, name: impl Into<String>, cron: impl Into<String>, job: K) -> Schedule<K> {
        self.schedule_as(K::NAME, ScheduleSpec::new(name, cron), job)
    }

    /// Like [`schedule`](Self::schedule), for a kind whose name is known only at run time.
    pub fn schedule_as<K: JobKind>(&self, kind: impl Into<String>, spec: ScheduleSpec, job: K) -> Schedule<K> {
        Schedule { queue: self.clone(), kind: kind.into(), spec, job, options: K::options() }
    }

    /// Lists the schedules of all owners that submit to this queue. To change one, use
    /// [`Client::schedule`](crate::Client::schedule).
    ///
    /// # Errors
    /// See [`Error`](crate::Error).
    pub async fn schedules(&self) -> Result<Vec<ScheduleInfo>> {
        let (mut schedules, name) = (self.client.schedules(None).await?, moso_proto::pool::name_of(self.name()));
        schedules.retain(|schedule| moso_proto::pool::name_of(&schedule.queue) == name);
        Ok(schedules)
    }
}

/// The builder that [`Queue::schedule`] returns.
#[derive(Debug)]
#[must_use = "the schedule is not declared until you `.await` this"]
pub struct Schedule<K> {
    queue: Queue,
    kind: String,
    spec: ScheduleSpec,
    job: K,
    options: JobOptions,
}

impl<K: JobKind> Schedule<K> {
    /// Sets the time zone of the cron expression, such as `Europe/Zurich`. The default is UTC.
    pub fn time_zone(self, name: impl Into<String>) -> Self {
        Schedule { spec: self.spec.time_zone(name), ..self }
    }

    /// Sets what happens if the previous job has not ended. The default is [`Overlap::Skip`].
    pub fn overlap(self, overlap: Overlap) -> Self {
        Schedule { spec: self.spec.overlap(overlap), ..self }
    }

    /// Sets what happens to periods that pass during an outage. The default is [`Missed::RunOnce`].
    pub fn missed(self, missed: Missed) -> Self {
        Schedule { spec: self.spec.missed(missed), ..self }
    }

    /// Closes each job that is not running this long after it was enqueued. By default, it waits for ever.
    pub fn expires_after(self, time: std::time::Duration) -> Self {
        Schedule { spec: self.spec.expires_after(time), ..self }
    }

    option_setters!(options);
}

impl<K: JobKind> IntoFuture for Schedule<K> {
    type Output = Result<ScheduleHandle>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        let Schedule { queue, kind, spec, job, options } = self;
        Box::pin(async move {
            let task = TaskSpec { name: options.name.clone().unwrap_or_default(), ..queue.spec(&kind, &options)? };
            let submission = Submission::new(task).job(payload(&job)?);
            queue.ensure().await?;
            let declared = queue.client.put_schedule(spec, submission).await?;
            Ok(queue.client.schedule(declared.name))
        })
    }
}
