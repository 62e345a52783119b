//! The calls of module `job`.

use crate::calls::pilot::state_of;
use crate::http::reply::{Done, Refusal, Reply};
use crate::job::body::Body;
use crate::job::spec::{self, ABORTED, BODY_TYPE, Spec};
use crate::job::steps;
use crate::limits::BULK_MAX;
use crate::limits::RUCIO_TIME;
use crate::service::{Call, PandaService};
use crate::task::describe;
use moso_proto::{Code, JobId, TaskId, pool, v1};
use moso_queue::Fault;
use moso_queue::base::codec::cut;
use moso_queue::base::limits::{ATTEMPTS_MAX, PRIORITY_DEFAULT, PRIORITY_MAX, SUBMISSION_JOBS_MAX};
use moso_queue::leader::rights::start::{Start, Way};
use moso_queue::records::command::{JobResult, Outcome};
use moso_queue::records::job::Report;
use moso_queue::records::plan::Then;
use serde_json::{Value, json};
use std::collections::BTreeSet;

/// The attempts of a job that names no maximum, as in PanDA.
const ATTEMPTS: u32 = 3;
/// PanDA's error for an attempt that was ended to run the job elsewhere.
const REASSIGNED: i32 = 105;

/// What the jobs of a moso task have in common.
#[derive(Clone, PartialEq)]
struct Common {
    queue: String,
    owner: String,
    group: String,
    label: String,
    processing_type: String,
    attempts: u32,
}

impl Common {
    fn of(call: &Call, spec: &Spec) -> Result<Common, Refusal> {
        let named = ["prodUserName", "prodUserID"].iter().find_map(|name| spec.get(*name));
        Ok(Common {
            queue: spec::text(spec, "computingSite"),
            owner: call.owner(named)?,
            group: spec::text(spec, "workingGroup"),
            label: spec::label(spec),
            processing_type: steps::trait_of(spec, "processingType"),
            attempts: match spec.get("maxAttempt").and_then(crate::http::args::whole) {
                Some(attempts) => attempts.clamp(1, ATTEMPTS_MAX.into()) as u32,
                None => ATTEMPTS,
            },
        })
    }

    fn task(&self, name: String) -> v1::TaskSpec {
        v1::TaskSpec {
            name,
            queue: self.queue.clone(),
            owner: self.owner.clone(),
            group: self.group.clone(),
            processing_type: self.processing_type.clone(),
            label: self.label.clone(),
            priority: PRIORITY_DEFAULT,
            retry: Some(v1::RetryPolicy::without_delay(self.attempts)),
            body_type: BODY_TYPE.into(),
            ..v1::TaskSpec::default()
        }
    }
}

fn priority(spec: &Spec) -> Option<i32> {
    let max = i64::from(PRIORITY_MAX);
    spec.get("currentPriority").map(|_| spec::number(spec, "currentPriority").clamp(-max, max) as i32)
}

/// Makes a moso job. Adds fields that pilots expect and clients may leave out.
fn job((common, spec): (&Common, &Spec)) -> v1::JobSpec {
    let cores = spec::count(spec, "coreCount").max(1);
    let memory = spec::count(spec, "minRamCount");
    let kind = Some(spec::text(spec, "resource_type")).filter(|kind| !kind.is_empty());
    let kind = kind.unwrap_or_else(|| spec::resource_type(cores, memory).to_owned());
    let mut full = spec.clone();
    for (name, value) in [("prodUserID", &common.owner), ("prodUserName", &common.owner), ("resource_type", &kind)] {
        full.entry(name).or_insert_with(|| value.clone().into());
    }
    v1::JobSpec {
        body: Body::Job(full).write().into(),
        priority: priority(spec),
        needs: Some(v1::Needs {
            cores,
            memory_mib: memory,
            disk_mib: spec::count(spec, "maxDiskCount"),
            wall_time_s: spec::count(spec, "maxWalltime"),
            resource_type: kind,
            ..v1::Needs::default()
        }),
        depends_on: Vec::new(),
    }
}

/// The specifications in a submission, each a list or an object.
fn specs(call: &Call) -> Result<Vec<Spec>, Refusal> {
    let list: Vec<Value> = match call.args.get("jobs") {
        Some(Value::String(text)) => serde_json::from_str(text)
            .map_err(|error| Refusal::new(format!("Type error: 'jobs' must be a JSON list: {error}")))?,
        _ => call.args.list("jobs")?,
    };
    if list.is_empty() || list.len() > SUBMISSION_JOBS_MAX {
        return Err(Refusal::new(format!(
            "a submission must contain 1 to {SUBMISSION_JOBS_MAX} jobs, not {}",
            list.len()
        )));
    }
    let read = |(at, job): (usize, &Value)| {
        let spec = match job {
            Value::Array(list) => spec::from_list(list),
            Value::Object(map) => Some(map.clone()),
            _ => None,
        };
        spec.ok_or_else(|| {
            Refusal::new(format!("job {at} is not a valid job specification: use PanDA's client to serialise the job"))
        })
    };
    list.iter().enumerate().map(read).collect()
}

