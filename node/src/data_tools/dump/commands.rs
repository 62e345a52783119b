//! Prints the commands in the log.

use super::hex;
use bytes::Bytes;
use moso_queue::meta::MetaCommand;
use moso_queue::records::command::{Command, JobResult, Submit, Target, read_entry};
use moso_queue::records::home::HomeCommand;
use moso_queue::records::schedule::{Change, Verdict};
use serde_json::{Value, json};

/// Decodes time and commands of an entry.
pub fn decode(shard: u16, entry: Bytes) -> Result<(u64, Vec<Value>), String> {
    if shard == 0 {
        let (time, command) = entry.split_first_chunk::<8>().ok_or("the meta group log entry is too short")?;
        let command = MetaCommand::decode(command).map_err(|error| error.to_string())?;
        return Ok((u64::from_le_bytes(*time), vec![meta(&command)]));
    }
    let (time, commands) = read_entry(entry).map_err(|error| error.to_string())?;
    let decoded = commands.into_iter().map(|bytes| Command::decode(bytes).map(|command| shown(&command)));
    Ok((time, decoded.collect::<Result<_, _>>().map_err(|error| error.to_string())?))
}

fn shown(command: &Command) -> Value {
    match command {
        Command::Submit(submit) => submission(submit),
        Command::Lease { session, worker, ttl_ms, request, queue, jobs } => json!({
            "lease": jobs, "session": session, "worker": worker, "ttl_ms": ttl_ms, "request": request, "queue": queue,
        }),
        Command::Results { session, results } => {
            json!({ "results": results.iter().map(result).collect::<Vec<_>>(), "session": session })
        }
        Command::Unheld { session, jobs } => json!({ "unheld": jobs, "session": session }),
        Command::Expire { jobs } => json!({ "expire": jobs }),
        Command::Progress(all) => json!({ "progress": all }),
        Command::Phase { jobs } => json!({ "phase": jobs }),
        Command::Wake { jobs } => json!({ "wake": jobs }),
        Command::TimeOut { jobs, fail, code } => {
            let jobs: Vec<_> = jobs.iter().map(|(job, state, since)| (job, state.name(), since)).collect();
            json!({ "time_out": jobs, "fail": fail, "code": code })
        }
        Command::Act { action, targets, actor } => {
            let target = |target: &Target| match target {
                Target::Job(job) => json!({ "job": job }),
                Target::Rest(task) => json!({ "rest_of": task }),
                Target::Whole(task) => json!({ "task": task }),
                Target::Range(start, end) => json!({ "jobs_from": start, "below": end }),
            };
            let targets: Vec<_> = targets.iter().map(target).collect();
            json!({ "act": format!("{action:?}"), "targets": targets, "actor": actor })
        }
        Command::Prune { below_ms } => json!({ "prune": below_ms }),
        Command::Retry(retry) => {
            let jobs: Vec<_> = retry.jobs.iter().map(|(job, _)| job.job.seq).collect();
            json!({ "again": jobs, "task": retry.task, "actor": retry.actor })
        }
        Command::RetryAll { not_before_ms, tasks } => {
            let jobs: Vec<_> = tasks.iter().flat_map(|retry| &retry.jobs).map(|(job, _)| job.job.seq).collect();
            json!({ "again": jobs, "tasks": tasks.len(), "not_before_ms": not_before_ms })
        }
        Command::Retention(change) => json!({ "retention": format!("{change:?}") }),
        Command::SubmitUnlessWaiting(submit) => json!({ "unless_waiting": submission(submit) }),
        Command::SubmitAtHome(routed) => {
            json!({ "at_home": submission(&routed.submit), "unless_waiting": routed.route.unless_waiting })
        }
        Command::SubmitAll(all) => {
            json!({ "submissions": all.iter().map(|one| submission(&one.submit)).collect::<Vec<_>>() })
        }
        Command::Home(command) => json!({ "home": home_change(command) }),
        Command::Extend(extend) => json!({ "extend": extend.task, "jobs": extend.jobs, "from": extend.from }),
        Command::Plan { task, step } => json!({ "plan_of": task, "step": format!("{step:?}") }),
        Command::Level(level) => json!({ "level": level }),
        Command::SubmitWorkflow(submit) => {
            let steps = [&submit.build, &submit.merge, &submit.watch, &submit.close];
            let [build, merge, watch, close] = steps.map(|step| step.as_ref().map(submission));
            let (work, key) = (submission(&submit.work), &submit.options.key);
            json!({ "work": work, "build": build, "merge": merge, "watch": watch, "close": close, "key": key })
        }
        Command::Schedule(command) => json!({ "schedule": command.key, "change": schedule_change(&command.change) }),
        Command::Update(update) => json!({ "update": update }),
        Command::Blobs(change) => {
            let chunk =
                change.chunk.as_ref().map(|(_, number, bytes)| json!({ "number": number, "bytes": bytes.len() }));
            json!({ "blob": change.add, "remove": change.remove, "chunk": chunk })
        }
    }
}

