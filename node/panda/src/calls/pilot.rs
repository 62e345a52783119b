//! A pilot's calls: it asks for jobs and reports on them.
//!
//! No session is kept for a pilot. Its updates name job and attempt, by which the leader of the job's shard finds the
//! lease, and an attempt that is over is refused like any other worker's. So a pilot may talk to a different node each
//! time.

use crate::http::args::Args;
use crate::http::caller::clean_name;
use crate::http::number;
use crate::http::reply::{Done, Pairs, Refusal, Reply, envelope, status};
use crate::job::body::{self, Body};
use crate::job::input::turn;
use crate::job::keys::{self, Leased};
use crate::job::merge;
use crate::job::params::name_of;
use crate::job::report;
use crate::job::restored;
use crate::job::spec::{self, BODY_TYPE, Role};
use crate::limits::{ACQUIRE_JOBS_MAX, BULK_MAX, LEADER_TIME};
use crate::node::{Heartbeat, LeaseRequest};
use crate::service::{Call, PandaService};
use crate::task::feed::Purpose;
use moso_proto::pilot::resized_type;
use moso_proto::v1::{JobView, Lease};
use moso_proto::{Code, JobId, JobState, TaskId};
use moso_queue::Fault;
use moso_queue::base::codec::cut;
use moso_queue::base::limits::TEXT_BYTES_MAX;
use moso_queue::dispatch::filter::WorkerOffer;
use moso_queue::leader::rights::{Principal, Queues};
use moso_queue::records::command::{JobResult, Outcome};
use moso_queue::records::job::Report;
use serde_json::{Value, json};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::Instant;

/// PanDA's message when there is no work.
pub const NO_JOBS: &str = "No jobs in PanDA";
/// What pilots are told if there is no command for them.
const NO_COMMAND: &str = "NULL";
/// Tells a pilot to stop: its job was killed, or is no longer its own.
const KILL: &str = "tobekilled";
/// The states a pilot may report.
const STATES: [&str; 6] = ["starting", "running", "holding", "transferring", "finished", "failed"];
/// The argument by which Harvester names itself when it sends updates in bulk.
const IN_BULK: &str = "harvester_id";
/// Time between attempts to reach a shard's leader.
const PAUSE: Duration = Duration::from_millis(50);

/// A pilot's request for jobs.
pub struct Wanted {
    pub site: String,
    /// Maximum number of jobs to lease.
    pub jobs: i64,
    pub offer: WorkerOffer,
    /// Only jobs of this task.
    pub task: Option<u64>,
    /// The worker's name, for people.
    pub worker: String,
}

impl Wanted {
    /// Reads the arguments of the present call, or the renamed ones of the old call.
    pub fn read(args: &Args) -> Self {
        // As in PanDA, 0 says nothing. A pilot that has less than nothing left gets the smallest offer.
        let size = |name: &str| args.loose(name).map_or(0, |n| if n < 0 { 1 } else { u32::try_from(n).unwrap_or(0) });
        let first =
            |names: [&str; 2]| names.map(|name| args.loose_name(name)).into_iter().find(|text| !text.is_empty());
        let memory = [size("memory"), size("mem")].into_iter().max().unwrap_or(0);
        let label = Some(args.loose_name("prod_source_label")).filter(|label| !label.is_empty());
        let harvester = first(["harvester_id", "scheduler_id"]).unwrap_or_default();
        let worker = args.loose_name("worker_id");
        let mut name = args.loose_name("node");
        if !harvester.is_empty() {
            name = format!("{name} {harvester}");
        }
        if !worker.is_empty() {
            name = format!("{name}/{worker}");
        }
        Wanted {
            site: args.loose_name("site_name"),
            jobs: args.loose("n_jobs").unwrap_or(1).clamp(1, ACQUIRE_JOBS_MAX),
            offer: WorkerOffer {
                memory_mib: memory,
                disk_mib: size("disk_space"),
                remaining_s: size("remaining_time"),
                resource_type: args.loose_name("resource_type").into(),
                label: label.unwrap_or_else(|| "managed".to_owned()).into(),
                owner: clean_name(&args.loose_text("prod_user_id")).unwrap_or_default().into(),
                body_types: [BODY_TYPE.into()].into(),
                ..WorkerOffer::default()
            },
            task: args.loose("task_id").and_then(|id| u64::try_from(id).ok()).filter(|&id| id > 0),
            worker: name,
        }
    }
}