/// Replaces the destinations `local` and the names of queues by the storages that they mean. Returns the other
/// destinations of files that will be registered.
fn resolve_destinations(service: &PandaService, specs: &mut [Spec]) -> BTreeSet<String> {
    let (view, mut others) = (service.view(), BTreeSet::new());
    for job in specs {
        let registers = !service.endpoint(&spec::text(job, "computingSite")).is_empty();
        let files = job.get_mut("Files").and_then(Value::as_array_mut).into_iter().flatten();
        for file in files.filter_map(Value::as_object_mut).filter(|file| spec::text(file, "type") != "input") {
            match spec::text(file, "destinationSE").as_str() {
                "" | "local" => drop(file.remove("destinationSE")),
                queue if view.queue(queue).is_some() => {
                    drop(file.insert("destinationSE".into(), service.default_storage(queue).into()))
                }
                storage => others.extend(registers.then(|| storage.to_owned())),
            }
        }
    }
    others
}

/// `job/submit`: makes a moso task of each run of jobs with equal [`Common`] fields.
pub async fn submit(service: &PandaService, call: &Call) -> Reply {
    let mut specs = specs(call)?;
    let common: Vec<Common> = specs.iter().map(|spec| Common::of(call, spec)).collect::<Result<_, _>>()?;
    // One job that lacks a right refuses the whole call.
    for (Common { owner, group, label, .. }, spec) in common.iter().zip(&specs) {
        let priority = priority(spec).filter(|priority| *priority != PRIORITY_DEFAULT);
        service.may_start(call, Start { way: Way::Submit, owner, group, label, priority, share: None, queue: None })?;
    }
    let queues: BTreeSet<&str> = common.iter().map(|one| one.queue.as_str()).collect();
    // Queues are checked before the first job is submitted, so that an unknown queue refuses the whole call.
    service.node.know_queues(&Vec::from_iter(queues)).await?;
    let storages = resolve_destinations(service, &mut specs);
    if let Some(catalogue) = &service.catalogue {
        // While Rucio is down, jobs are accepted unchecked.
        let checked = tokio::time::timeout(RUCIO_TIME, catalogue.check_storages(storages)).await;
        checked.unwrap_or(Ok(())).or_else(|refusal| if refusal.is_retryable { Ok(()) } else { Err(refusal) })?;
    }
    let mut out = Vec::with_capacity(specs.len());
    let mut start = 0;
    while start < specs.len() {
        let end = start + common[start..].iter().take_while(|one| **one == common[start]).count();
        let name = spec::text(&specs[start], "jobName");
        let task = common[start].task(cut(&name, 256).to_owned());
        let request = v1::SubmitRequest {
            submission_id: service.submission_id().to_vec().into(),
            task: Some(task),
            jobs: common[start..end].iter().zip(&specs[start..end]).map(job).collect(),
            array: 0,
            ..Default::default()
        };
        match service.node.submit(&call.caller, request).await {
            Ok(reply) => out.extend(specs[start..end].iter().zip(reply.first_job_id..).map(submitted)),
            Err(fault) if start == 0 => return Err(fault.into()),
            // The jobs before these are submitted, so the client gets their ids, and `null` for the rest.
            Err(fault) => {
                tracing::warn!(fault = %fault.message, "some jobs of a submission were refused");
                out.extend((start..specs.len()).map(|_| Value::Null));
                return Ok(Done { message: fault.message, data: out.into() });
            }
        }
        start = end;
    }
    Ok(Done::with(out))
}

/// As in PanDA, the reply names the set of a user's job, and the name of a production job.
fn submitted((spec, id): (&Spec, u64)) -> Value {
    let set = if spec.contains_key("jobsetID") { spec::number(spec, "jobsetID") } else { -1 };
    let last = match spec::text(spec, "prodSourceLabel").as_str() {
        "" | "user" | "panda" | "ptest" | "rc_test" | "rc_test2" | "rc_alrb" => json!({ "jobsetID": set }),
        _ => spec.get("jobName").cloned().unwrap_or_else(|| "NULL".into()),
    };
    json!([id, spec::number(spec, "jobDefinitionID"), last])
}

/// `job/get_description` and `job/get_description_incl_archive`.
pub async fn get_description(service: &PandaService, call: &Call) -> Reply {
    let ids = call.args.ids("job_ids", BULK_MAX)?;
    let rows = futures::future::join_all(ids.into_iter().map(|id| service.describe(id, call))).await;
    Ok(Done::with(rows.into_iter().collect::<Result<Vec<_>, Fault>>()?))
}

/// `job/get_status`.
pub async fn get_status(service: &PandaService, call: &Call) -> Reply {
    let mut rows = Vec::new();
    for id in call.args.ids("job_ids", BULK_MAX)? {
        rows.push(match service.look(JobId(id)).await? {
            Some(view) => {
                let command = describe::is_to_be_killed(&view).then_some("tobekilled");
                json!({ "status": view.state, "command": command })
            }
            None => json!({ "status": "not found", "command": null }),
        });
    }
    Ok(Done::with(rows))
}

