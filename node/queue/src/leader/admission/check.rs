//! Checks the names, sizes and ranges in a submission. Each refusal names the field, its value and the limit.

use crate::base::codec::shared;
use crate::base::limits::{
    ARRAY_JOBS_MAX, ATTEMPTS_MAX, CORES_MAX, NAME_BYTES_MAX, PARENTS_MAX, PRIORITY_MAX, SUBMISSION_BYTES_MAX,
    SUBMISSION_EDGES_MAX, SUBMISSION_JOBS_MAX, TAGS_MAX, WALL_TIME_S_MAX,
};
use crate::records::command::{Submit, SubmitJob};
use crate::records::near::Run;
use crate::records::origin::{Origin, Trace, UniqueKey};
use crate::records::plan::{
    AFTER_MAX, InputSizes, PAUSE_AFTER, Pause, Plan, RULES_MAX, Rule, SCOUTS_MAX, TaskPolicy, Then,
};
use crate::records::task::RetryPolicy;
use crate::{ClassKey, Fault};
use moso_proto::pool::{NEAR_GROUPS_MAX, NEAR_RANGES_MAX, NEAR_STORAGES_MAX};
use moso_proto::{Code, Requirement, v1};
use std::collections::BTreeSet;
use std::sync::Arc;

/// Maximum size of the storages' names in one command, which must fit an entry of the log beside the bodies.
const NEAR_BYTES_MAX: usize = 2 << 20;

/// The wait before the second attempt of jobs that name none. Without one, a passing fault would use up all attempts.
const BACKOFF_DEFAULT_MS: u32 = 1_000;

/// The label of jobs that name none.
pub const LABEL_DEFAULT: &str = "managed";

pub(crate) fn invalid(message: impl Into<String>) -> Fault {
    Fault::new(Code::Invalid, message)
}

pub(super) fn too_large(message: String) -> Fault {
    Fault::new(Code::TooLarge, message)
}

/// Refuses texts that are too long or contain control characters.
pub fn name<'a>(field: &str, value: &'a str) -> Result<&'a str, Fault> {
    if value.len() > NAME_BYTES_MAX {
        return Err(too_large(format!(
            "{field} is {} bytes long, but at most {NAME_BYTES_MAX} are allowed",
            value.len()
        )));
    }
    if value.chars().any(char::is_control) {
        return Err(invalid(format!("{field} contains a control character")));
    }
    Ok(value)
}

pub fn priority(value: i32) -> Result<i32, Fault> {
    if (-PRIORITY_MAX..=PRIORITY_MAX).contains(&value) {
        Ok(value)
    } else {
        Err(invalid(format!("priority {value} is outside the range -{PRIORITY_MAX} to {PRIORITY_MAX}")))
    }
}

pub fn needs(base: &ClassKey, needs: &v1::Needs) -> Result<ClassKey, Fault> {
    if needs.cores > CORES_MAX {
        return Err(invalid(format!("the number of cores ({}) exceeds the maximum of {CORES_MAX}", needs.cores)));
    }
    if needs.wall_time_s > WALL_TIME_S_MAX {
        return Err(invalid(format!("wall_time_s {} exceeds the maximum of {WALL_TIME_S_MAX} s", needs.wall_time_s)));
    }
    if needs.expected_s > WALL_TIME_S_MAX {
        return Err(invalid(format!("expected_s {} exceeds the maximum of {WALL_TIME_S_MAX} s", needs.expected_s)));
    }
    if needs.tags.len() > TAGS_MAX {
        return Err(too_large(format!("{} tags were specified, but at most {TAGS_MAX} are allowed", needs.tags.len())));
    }
    let mut tags: Vec<Arc<str>> =
        needs.tags.iter().map(|t| name("a tag", t).map(Arc::from)).collect::<Result<_, _>>()?;
    for tag in &tags {
        Requirement::parse(tag).map_err(|error| invalid(error.to_string()))?;
    }
    tags.sort_unstable();
    tags.dedup();
    Ok(ClassKey {
        cores: needs.cores.max(1),
        memory_mib: needs.memory_mib,
        disk_mib: needs.disk_mib,
        wall_time_s: needs.wall_time_s,
        expected_s: needs.expected_s,
        resource_type: shared(name("resource_type", &needs.resource_type)?),
        tags,
        ..base.clone()
    })
}