impl PandaService {
    /// Leases jobs for a pilot. Empty if there are none.
    pub async fn acquire(&self, call: &Call, mut wanted: Wanted) -> Result<Vec<Pairs>, Fault> {
        let view = self.view();
        let Some(queue) = view.queue(&wanted.site) else { return Ok(Vec::new()) };
        if !call.caller.may_work(&wanted.site) {
            return Err(Fault::new(Code::Forbidden, "no production/pilot role in VOMS FQANs or non pilot owner"));
        }
        self.restrict_to_open_storages(queue, &mut wanted.offer).await;
        let parts = match wanted.task {
            Some(id) => match self.foreign_task(id).await? {
                Some(task) => task.present().map(|part| Some(part.task)).collect(),
                None => vec![Some(id)],
            },
            None => vec![None],
        };
        let worker: Arc<str> = wanted.worker.into();
        let mut leases = Vec::new();
        for part in parts {
            if leases.is_empty() {
                let request = LeaseRequest {
                    queue: queue.id,
                    max: wanted.jobs as usize,
                    offer: wanted.offer.clone(),
                    task: part.map(TaskId),
                    worker: worker.clone(),
                };
                leases = self.node.lease(request).await?;
            }
        }
        self.note_leases(call, &queue.name, &leases).await;
        let endpoint = self.default_storage(&wanted.site);
        let mut jobs = Vec::with_capacity(leases.len());
        for lease in &leases {
            let sent = self.sent.fetch_add(1, Ordering::Relaxed) + 1;
            match self.pairs_for(call, lease, sent, &queue.name, &endpoint).await {
                Ok(Some(pairs)) => jobs.push(pairs),
                // The job's share of its parent's outputs has none that it reads.
                Ok(None) => self.decline(lease, Outcome::Finished, Report::default()).await,
                // No pilot could run it, so it is not retried.
                Err(fault) if matches!(fault.code, Code::Invalid | Code::NotFound) => {
                    let errors = vec![("jobDispatcher".into(), 102, cut(&fault.message, TEXT_BYTES_MAX).into())];
                    self.decline(lease, Outcome::FailedForGood, Report { errors, ..Report::default() }).await;
                }
                Err(_) => self.decline(lease, Outcome::Declined, Report::default()).await,
            }
        }
        Ok(jobs)
    }