/// Leaves out unique keys, which are as private as bodies.
fn home_change(command: &HomeCommand) -> String {
    match command {
        HomeCommand::Import { epoch, claims } => format!("Import {} claims in epoch {epoch}", claims.len()),
        HomeCommand::Claim { shard, round, keys, .. } => {
            format!("Claim {} keys for shard {shard} in round {round}", keys.len())
        }
        HomeCommand::Release { shard, points, .. } => format!("Release {} claims of shard {shard}", points.len()),
        HomeCommand::Ask { round, .. } => format!("Ask in round {round}"),
        other => format!("{other:?}"),
    }
}

fn schedule_change(change: &Change) -> Value {
    match change {
        Change::Put(new) => json!({ "cron": new.cron, "time_zone": new.time_zone, "task_bytes": new.template.len() }),
        Change::Advance(advance, Verdict::Submit(task)) => json!({ "fire": advance, "task_bytes": task.len() }),
        other => json!(other),
    }
}

fn submission(submit: &Submit) -> Value {
    let bodies: usize = submit.body.len() + submit.jobs.iter().map(|job| job.body.len()).sum::<usize>();
    let dependencies: usize = submit.jobs.iter().map(|job| job.depends_on.len()).sum();
    json!({
        "submit": hex(&submit.submission),
        "name": submit.name,
        "owner": &*submit.class.owner,
        "queue": submit.class.queue,
        "share": submit.class.share,
        "priority": submit.priority,
        "jobs": submit.jobs.len(),
        "array": submit.array,
        "body_bytes": bodies,
        "dependencies": dependencies,
        "origin": submit.origin,
    })
}

fn result(result: &JobResult) -> Value {
    let report = result.report.as_ref();
    json!({
        "job": result.seq,
        "attempt": result.attempt,
        "outcome": format!("{:?}", result.outcome),
        "exit_code": report.map_or(0, |report| report.exit_code),
        "output_bytes": report.map_or(0, |report| report.output.len()),
    })
}

fn meta(command: &MetaCommand) -> Value {
    match command {
        MetaCommand::Put { kind, name, json, expected_version, author } => {
            json!({ "put": kind, "name": name, "object": json, "expected": expected_version, "author": author })
        }
        MetaCommand::Delete { kind, name, expected_version, author } => {
            json!({ "delete": kind, "name": name, "expected": expected_version, "author": author })
        }
        MetaCommand::Bootstrap { cluster, nodes, shards } => {
            let nodes: Vec<u32> = nodes.iter().map(|(node, _)| *node).collect();
            json!({ "bootstrap": cluster, "nodes": nodes, "shards": shards.replicas })
        }
        MetaCommand::Found { cluster, nodes, shards, level } => {
            let nodes: Vec<u32> = nodes.iter().map(|(node, _)| *node).collect();
            json!({ "found": cluster, "nodes": nodes, "shards": shards.replicas, "level": level })
        }
        MetaCommand::Level(level) => json!({ "level": level }),
        MetaCommand::Change { event, kind, name, json, expected_version } => {
            json!({ "change": kind, "name": name, "object": json, "expected": expected_version, "by": event })
        }
        MetaCommand::Audit { events } => json!({ "audit": events }),
        MetaCommand::AddShards { nodes, version } => json!({ "add_shards": nodes, "expected": version }),
        MetaCommand::UseShards { shards, version } => json!({ "use_shards": shards, "expected": version }),
    }
}
