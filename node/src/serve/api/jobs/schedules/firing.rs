//! Submits the tasks of the schedules in the shards led here. It is part of the API because it shares its admission.

use crate::local_shards::query::peek;
use crate::serve::api::jobs::JobsApi;
use futures::StreamExt as _;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use moso_proto::{Code, v1};
use moso_queue::leader::rights::Principal;
use moso_queue::leader::schedules::{self, Decision, Due, Firing};
use moso_queue::records::schedule::{Schedule, ScheduleKey};
use moso_queue::{Command, Fault, Reply};
use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::{sleep_until, timeout};

/// Pause between two checks for due schedules. A check reads one number for each shard.
const PAUSE: Duration = Duration::from_millis(100);
/// Maximum number of a shard's schedules that fire at a time, which limits their commands to about 4 MiB.
const BATCH: usize = 64;
/// Timeout for admitting a task, which may need other shards. The shard's next batch waits meanwhile.
const ADMISSION_TIMEOUT: Duration = Duration::from_secs(5);
const REFUSED_METRIC: &str = "moso_scheduled_tasks_refused_total";

impl JobsApi {
    /// Runs until the node stops. A slow shard does not delay the others.
    pub async fn run_schedules(self) {
        // Without a first value of zero, a rate would miss the first refusal.
        metrics::counter!(REFUSED_METRIC).increment(0);
        let (mut batches, mut busy) = (FuturesUnordered::new(), BTreeSet::<u16>::new());
        let mut next_check = self.clock.beat_after(PAUSE);
        loop {
            tokio::select! {
                Some(shard) = batches.next() => {
                    busy.remove(&shard);
                    continue;
                }
                () = sleep_until(next_check) => next_check = self.clock.beat_after(PAUSE),
            }
            let wall_ms = self.clock.wall_ms();
            for slot in self.router.node_state.led_here() {
                if slot.schedules_wake_ms.load(Ordering::Relaxed) <= wall_ms && busy.insert(slot.shard) {
                    batches.push(self.advance_batch(slot.shard));
                }
            }
        }
    }

    /// Returns `shard`. A schedule whose command is lost stays due, for this leader or the next.
    async fn advance_batch(&self, shard: u16) -> u16 {
        let clock = self.clock;
        let due = peek(&self.router.local, shard, move |s| {
            schedules::due(s.machine, clock.wall_ms()).take(BATCH).collect::<Vec<_>>()
        });
        join_all(due.await.unwrap_or_default().into_iter().map(|due| self.advance_schedule(shard, due))).await;
        shard
    }

    async fn advance_schedule(&self, shard: u16, due: Due) {
        let decision = due.decide();
        let is_firing = matches!(decision, Decision::Fire(_));
        let command = match decision {
            Decision::Propose(command) => command,
            Decision::Fire(firing) => {
                let admitted = timeout(ADMISSION_TIMEOUT, self.admit_firing(&firing)).await.unwrap_or_else(|_| {
                    let text = "the task's queue or files could not be looked up in time: see `moso status`";
                    Err(Fault::new(Code::Unavailable, text))
                });
                firing.command(admitted)
            }
        };
        match self.router.command_once(shard, command.to_bytes().into()).await {
            Ok(Reply::Submitted { jobs, repeated, .. }) => self.count_submission(jobs, repeated),
            Ok(Reply::Done) if is_firing => metrics::counter!(REFUSED_METRIC).increment(1),
            Ok(_) => {}
            Err(fault) => tracing::debug!(shard, reason = fault.message, "cannot advance a schedule; will retry"),
        }
    }

    async fn admit_firing(&self, firing: &Firing) -> Result<Command, Fault> {
        let Schedule { key, definition, .. } = &firing.schedule;
        let (shard, meta) = (self.shard_of_schedule(key), self.meta());
        if let Some(why) = self.router.node_state.space_refusal(shard.0) {
            return Err(Fault::new(Code::Busy, why));
        }
        let who = schedules::submitter(&firing.schedule, &meta, self.clock.wall_ms())?;
        let command = self.admit_scheduled(&who, key, firing.task()?).await?;
        self.check_shard_capacity(shard, &meta)?;
        self.check_failed_payloads(&key.owner, &meta)?;
        self.charge(&who, &meta, (&key.owner, &definition.group), definition.jobs)?;
        Ok(command)
    }

    /// Whether a task that was admitted for an operator would be refused if they were only a submitter.
    pub(super) async fn needs_operator(&self, who: &Principal, key: &ScheduleKey, task: v1::SubmitRequest) -> bool {
        let submitter = Principal { operator: false, submitter: true, ..who.clone() };
        let files = task.steps.as_ref().map(|steps| steps.files.clone()).unwrap_or_default();
        if schedules::admit_scheduled(task, self.facts(&submitter, &self.meta())).is_err() {
            return true;
        }
        let kept = self.keep_files(files, self.shard_of_schedule(key), Some(&*key.owner)).await;
        kept.is_err_and(|fault| !fault.code.is_retryable())
    }

    /// The part of admission that does not depend on the current load.
    pub(super) async fn admit_scheduled(
        &self,
        who: &Principal,
        key: &ScheduleKey,
        task: v1::SubmitRequest,
    ) -> Result<Command, Fault> {
        let meta = self.fetch_prerequisites(who, &task).await?;
        let (files, targets) =
            task.steps.as_ref().map(|steps| (steps.files.clone(), steps.notify.clone())).unwrap_or_default();
        let command =
            schedules::admit_scheduled(task, self.facts(who, &meta)).map_err(|why| self.rejected(who, why))?;
        for target in &targets {
            self.router.node_state.setup().notifier.check(target).map_err(|why| Fault::new(Code::Forbidden, why))?;
        }
        self.keep_files(files, self.shard_of_schedule(key), (!who.operator).then_some(&*key.owner)).await?;
        Ok(command)
    }
}