    /// A leased job as its pilot gets it. `None`: it has nothing to do.
    async fn pairs_for(
        &self,
        call: &Call,
        lease: &Lease,
        sent: u64,
        queue: &str,
        endpoint: &str,
    ) -> Result<Option<Pairs>, Fault> {
        let body = if lease.body_type == BODY_TYPE { self.body(&lease.body).await? } else { None };
        let foreign = || format!("a pilot cannot run a job with a body of type {:?}", lease.body_type);
        let mut body = body.ok_or_else(|| Fault::new(Code::Invalid, foreign()))?;
        if let Body::Task(task) = &mut body
            && let Some(foreign) = self.foreign_of(task)
            && !foreign.load_input(self, lease.job_id, lease.index, task).await?
        {
            return Ok(None);
        }
        self.load_files(lease.task_id, &mut body, vec![lease.index], Purpose::Inputs).await?;
        check_input(&body, lease)?;
        let unmerged = self.add_unmerged(lease.job_id, &mut body).await?;
        if unmerged.as_ref().is_some_and(merge::Unmerged::is_nothing_to_run) {
            return Ok(None);
        }
        let stamp = match body.needs_stamp(self.backup_ms()) {
            true => Some(restored::stamp(self.node.job(JobId(lease.job_id), false).await?.leased_ms, lease.attempt)),
            false => None,
        };
        let mut spec = body.generator().stamped(lease.task_id, lease.index, lease.attempt, &call.base, stamp);
        self.guard_image(&body, &mut spec, queue)?;
        // Scouts may have shown what the job needs, it has lacked memory before, or its owner has changed that.
        if let Some(needs) = lease.needs.filter(|needs| needs.memory_mib > 0) {
            let told = (spec::count(&spec, "coreCount").max(1), spec::count(&spec, "minRamCount"));
            let kind = resized_type(&spec::text(&spec, "resource_type"), told, (needs.cores, needs.memory_mib));
            spec.extend(kind.map(|kind| ("resource_type".to_owned(), Value::from(kind))));
            spec.insert("minRamCount".into(), needs.memory_mib.into());
            spec.insert("coreCount".into(), needs.cores.into());
        }
        spec.extend(lease.priority.map(|priority| ("currentPriority".to_owned(), priority.into())));
        if let Some(needs) = lease.needs.filter(|needs| needs.disk_mib > 0) {
            spec.insert("maxDiskCount".into(), needs.disk_mib.into());
        }
        match &body {
            Body::Task(task) if task.role == Role::Build => self.let_upload(lease, task, &mut spec).await?,
            _ if let Some(unmerged) = unmerged => unmerged.add_to(&mut spec),
            Body::Task(task)
                if task.role == Role::Merge
                    && let Some(foreign) = self.foreign_of(task) =>
            {
                foreign.add_unmerged(self, lease, task, &mut spec).await?
            }
            _ => {}
        }
        if lease.wall_time_s > 0 && matches!(body, Body::Task(_)) {
            spec.insert("maxWalltime".into(), lease.wall_time_s.into());
        }
        let site_s = self.view().queue(queue).and_then(|queue| {
            [queue.site.wall_time_s, queue.queue.max_wall_time_s].into_iter().find(|&limit| limit > 0)
        });
        if let Some(limit) =
            site_s.filter(|&limit| matches!(body, Body::Task(_)) && limit < spec::count(&spec, "maxWalltime"))
        {
            spec.insert("maxWalltime".into(), limit.into());
        }
        let (job, attempt) = (lease.job_id, lease.attempt);
        let mut pairs = keys::of(&Leased { job, attempt, sent, spec: &spec, endpoint });
        if body::uses_secrets(&body) {
            pairs.push("secrets", self.owners_secrets(JobId(job)).await?);
        }
        Ok(Some(pairs))
    }

    /// Ends a lease that no pilot gets to see.
    async fn decline(&self, lease: &Lease, outcome: Outcome, report: Report) {
        let id = JobId(lease.job_id);
        let result =
            JobResult { seq: id.seq(), attempt: lease.attempt, outcome, report: Some(Box::new(report)), then: None };
        if let Some(shard) = id.shard() {
            // If the result gets lost, the lease expires and the next pilot's request brings us here again.
            let _ = self.node.result(shard.0, result).await;
        }
    }

    /// Takes a pilot's update and returns the command for the pilot.
    pub async fn update(&self, caller: &Principal, args: &Args) -> Result<String, Fault> {
        let state = args.loose_text("job_status");
        let id = JobId(args.loose("job_id").and_then(|id| u64::try_from(id).ok()).map_or(0, number::job_id));
        // 0 matches no lease.
        let attempt = args.loose("attempt_nr").and_then(|attempt| u32::try_from(attempt).ok()).unwrap_or(0);
        let Some(shard) = id.shard().filter(|shard| shard.0 <= self.node.shards()) else {
            return Ok(KILL.into());
        };
        if !self.may_report(caller, id).await? {
            return Ok(KILL.into());
        }
        // What Harvester passes on in bulk has its own batch id, not the pilot's.
        if args.get(IN_BULK).is_none() && !self.note_update((id, attempt), args).await {
            return Ok(KILL.into());
        }
        if self.view().debug_command(id.0).is_some() {
            self.keep_debug_output(id.0, args).await;
        }
        match report::last_word(&state, args) {
            "finished" => self.end(shard.0, id, attempt, Outcome::Finished, args).await,
            "failed" => {
                // The heartbeat tells whether the job was killed. If so, it ends cancelled and the pilot is told once
                // more.
                let killed = self.beat(shard.0, id, attempt, 0, args).await? == KILL;
                let of_task = self.client_task(id).await?;
                let again = killed || report::may_retry(args) || of_task.is_some();
                let outcome = if again { Outcome::Failed } else { Outcome::FailedForGood };
                let command = self.end(shard.0, id, attempt, outcome, args).await?;
                if let Some((task, Role::Build)) = of_task
                    && let Some(task) = self.foreign_task(task).await?
                {
                    task.keeper.end_unbuilt(self, &task).await?;
                }
                Ok(if killed && command == NO_COMMAND { KILL.into() } else { command })
            }
            "starting" => self.beat(shard.0, id, attempt, 1, args).await,
            // While the pilot stores outputs, it still has the job and goes on reporting.
            _ => self.beat(shard.0, id, attempt, 2, args).await,
        }
    }