/// Checks the preferences of `jobs` new jobs.
pub fn near(near: Vec<v1::Near>, jobs: u32) -> Result<Vec<Run>, Fault> {
    let check = |what: &str, count: usize, max: usize| match count <= max {
        true => Ok(()),
        false => Err(too_large(format!("`near` has too many {what}: {count} (the maximum is {max})"))),
    };
    check("ranges", near.len(), NEAR_RANGES_MAX)?;
    let mut runs = Vec::with_capacity(near.len());
    for v1::Near { jobs, mut storages } in near {
        storages.sort_unstable();
        storages.dedup();
        check("storage names for one job", storages.len(), NEAR_STORAGES_MAX)?;
        if let Some(odd) = storages.iter().find(|storage| storage.is_empty() || storage.contains(',')) {
            return Err(invalid(format!("{odd:?} in `near` is not a valid storage name")));
        }
        let storages = storages.iter().map(|storage| name("a storage", storage)).collect::<Result<Vec<_>, _>>()?;
        runs.push((jobs, storages.join(",").into_boxed_str()));
    }
    let sets: BTreeSet<&str> = runs.iter().map(|(_, storages)| &**storages).filter(|set| !set.is_empty()).collect();
    check("distinct storage sets", sets.len(), NEAR_GROUPS_MAX)?;
    check("bytes of storage names", runs.iter().map(|(_, storages)| storages.len()).sum(), NEAR_BYTES_MAX)?;
    check("jobs", runs.iter().map(|(jobs, _)| *jobs as usize).sum(), jobs as usize)?;
    Ok(runs)
}

fn retry(policy: &v1::RetryPolicy) -> Result<RetryPolicy, Fault> {
    let base = RetryPolicy::default();
    if policy.max_attempts > ATTEMPTS_MAX {
        return Err(invalid(format!("max_attempts {} exceeds the maximum of {ATTEMPTS_MAX}", policy.max_attempts)));
    }
    let factor = if policy.backoff_factor == 0.0 { 2.0 } else { policy.backoff_factor };
    if !(1.0..=1_000.0).contains(&factor) {
        return Err(invalid(format!("backoff_factor {factor} is outside the range 1 to 1000")));
    }
    Ok(RetryPolicy {
        max_attempts: if policy.max_attempts == 0 { base.max_attempts } else { policy.max_attempts },
        backoff_initial_ms: policy.backoff_initial_ms.unwrap_or(BACKOFF_DEFAULT_MS),
        backoff_factor_milli: (factor * 1_000.0) as u32,
        backoff_ceiling_ms: if policy.backoff_ceiling_ms == 0 {
            base.backoff_ceiling_ms
        } else {
            policy.backoff_ceiling_ms
        },
    })
}

/// A submission's id, as its shard remembers it.
pub fn submission_id(bytes: &[u8]) -> Result<[u8; 16], Fault> {
    sent_id(bytes).map(moso_proto::id::within_shard)
}

pub fn sent_id(bytes: &[u8]) -> Result<[u8; 16], Fault> {
    bytes.try_into().map_err(|_| invalid(format!("submission_id must be 16 bytes long, not {}", bytes.len())))
}

/// Makes the command for a submission. `queue` and `share` are numbers.
pub fn submit(request: v1::SubmitRequest, queue: u32, share: u32, body_bytes_max: usize) -> Result<Submit, Fault> {
    let submission = submission_id(&request.submission_id)?;
    let spec = request.task.ok_or_else(no_task)?;
    counts(&request.jobs, request.array)?;
    Ok(Submit { submission, array: request.array, ..task(spec, request.jobs, queue, share, body_bytes_max)? })
}

pub fn no_task() -> Fault {
    invalid("the submission does not specify a task")
}