/// `job/kill`: returns for each job whether it was killed. The message explains the first that was not.
pub async fn kill(service: &PandaService, call: &Call) -> Reply {
    let ids = call.args.ids("job_ids", BULK_MAX)?;
    let code = call.args.loose("code").and_then(|code| u32::try_from(code).ok()).unwrap_or(ABORTED);
    if code > 255 {
        return Err(Refusal::new(format!("kill code {code} exceeds the maximum of 255")));
    }
    let (mut killed, mut message) = (Vec::with_capacity(ids.len()), None);
    for id in ids {
        let refusal = kill_one(service, call, id, code).await?.err();
        killed.push(refusal.is_none());
        message = message.or(refusal.map(|refusal| refusal.message));
    }
    Ok(Done { message: message.unwrap_or_default(), data: killed.into() })
}

/// Kills a job. The inner error says why this job was not killed.
pub async fn kill_one(service: &PandaService, call: &Call, id: u64, code: u32) -> Result<Result<(), Refusal>, Fault> {
    let refused = |why: &str| Ok(Err(Refusal::new(format!("job {id} was not killed: {why}"))));
    let Some(view) = service.look(JobId(id)).await? else { return refused("it does not exist") };
    if !call.caller.may_steer(&view.owner, &view.group) {
        return refused("it is not yours");
    }
    let request = v1::ActRequest {
        selector: Some(v1::Selector { jobs: vec![id], ..v1::Selector::default() }),
        action: Some(v1::act_request::Action::Kill(v1::Kill { code })),
        actor: cut(&call.caller.user, 256).to_owned(),
        ..Default::default()
    };
    let reply = service.node.act(&call.caller, request).await?;
    match reply.refused.first() {
        Some(refusal) if refusal.cause() == v1::SkipCause::NotOwner => {
            refused(&format!("the production role cannot kill a user's job with code {code}; use code 50"))
        }
        _ if reply.changed > 0 || describe::is_to_be_killed(&view) => Ok(Ok(())),
        refusal => refused(refusal.map_or("it has ended", |refusal| &refusal.reason)),
    }
}

/// `job/reassign`: puts jobs back among those that wait for a queue. PanDA closes them and makes new ones.
pub async fn reassign(service: &PandaService, call: &Call) -> Reply {
    let ids = call.args.ids("job_ids", BULK_MAX)?;
    let mut jobs = Vec::with_capacity(ids.len());
    for id in ids {
        let refused = |why: &str| Refusal::new(format!("no job was reassigned because job {id} {why}"));
        match service.look(JobId(id)).await? {
            None => return Err(refused("does not exist")),
            Some(job) if !call.caller.may_steer(&job.owner, &job.group) => return Err(refused("is not yours")),
            Some(job) => jobs.push(job),
        }
    }
    // Jobs end at any moment, so these do not refuse the call.
    let (ended, live): (Vec<_>, Vec<_>) = jobs.into_iter().partition(|job| job.ended_ms > 0);
    if let ([], [job, ..]) = (&live[..], &ended[..]) {
        return Err(Refusal::new(format!(
            "job {} has already ended ({}): retry its task instead",
            job.job_id, job.state
        )));
    }
    for v1::JobView { owner, group, label, priority, share, .. } in &live {
        let (priority, share) = (Some(*priority), Some(share.as_str()));
        service.may_start(call, Start { way: Way::Move, owner, group, label, priority, share, queue: None })?;
    }
    for job in &live {
        reassign_one(service, call, job).await?;
    }
    Ok(match ended.first() {
        Some(job) => Done::says(format!(
            "{} of the jobs had already ended and were not reassigned (for example, job {})",
            ended.len(),
            job.job_id
        )),
        None => Done::default(),
    })
}

async fn reassign_one(service: &PandaService, call: &Call, job: &v1::JobView) -> Result<(), Fault> {
    let (id, queue) = (JobId(job.job_id), service.node.task(TaskId(job.task_id)).await?.queue);
    if pool::is_pool(&queue) && queue != job.queue {
        let request = v1::ActRequest {
            selector: Some(v1::Selector { jobs: vec![id.0], ..v1::Selector::default() }),
            action: Some(v1::act_request::Action::Move(v1::Move { queue })),
            actor: cut(&call.caller.user, 256).to_owned(),
            ..Default::default()
        };
        service.node.act(&call.caller, request).await?;
    }
    // The attempt does not count. Its pilot is told `tobekilled` with its next update.
    if let Some(shard) = id.shard().filter(|_| state_of(job).is_leased()) {
        let errors = vec![("taskBuffer".into(), REASSIGNED, "reassigned".into())];
        let report = Report { errors, cpu_ms: job.cpu_ms, memory_peak_kib: job.memory_peak_kib, ..Report::default() };
        let (seq, attempt, report) = (id.seq(), job.attempt, Some(Box::new(report)));
        let result = JobResult { seq, attempt, outcome: Outcome::Released, report, then: Some(Then::Elsewhere) };
        if !service.node.result(shard.0, result).await? && service.holds(id, attempt).await? {
            let message = format!(
                "job {} was not reassigned and is still running at {}: try again, or kill it",
                id.0, job.worker
            );
            return Err(Fault::new(Code::WrongState, message));
        }
    }
    Ok(())
}
