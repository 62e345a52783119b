//! Asks the cluster and the batch system again and again, and carries out the plan.

use super::batch::{BatchJob, BatchSystem, CallError, words};
use super::folder::Folder;
use super::plan::{Plan, Planner, Seen};
use super::room::{Jobs, Room};
use super::token::WorkerToken;
use crate::format::text;
use moso_client::{Client, Code, Error};
use moso_proto::counts;
use moso_proto::v1::{Demand, DemandRequest, LeaseRequest, WorkerView, WorkersRequest};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// How often the cluster is asked.
const TICK: Duration = Duration::from_secs(2);
/// Minimum time between two queries of the batch system, s.
const QUERY_PAUSE_S: u64 = 5;
/// Maximum number of a queue's workers among which the provisioner's own are found.
pub const WORKERS_MAX: u32 = 10_000;

pub struct Provisioner<'a> {
    pub client: &'a Client,
    pub system: &'a dyn BatchSystem,
    pub folder: Folder,
    /// `None`: the workers get a copy of `--worker-token-file`, or need none.
    pub token: Option<WorkerToken>,
    pub planner: Planner,
    /// The queues, tags and label of its workers.
    pub worker: LeaseRequest,
    /// How often the batch system is asked while nothing is to be submitted, s.
    pub interval_s: u64,
    pub say: &'a (dyn Fn(&str) + Sync),
    /// The last thing that was said about each subject.
    pub said: BTreeMap<&'static str, String>,
}