/// Converts a task or step. The caller sets the submission ID, the size of an array, and the plan.
pub(super) fn task(
    spec: v1::TaskSpec,
    listed: Vec<v1::JobSpec>,
    queue: u32,
    share: u32,
    body_bytes_max: usize,
) -> Result<Submit, Fault> {
    if !spec.files.is_empty() {
        return Err(invalid("the files of a task with steps or of a schedule belong in `Steps.files`"));
    }
    let label = if spec.label.is_empty() { LABEL_DEFAULT } else { name("label", &spec.label)? };
    let base = ClassKey {
        queue,
        share,
        owner: name("owner", &spec.owner)?.into(),
        group: shared(name("group", &spec.group)?),
        label: label.into(),
        cores: 1,
        ..ClassKey::default()
    };
    let origin = origin(&spec)?;
    let class = spec.needs.map_or_else(|| Ok(base.clone()), |own| needs(&base, &own))?;
    let body = |at: &str, bytes: usize| {
        if bytes > body_bytes_max {
            return Err(too_large(format!(
                "{at} is {bytes} bytes, but at most {body_bytes_max} are allowed (setting body_bytes_max): store the \
                 data elsewhere and enqueue a reference to it"
            )));
        }
        Ok(bytes)
    };
    let mut total = body("the body", spec.body.len())?;
    let mut edges = 0;
    let mut jobs = Vec::with_capacity(listed.len());
    for (at, job) in listed.into_iter().enumerate() {
        if job.body.len() > body_bytes_max {
            body(&format!("the body of job {at}"), job.body.len())?;
        }
        total += job.body.len();
        edges += job.depends_on.len();
        if job.depends_on.len() > PARENTS_MAX || edges > SUBMISSION_EDGES_MAX {
            return Err(too_large(format!("a submission cannot have more than {SUBMISSION_EDGES_MAX} dependencies")));
        }
        let own = job.needs.map(|own| needs(&base, &own).map(Box::new)).transpose()?;
        let job_priority = job.priority.map(priority).transpose()?;
        jobs.push(SubmitJob { body: job.body, priority: job_priority, class: own, depends_on: job.depends_on });
    }
    if total > SUBMISSION_BYTES_MAX {
        return Err(too_large(format!(
            "the job bodies total {total} bytes, but the limit per submission is {SUBMISSION_BYTES_MAX}: split it \
             into several submissions"
        )));
    }
    Ok(Submit {
        submission: [0; 16],
        content: 0,
        name: shared(name("name", &spec.name)?),
        class,
        priority: priority(spec.priority)?,
        retry: retry(&spec.retry.unwrap_or_default())?,
        not_before_ms: spec.not_before_ms,
        expires_at_ms: spec.expires_at_ms,
        run_dependents: spec.failure_policy == v1::FailurePolicy::RunDependents as i32,
        allows_overlap: spec.allow_overlap,
        max_running: spec.max_running,
        max_failed: spec.max_failed,
        body_type: shared(name("body_type", &spec.body_type)?),
        body: spec.body,
        array: 0,
        jobs,
        plan: None,
        origin,
    })
}

fn origin(spec: &v1::TaskSpec) -> Result<Option<Box<Origin>>, Fault> {
    let key = name("unique_key", &spec.unique_key)?;
    let unique_key = (!key.is_empty()).then(|| UniqueKey {
        key: key.into(),
        owner: spec.owner.as_str().into(),
        queue: spec.queue.as_str().into(),
        body_type: spec.body_type.as_str().into(),
    });
    let Some(context) = &spec.trace_context else { return Ok(Origin::new(unique_key, None)) };
    context.check().map_err(|(code, message)| Fault::new(code, message))?;
    let trace = Trace { parent: context.traceparent.as_str().into(), state: context.tracestate.as_str().into() };
    Ok(Origin::new(unique_key, Some(trace)))
}