    async fn beat(&self, shard: u16, id: JobId, attempt: u32, phase: u8, args: &Args) -> Result<String, Fault> {
        let (used, log_url) = (report::used(args), report::log_url(args));
        let deadline = Instant::now() + LEADER_TIME;
        loop {
            match self.node.heartbeat(id, attempt, phase, used, &log_url).await {
                Some(Heartbeat::Held) => return Ok(self.view().debug_command(id.0).unwrap_or(NO_COMMAND).to_owned()),
                Some(Heartbeat::Kill) => return Ok(KILL.to_owned()),
                // A new leader may not have applied the lease yet, so only a confirmed read proves that it is gone.
                Some(Heartbeat::Lost) if !self.holds(id, attempt).await? => return Ok(KILL.into()),
                _ if Instant::now() > deadline => return Err(Fault::not_leader(shard)),
                _ => tokio::time::sleep(PAUSE).await,
            }
        }
    }

    /// Whether the caller may take jobs of the job's queue: a pilot of one site must not report on another site's jobs.
    async fn may_report(&self, caller: &Principal, id: JobId) -> Result<bool, Fault> {
        if caller.operator || caller.worker == Queues::All {
            return Ok(true);
        }
        let may = self.look(id).await?.is_none_or(|job| caller.may_work(&job.queue));
        if !may {
            self.node.count_rejected("queue of a job", &caller.user);
        }
        Ok(may)
    }

    /// Whether the attempt is leased, by a confirmed read.
    pub async fn holds(&self, id: JobId, attempt: u32) -> Result<bool, Fault> {
        Ok(self.look(id).await?.is_some_and(|job| job.attempt == attempt && state_of(&job).is_leased()))
    }

    /// The job, by a confirmed read.
    pub async fn look(&self, id: JobId) -> Result<Option<JobView>, Fault> {
        match self.node.job(id, false).await {
            Ok(job) => Ok(Some(job)),
            Err(fault) if fault.code == Code::NotFound => Ok(None),
            Err(fault) => Err(fault),
        }
    }

    /// Ends an attempt and returns the command for its pilot.
    async fn end(&self, shard: u16, id: JobId, attempt: u32, outcome: Outcome, args: &Args) -> Result<String, Fault> {
        let finished = outcome == Outcome::Finished;
        let Some(job) = self.job_with_files(id, finished, args).await? else {
            return self.end_attempt(shard, id, attempt, outcome, args).await;
        };
        let failure = if finished && job.attempt == attempt { self.check_outputs(&job, args).await? } else { None };
        let (outcome, args) = failure.as_ref().map_or((outcome, args), |update| (Outcome::Failed, update));
        let written = self.written_by(&job, outcome == Outcome::Finished, args).await?;
        if !written.is_empty() {
            self.keep_outputs(shard, id, attempt, &written).await?;
        }
        self.end_attempt(shard, id, attempt, outcome, args).await
    }

    async fn end_attempt(
        &self,
        shard: u16,
        id: JobId,
        attempt: u32,
        outcome: Outcome,
        args: &Args,
    ) -> Result<String, Fault> {
        let report = Some(Box::new(Report { disk_peak_kib: report::disk_kib(args), ..report::report(args) }));
        let result = JobResult { seq: id.seq(), attempt, outcome, report, then: None };
        let deadline = Instant::now() + LEADER_TIME;
        loop {
            if self.node.result(shard, result.clone()).await? {
                return Ok(self.view().debug_command(id.0).unwrap_or(NO_COMMAND).to_owned());
            }
            // The result was repeated, or the attempt is over, or the leader is new and has not applied the lease yet.
            let job = self.look(id).await?;
            match job.filter(|job| job.attempt == attempt && attempt > 0) {
                Some(job) if state_of(&job).is_leased() && Instant::now() < deadline => {}
                Some(job) if state_of(&job).is_leased() => return Err(Fault::not_leader(shard)),
                Some(job) if matches!(state_of(&job), JobState::Finished | JobState::Failed | JobState::Cancelled) => {
                    return Ok("alreadydone".into());
                }
                _ => return Ok(KILL.into()),
            }
            tokio::time::sleep(PAUSE).await;
        }
    }