impl Provisioner<'_> {
    /// Returns only if the cluster refuses for good.
    pub async fn run(&mut self) -> Error {
        let (start, mut last) = (Instant::now(), None::<(u64, u64, bool)>);
        loop {
            match self.ask_cluster(start.elapsed().as_secs()).await {
                // A token may be renewed late.
                Err(error @ Error::Refused { code, .. }) if last.is_none() || code != Code::Unauthenticated => {
                    return error;
                }
                Err(error) => self.tell("cluster", format!("waiting for the cluster: {error}")),
                Ok((demand, workers)) => {
                    self.tell("cluster", String::new());
                    let (now_s, new) = (start.elapsed().as_secs(), self.planner.new_worker());
                    self.planner.see(&workers, now_s);
                    let (fit, unfit): (Vec<_>, Vec<_>) =
                        Jobs::of(&demand).into_iter().partition(|jobs| new.holds(&jobs.each) > 0);
                    self.tell("unfit", unfit.first().map(|jobs| too_large(&jobs.each, &new)).unwrap_or_default());
                    let jobs = fit.iter().map(|jobs| jobs.count).sum();
                    if last.is_none_or(|last| self.is_due(last, now_s, jobs)) {
                        let has_acted = self.round(start, &demand, &workers).await;
                        last = Some((start.elapsed().as_secs(), jobs, has_acted));
                    }
                    self.tell("note", self.planner.note(start.elapsed().as_secs()));
                }
            }
            tokio::time::sleep(TICK).await;
        }
    }

    /// The batch system is asked seldom, unless a submission may follow. `last`: when it was asked, how many jobs
    /// waited then, and whether anything was submitted.
    fn is_due(&self, (at_s, jobs_before, has_acted): (u64, u64, bool), now_s: u64, jobs: u64) -> bool {
        let may_submit =
            jobs > 0 && self.planner.may_submit(now_s) > 0 && (jobs > jobs_before || self.planner.wants_more());
        match now_s - at_s {
            _ if jobs == 0 && self.planner.alive() == 0 => false,
            since_s if may_submit || has_acted => since_s >= QUERY_PAUSE_S.min(self.interval_s),
            since_s => since_s >= self.interval_s,
        }
    }

    async fn ask_cluster(&self, now_s: u64) -> Result<(Vec<Demand>, Vec<WorkerView>), Error> {
        let demand = self.demand(self.planner.policy.name.clone(), self.planner.note(now_s)).await?;
        let request = WorkersRequest { queue: self.worker.queues[0].clone(), limit: WORKERS_MAX };
        let has_use = !demand.is_empty() || self.planner.alive() > 0;
        Ok((demand, if has_use { self.client.workers(request).await?.workers } else { Vec::new() }))
    }

    /// Without a name, no note is left.
    pub async fn demand(&self, provisioner: String, note: String) -> Result<Vec<Demand>, Error> {
        let Room { resources, counts, time_s } = self.planner.new_worker();
        let worker = LeaseRequest { total: Some(resources), counts, remaining_s: time_s, ..self.worker.clone() };
        self.client.demand(DemandRequest { worker: Some(worker), provisioner, note }).await
    }

    pub async fn list(&self) -> Result<Vec<BatchJob>, CallError> {
        let printed = self.system.list().run(self.system).await?;
        self.system
            .read_list(&printed)
            .ok_or_else(|| CallError::Failed(format!("cannot parse the list of batch jobs: {}", words(&printed))))
    }

    pub async fn refresh_credentials(&mut self) -> anyhow::Result<()> {
        self.folder.refresh()?;
        let Some(token) = &mut self.token else { return Ok(()) };
        token.renew_if_due(self.client, &self.worker.queues, &self.folder).await
    }

    /// Returns whether anything was submitted.
    async fn round(&mut self, start: Instant, demand: &[Demand], workers: &[WorkerView]) -> bool {
        let (listed, now_s) = (self.list().await.map_err(String::from), || start.elapsed().as_secs());
        let Plan { submit, cancel, stop, wasted, .. } =
            self.planner.decide(Seen { now_s: now_s(), demand, workers, listed });
        if let Some(line) = wasted.and_then(|id| self.folder.last_line(&id)) {
            self.planner.quote(&line);
        }
        let refreshed = self.refresh_credentials().await;
        self.tell("folder", refreshed.err().map(|error| format!("{error:#}")).unwrap_or_default());
        for _ in 0..submit {
            let answer = self.submit().await;
            let has_failed = answer.is_err();
            self.planner.submitted(answer, now_s());
            if has_failed {
                break;
            }
        }
        for call in if cancel.is_empty() { Vec::new() } else { self.system.cancel(&cancel) } {
            let failure = call.run(self.system).await.err().map(|error| format!(", but {}", String::from(error)));
            self.tell(
                "cancel",
                format!(
                    "cancelling batch jobs that are held or no longer needed: {}{}",
                    cancel.join(" "),
                    failure.unwrap_or_default()
                ),
            );
        }
        for name in stop {
            let failure = self.client.stop_workers(&name).await.err().map(|error| format!(", but {error}"));
            self.tell(
                "stop",
                format!("stopping worker {name} because all its jobs are failing{}", failure.unwrap_or_default()),
            );
        }
        submit > 0
    }

    async fn submit(&self) -> Result<String, String> {
        self.folder.delete_old_logs();
        if let Some((name, script)) = self.system.script_file() {
            self.folder.write(name, script.as_bytes(), 0o700).map_err(|error| format!("{error:#}"))?;
        }
        let printed = self.system.submit().run(self.system).await?;
        // If it was submitted nevertheless, the next list has it.
        let id = self
            .system
            .read_id(&printed)
            .ok_or_else(|| format!("the submit command printed no job ID: {}", words(&printed)))?;
        (self.say)(&format!("submitted {} job {id}", self.system.name()));
        Ok(id)
    }

    /// Says something, unless that is what was last said about the subject.
    fn tell(&mut self, subject: &'static str, text: String) {
        if self.said.get(subject) != Some(&text) && !text.is_empty() {
            (self.say)(&text);
        }
        self.said.insert(subject, text);
    }
}

/// Why no worker is started for some jobs.
pub fn too_large(job: &Room, worker: &Room) -> String {
    let (needs, has) = (job.resources, worker.resources);
    let (size, span) = (|mib: u32| text::bytes(u64::from(mib) << 20), |s: u32| text::span_ms(u64::from(s) * 1_000));
    let lacks = job.counts.iter().find(|(name, count)| counts::get(&worker.counts, name) < **count);
    let (need, most, option) = match lacks {
        Some((name, count)) => {
            let option = if name == counts::GPU { "gpus" } else { "resource" };
            (counts::text(name, *count), counts::get(&worker.counts, name).to_string(), option)
        }
        None if needs.cores > has.cores => (text::cores(needs.cores), has.cores.to_string(), "cores"),
        None if job.time_s > worker.time_s => (span(job.time_s), format!("{} for jobs", span(worker.time_s)), "time"),
        None if (1..needs.disk_mib).contains(&has.disk_mib) => {
            (format!("{} of disk", size(needs.disk_mib)), size(has.disk_mib), "disk")
        }
        None => (format!("{} of memory", size(needs.memory_mib)), size(has.memory_mib), "memory"),
    };
    format!("not starting workers for jobs that need {need}: each worker has only {most}. Raise --{option}")
}