/// Checks and converts a plan. `None`: the plan has no conditions.
pub fn plan(plan: v1::Plan) -> Result<Option<Box<Plan>>, Fault> {
    let v1::Plan { mut after, after_any, scouts, rules, goal_permille: goal, pause_permille, pause_after, .. } = plan;
    let (inputs, default_memory) = (plan.inputs.map(input_sizes).transpose()?, plan.default_memory);
    after.sort_unstable();
    after.dedup();
    for (field, count, max) in [
        ("after: tasks", after.len(), AFTER_MAX),
        ("scouts: jobs", scouts as usize, SCOUTS_MAX as usize),
        ("rules: rules", rules.len(), RULES_MAX),
    ] {
        if count > max {
            return Err(too_large(format!("too many {field}: {count}; the maximum is {max}")));
        }
    }
    for (field, part) in [("goal_permille", goal), ("pause_permille", pause_permille)] {
        if part > 1_000 {
            return Err(invalid(format!("{field} {part} exceeds the maximum of 1000, which means 100% of the jobs")));
        }
    }
    let rules: Vec<Rule> = rules.into_iter().map(rule).collect::<Result<_, _>>()?;
    let after_jobs = if pause_after == 0 { PAUSE_AFTER } else { pause_after };
    let pause = match pause_permille {
        0 => Pause::default(),
        permille => Pause { permille, after: after_jobs },
    };
    let scout_quorum = match u8::try_from(plan.scout_quorum) {
        Ok(quorum) if plan.scout_quorum <= scouts => std::num::NonZeroU8::new(quorum),
        _ => return Err(invalid(format!("scout_quorum {} exceeds the number of scouts, {scouts}", plan.scout_quorum))),
    };
    let plan = Plan::from(TaskPolicy {
        after,
        after_any,
        scouts,
        scout_quorum,
        rules,
        goal,
        pause,
        inputs,
        default_memory,
        ..TaskPolicy::default()
    });
    let idle = Plan::from(TaskPolicy { after_any, ..TaskPolicy::default() });
    Ok((plan != idle).then(|| Box::new(plan)))
}

pub fn input_sizes(sizes: v1::InputSizes) -> Result<InputSizes, Fault> {
    let (jobs, count, max) = (sizes.jobs.len(), sizes.mib.len(), v1::InputSizes::JOBS_MAX);
    if jobs != count || jobs > max {
        return Err(invalid(format!(
            "`inputs` has {jobs} jobs and {count} sizes: specify one size per job, for at most {max} jobs"
        )));
    }
    Ok(InputSizes { usual_mib: sizes.usual_mib, larger: sizes.jobs.into_iter().zip(sizes.mib).collect() })
}

fn rule(rule: v1::RetryRule) -> Result<Rule, Fault> {
    use v1::retry_rule::Then as Asked;
    let then = match rule.then {
        Some(Asked::Stop(true)) => Then::Stop,
        Some(Asked::Free(true)) => Then::Free,
        Some(Asked::Elsewhere(true)) => Then::Elsewhere,
        Some(Asked::Memory(memory)) if memory.percent > 100 && memory.percent <= 10_000 => {
            Then::Memory { percent: memory.percent, most_mib: memory.most_mib }
        }
        Some(Asked::Memory(memory)) => {
            return Err(invalid(format!(
                "memory in a retry rule must be between 101 % and 10000 %, not {} %",
                memory.percent
            )));
        }
        _ => return Err(invalid("a retry rule must specify an action: `stop`, `free`, `elsewhere` or `memory`")),
    };
    Ok(Rule { code: rule.code, text: name("text of a retry rule", &rule.text)?.into(), then })
}