    /// The client's task to which the job belongs, and the job's role in that task. The task's attempts then cover its
    /// failures.
    async fn client_task(&self, id: JobId) -> Result<Option<(u64, Role)>, Fault> {
        match self.node.job(id, true).await {
            Ok(job) => Ok(match self.decode(&job.body) {
                Some(Body::Task(task)) => Some((task.facts().task.unwrap_or(job.task_id), task.role)),
                _ => None,
            }),
            Err(fault) if fault.code == Code::NotFound => Ok(None),
            Err(fault) => Err(fault),
        }
    }
}

/// Refuses a job of a task with a source that no pilot could run.
fn check_input(body: &Body, lease: &Lease) -> Result<(), Fault> {
    let Body::Task(task) = body else { return Ok(()) };
    let problem = match task.jobs.get(&lease.index) {
        Some(job) => turn::missing_count(task, &job.slice, || job.primary.iter().map(name_of).collect()),
        None => task.is_fed().then(|| format!("the cluster has no record of the input of job {}", lease.job_id)),
    };
    problem.map_or(Ok(()), |text| Err(Fault::new(Code::Invalid, text)))
}

/// The job's state. A name that this version does not know counts as closed.
pub fn state_of(job: &JobView) -> JobState {
    job.state.parse().unwrap_or(JobState::Closed)
}

/// `pilot/acquire_jobs`.
pub async fn acquire_jobs(service: &PandaService, call: &Call) -> Reply {
    call.args.text("site_name")?;
    let jobs = service.acquire(call, Wanted::read(&call.args)).await?;
    if jobs.is_empty() {
        return Err(Refusal::new(NO_JOBS));
    }
    let jobs: Vec<Value> = jobs.into_iter().map(Value::from).collect();
    Ok(Done::with(json!({ "StatusCode": status::OK, "jobs": jobs })))
}

/// `pilot/update_job`.
pub async fn update_job(service: &PandaService, call: &Call) -> Reply {
    update(service, &call.caller, &call.args).await
}

async fn update(service: &PandaService, caller: &Principal, args: &Args) -> Reply {
    args.id("job_id")?;
    let state = args.text("job_status")?;
    args.opt_int("attempt_nr")?;
    if !STATES.contains(&state) {
        let data = json!({ "StatusCode": 50 });
        return Err(Refusal { data, ..Refusal::new(format!("Invalid job status: {}", cut(state, 80))) });
    }
    let command = service.update(caller, args).await?;
    Ok(Done::with(json!({ "StatusCode": status::OK, "command": command })))
}

/// `pilot/update_jobs_bulk`: returns an envelope for each update.
pub async fn update_jobs_bulk(service: &PandaService, call: &Call) -> Reply {
    let list = call.args.list("job_list")?;
    if list.len() > BULK_MAX {
        return Err(Refusal::new(format!(
            "Argument error: 'job_list' has {} items, but the limit is {BULK_MAX}",
            list.len()
        )));
    }
    let each = list.into_iter().map(|one| async move {
        let reply = match one {
            Value::Object(mut map) => {
                map.extend(call.args.get(IN_BULK).map(|harvester| (IN_BULK.to_owned(), harvester.clone())));
                update(service, &call.caller, &Args { map, texts: false }).await
            }
            _ => Err(Refusal::new("Type error: 'job_list' must be of type list of dict.")),
        };
        let mut value = envelope(reply);
        value.as_object_mut().expect("an envelope is an object").remove("command");
        value
    });
    let answers = futures::future::join_all(each).await;
    Ok(Done::with(answers))
}

/// `pilot/get_job_status`.
pub async fn get_job_status(service: &PandaService, call: &Call) -> Reply {
    let mut out = Vec::new();
    for id in call.args.ids("job_ids", BULK_MAX)? {
        let job = service.look(JobId(id)).await?;
        let (state, attempt) = job.map_or(("not found".to_owned(), 0), |job| (job.state, job.attempt));
        out.push(json!({ "job_id": id, "status": state, "attempt_number": attempt }));
    }
    Ok(Done::with(out))
}
