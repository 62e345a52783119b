//! The old calls, `/server/panda/…`, which the wrapper and pilots up to 3.11 use. They reply with key-value pairs.

use crate::calls::creds;
use crate::calls::debug;
use crate::calls::pilot::Wanted;
use crate::calls::unsupported::EVENT_SERVICE;
use crate::calls::v1::Role;
use crate::calls::worker;
use crate::http::number::job_id;
use crate::http::reply::{Pairs, Refusal, forbidden, refuse, status, status_of, text};
use crate::job::report;
use crate::limits::BULK_MAX;
use crate::service::{Call, PandaService};
use axum::http::{Method, StatusCode, header};
use axum::response::Response;
use moso_proto::JobId;
use moso_queue::Fault;
use serde_json::Value;

pub async fn handle(service: &PandaService, name: &str, mut call: Call) -> Response {
    let accept = call.headers.get(header::ACCEPT).and_then(|accept| accept.to_str().ok()).unwrap_or_default();
    let json = accept.contains("application/json");
    if name == "isAlive" {
        return text(StatusCode::OK, "alive=yes");
    }
    call.args = report::renamed(std::mem::take(&mut call.args));
    let posted = call.verb == Method::POST;
    let pairs = match name {
        "getJob" | "updateJob" | "updateWorkerPilotStatus" if !posted => refused("expecting POST"),
        "updateJob" | "updateWorkerPilotStatus" if Role::Pilot.check(&call.caller).is_err() => {
            Pairs::error(status::NO_PERMISSION, "production or pilot role required")
        }
        "getJob" => get_job(service, &call, json).await,
        "updateJob" => match update_job(service, &call).await {
            Ok(pairs) => pairs,
            // A pilot repeats its update after a 503, but treats the update as delivered after any reply with a status
            // code.
            Err(fault) => return refuse(&fault),
        },
        "getStatus" => get_status(service, &call).await,
        "updateWorkerPilotStatus" => worker::status_old(&call),
        // Pilots read this as JSON whatever their `Accept` header says.
        "getResourceTypes" => return resource_types().respond(true),
        "setDebugMode" => from(debug::set_mode_old(service, &call).await),
        "get_user_secrets" => from(creds::get_user_secrets(service, &call).await.map(|done| done.data)),
        "getProxy" | "get_access_token" | "getKeyPair" | "getTokenKey" => creds::get_old(&call, name),
        "getEventRanges" | "updateEventRange" | "updateEventRanges" => refused(EVENT_SERVICE),
        _ => return forbidden(name),
    };
    pairs.respond(json)
}

fn refused(message: &str) -> Pairs {
    Pairs::error(status::FAILED, message)
}

fn faulty(fault: &Fault) -> Pairs {
    Pairs::error(status_of(fault), &fault.message)
}

fn from(reply: Result<Value, Refusal>) -> Pairs {
    match reply {
        Ok(data) => Pairs::status(status::OK).with("data", data),
        Err(refusal) => refused(&refusal.message),
    }
}

async fn get_job(service: &PandaService, call: &Call, json: bool) -> Pairs {
    if call.args.loose_text("site_name").is_empty() {
        return refused("Argument error: missing a required argument: 'siteName'");
    }
    match service.acquire(call, Wanted::read(&call.args)).await {
        Ok(jobs) => jobs.into_iter().next().unwrap_or_else(|| {
            if json { Pairs::error(status::NO_JOBS, "no jobs in PanDA") } else { Pairs::status(status::NO_JOBS) }
        }),
        Err(fault) => faulty(&fault),
    }
}

/// `Err`: the same update may succeed later.
async fn update_job(service: &PandaService, call: &Call) -> Result<Pairs, Fault> {
    let args = &call.args;
    for (name, old) in [("job_id", "jobId"), ("job_status", "state")] {
        if args.loose_text(name).is_empty() {
            return Ok(refused(&format!("Argument error: missing a required argument: '{old}'")));
        }
    }
    if args.loose("job_id").is_none() {
        return Ok(refused("Type error: 'jobId' must be of type int"));
    }
    match service.update(&call.caller, args).await {
        Ok(command) => Ok(Pairs::status(status::OK).with("command", command)),
        Err(fault) if fault.code.is_retryable() => Err(fault),
        Err(fault) => Ok(faulty(&fault)),
    }
}

async fn get_status(service: &PandaService, call: &Call) -> Pairs {
    let ids = call.args.loose_text("ids");
    let (mut states, mut attempts) = (Vec::new(), Vec::new());
    let count = ids.split(',').count();
    if count > BULK_MAX {
        return refused(&format!(
            "'ids' has {count} items, and the limit is {BULK_MAX}: split the request into several calls"
        ));
    }
    for id in ids.split(',') {
        let job = match id.trim().parse() {
            Ok(id) => match service.look(JobId(job_id(id))).await {
                Ok(job) => job,
                Err(fault) => return faulty(&fault),
            },
            Err(_) => None,
        };
        let (state, attempt) = job.map_or(("notfound".to_owned(), 0), |job| (job.state, job.attempt));
        states.push(state);
        attempts.push(attempt.to_string());
    }
    Pairs::status(status::OK).with("status", states.join(",")).with("attemptNr", attempts.join(","))
}

fn resource_types() -> Pairs {
    Pairs::status(status::OK).with("Returns", 0).with("ResourceTypes", worker::resource_types())
}