pub(super) fn counts(jobs: &[v1::JobSpec], array: u32) -> Result<(), Fault> {
    match (jobs.len(), array) {
        (0, 0) => Err(invalid("a submission needs at least one job")),
        (1.., 1..) => Err(invalid("a submission must have either jobs or an array, not both")),
        (n, 0) if n > SUBMISSION_JOBS_MAX => Err(too_large(format!(
            "a submission of {n} jobs is above the limit of {SUBMISSION_JOBS_MAX}: split it into several \
             submissions, or use an array"
        ))),
        (0, n) if n > ARRAY_JOBS_MAX => {
            Err(too_large(format!("an array of {n} jobs is above the limit of {ARRAY_JOBS_MAX}")))
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retries_wait_unless_the_submission_says_otherwise() {
        let wait = |policy| super::retry(&policy).unwrap().backoff_initial_ms;
        assert_eq!([v1::RetryPolicy::default(), v1::RetryPolicy::without_delay(0)].map(wait), [1_000, 0]);
    }

    fn request() -> v1::SubmitRequest {
        v1::SubmitRequest {
            submission_id: vec![1; 16].into(),
            task: Some(v1::TaskSpec { queue: "Q".into(), ..Default::default() }),
            jobs: vec![v1::JobSpec::default()],
            ..Default::default()
        }
    }

    #[track_caller]
    fn refused(change: impl FnOnce(&mut v1::SubmitRequest), code: Code, word: &str) {
        let mut request = request();
        change(&mut request);
        let fault = submit(request, 1, 1, 1024).unwrap_err();
        assert_eq!(fault.code, code, "{}", fault.message);
        assert!(fault.message.contains(word), "{}", fault.message);
    }

    #[test]
    fn bad_fields_are_named() {
        assert!(submit(request(), 1, 1, 1024).is_ok());
        refused(|r| r.submission_id = vec![1; 15].into(), Code::Invalid, "submission_id");
        refused(|r| r.task = None, Code::Invalid, "task");
        refused(|r| r.jobs.clear(), Code::Invalid, "at least one");
        refused(|r| r.array = 3, Code::Invalid, "not both");
        refused(|r| r.jobs[0].body = vec![0; 1025].into(), Code::TooLarge, "1024");
        refused(|r| r.jobs[0].priority = Some(10_001), Code::Invalid, "priority");
        refused(|r| r.task.as_mut().unwrap().priority = -10_001, Code::Invalid, "priority");
        refused(|r| r.task.as_mut().unwrap().owner = "x".repeat(257), Code::TooLarge, "owner");
        refused(|r| r.task.as_mut().unwrap().name = "a\nb".into(), Code::Invalid, "control");
        let needs = |f: fn(&mut v1::Needs)| {
            move |r: &mut v1::SubmitRequest| f(r.task.as_mut().unwrap().needs.get_or_insert_default())
        };
        refused(needs(|n| n.cores = 100_001), Code::Invalid, "cores");
        refused(needs(|n| n.wall_time_s = u32::MAX), Code::Invalid, "wall_time_s");
        refused(needs(|n| n.tags = vec!["t".into(); 33]), Code::TooLarge, "tags");
        refused(needs(|n| n.tags = vec!["count:gpu=two".into()]), Code::Invalid, "count:gpu=two");
        let retry = |policy| move |r: &mut v1::SubmitRequest| r.task.as_mut().unwrap().retry = Some(policy);
        refused(retry(v1::RetryPolicy { max_attempts: 1_001, ..Default::default() }), Code::Invalid, "max_attempts");
        for backoff_factor in [0.5, -1.0, f64::NAN, f64::INFINITY] {
            refused(retry(v1::RetryPolicy { backoff_factor, ..Default::default() }), Code::Invalid, "backoff_factor");
        }
    }

    #[test]
    fn large_submissions_are_refused() {
        let array = |r: &mut v1::SubmitRequest| (r.jobs, r.array) = (Vec::new(), 10_000_001);
        refused(array, Code::TooLarge, "10000000");
        refused(|r| r.jobs = vec![v1::JobSpec::default(); 10_001], Code::TooLarge, "10000");
        let job = v1::JobSpec { body: vec![0; 1_000].into(), ..Default::default() };
        refused(|r| r.jobs = vec![job; 5_000], Code::TooLarge, "4194304");
        let job = v1::JobSpec { body: vec![0; 1_025].into(), ..Default::default() };
        refused(|r| r.jobs = vec![job], Code::TooLarge, "body_bytes_max");
    }
}
