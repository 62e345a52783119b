//! The calls of `/api/v1`: one row each.

use crate::calls::creds;
use crate::calls::debug;
use crate::calls::files;
use crate::calls::harvester;
use crate::calls::jobs;
use crate::calls::pilot;
use crate::calls::stats;
use crate::calls::tasks;
use crate::calls::tasks::retry;
use crate::calls::tasks::submit;
use crate::calls::unsupported::{self, EVENT_SERVICE, IDDS, WORKFLOWS};
use crate::calls::worker;
use crate::http::reply::{Done, Refusal, Reply, forbidden, respond};
use crate::service::{Call, PandaService};
use axum::body::Body;
use axum::extract::Request;
use axum::http::{HeaderValue, Method};
use axum::response::Response;
use futures::future::BoxFuture;
use moso_queue::leader::rights::{Principal, Queues};
use serde_json::{Map, Value, json};

/// The HTTP method of a call.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Verb {
    Get,
    Post,
    Any,
}

/// Who may make a call. Rights to a certain job, task or queue are checked by the call itself.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Role {
    Anyone,
    /// Takes jobs of some queue (PanDA: production or pilot role).
    Pilot,
    /// Takes jobs of all queues.
    Harvester,
    Operator,
}

enum Handler {
    Run(for<'a> fn(&'a PandaService, &'a Call) -> BoxFuture<'a, Reply>),
    /// Takes a file instead of arguments.
    Upload(for<'a> fn(&'a PandaService, &'a Call, Body) -> BoxFuture<'a, Reply>),
    NotServed,
    /// Belongs to a service that moso lacks, and is refused with an HTTP error and this reason.
    NoService(&'static str),
}

struct Row {
    module: &'static str,
    name: &'static str,
    verb: Verb,
    role: Role,
    handler: Handler,
    /// The call's arguments. `None`: any, because newer pilots and Harvesters send more than the call needs.
    takes: Option<&'static str>,
}

const fn row(module: &'static str, name: &'static str, verb: Verb, role: Role, handler: Handler) -> Row {
    Row { module, name, verb, role, handler, takes: None }
}

/// Arguments of PanDA's calls that would change nothing here, and why.
const IDLE: [(&str, &str); 5] = [
    ("timeout", "a call takes as long as it needs"),
    ("use_email_as_id", "the caller is known by token or certificate"),
    (
        "kill_options no_child_retry discard_events disable_staging_mode trigger_job_generation broadcast",
        "a command is for one task, no task waits for events or for tapes, and pilots hear of a kill with their next update",
    ),
    (
        "keep_gshare_priority keep_attempt_nr ignore_hard_exhausted",
        "a retry keeps the attempts, and share and priority if the caller has a right to them",
    ),
    ("full include_status", "rows are always complete"),
];

macro_rules! run {
    ($function:path) => {
        Handler::Run(|service, call| Box::pin($function(service, call)))
    };
}

macro_rules! upload {
    ($function:path) => {
        Handler::Upload(|service, call, body| Box::pin($function(service, call, body)))
    };
}

use Handler::{NoService, NotServed};
use Role::{Anyone, Harvester, Operator, Pilot};
use Verb::{Any, Get, Post};

static CALLS: &[Row] = &[
    row("pilot", "acquire_jobs", Post, Anyone, run!(pilot::acquire_jobs)),
    row("pilot", "get_job_status", Get, Anyone, run!(pilot::get_job_status)),
    row("pilot", "update_job", Post, Pilot, run!(pilot::update_job)),
    row("pilot", "update_jobs_bulk", Post, Pilot, run!(pilot::update_jobs_bulk)),
    row("pilot", "update_worker_node", Post, Pilot, run!(worker::update_node)),
    row("pilot", "update_worker_node_gpu", Post, Pilot, run!(worker::update_node)),
    row("pilot", "update_worker_status", Post, Pilot, run!(worker::update_status)),
    row("job", "generate_offline_execution_script", Get, Anyone, NotServed),
    row("job", "get_description", Any, Anyone, run!(jobs::get_description)).takes("job_ids"),
    row("job", "get_description_incl_archive", Any, Anyone, run!(jobs::get_description)).takes("job_ids"),
    row("job", "get_metadata_for_analysis_jobs", Get, Anyone, run!(tasks::job_lists::get_metadata)).takes("task_id"),
    row("job", "get_status", Get, Anyone, run!(jobs::get_status)).takes("job_ids"),
    row("job", "kill", Post, Anyone, run!(jobs::kill)).takes("job_ids code"),
    row("job", "reassign", Post, Anyone, run!(jobs::reassign)).takes("job_ids"),
    row("job", "set_command", Post, Anyone, run!(debug::set_command)).takes("job_id command"),
    row("job", "set_debug_mode", Post, Anyone, run!(debug::set_mode)).takes("job_id mode"),
    row("job", "submit", Post, Anyone, run!(jobs::submit)).takes("jobs"),
    row("task", "avalanche", Post, Anyone, run!(tasks::avalanche)).takes("task_id"),
    row("task", "change_attribute", Post, Anyone, run!(tasks::change::change_attribute))
        .takes("task_id attribute_name value"),
    row("task", "change_modification_time", Post, Anyone, NotServed),
    row("task", "change_priority", Post, Anyone, run!(tasks::change_priority)).takes("task_id priority"),
    row("task", "change_split_rule", Post, Anyone, NotServed),
    row("task", "disable_job_cloning", Post, Anyone, NotServed),
    row("task", "enable_job_cloning", Post, Anyone, NotServed),
    row("task", "enable_jumbo_jobs", Post, Anyone, NotServed),
    row("task", "finish", Post, Anyone, run!(tasks::finish)).takes("task_id soft"),
    row("task", "get_datasets_and_files", Get, Anyone, run!(crate::calls::tasks::file_states::get_datasets_and_files))
        .takes("task_id dataset_types dataset_only"),
    row("task", "get_detailed_info", Get, Anyone, run!(tasks::get_detailed_info)).takes("task_id"),
    row("task", "get_details", Get, Anyone, run!(tasks::get_details)).takes("task_id include_parameters"),
    row("task", "get_job_descriptions", Get, Anyone, run!(tasks::job_lists::get_job_descriptions))
        .takes("task_id unsuccessful_only"),
    row("task", "get_job_ids", Get, Anyone, run!(tasks::job_lists::get_job_ids)).takes("task_id"),
    row("task", "get_jumbo_job_datasets", Get, Anyone, NotServed),
    row("task", "get_parent_detailed_info", Get, Anyone, NotServed),
    row("task", "get_status", Get, Anyone, run!(tasks::get_status)).takes("task_id"),
    row("task", "get_task_parameters", Get, Anyone, run!(tasks::get_task_parameters)).takes("task_id"),
    row("task", "get_tasks_detailed_info_since", Get, Anyone, run!(tasks::task_lists::list_since))
        .takes("since filters n_tasks"),
    row("task", "get_tasks_modified_since", Get, Anyone, run!(tasks::task_lists::modified_since))
        .takes("since dn min_task_id prod_source_label n_tasks"),
    row("task", "increase_attempts", Post, Anyone, run!(tasks::increase_attempts)).takes("task_id increase"),
    row("task", "kill", Post, Anyone, run!(tasks::kill)).takes("task_id"),
    row("task", "kill_unfinished_jobs", Post, Anyone, run!(tasks::kill_unfinished_jobs)).takes("task_id code"),
    row("task", "pause", Post, Anyone, run!(tasks::pause)).takes("task_id"),
    row("task", "reactivate", Post, Anyone, run!(retry::retry)).takes("task_id"),
    row("task", "reassign", Post, Anyone, run!(tasks::reassign)).takes("task_id site cloud nucleus mode"),
    row("task", "reassign_global_share", Post, Anyone, run!(tasks::share::reassign))
        .takes("task_id_list share reassign_running_jobs"),
    row("task", "release", Post, Anyone, run!(tasks::release)).takes("task_id"),
    row("task", "reload_input", Post, Anyone, run!(crate::calls::tasks::growth::reload_input)).takes("task_id"),
    row("task", "resume", Post, Anyone, run!(tasks::resume)).takes("task_id"),
    row("task", "retry", Post, Anyone, run!(retry::retry)).takes("task_id new_parameters"),
    row("task", "submit", Post, Anyone, run!(submit::submit)).takes("task_parameters parent_tid"),
    row("harvester", "acknowledge_commands", Post, Harvester, run!(harvester::acknowledge_commands)),
    row("harvester", "acquire_commands", Post, Harvester, run!(harvester::acquire_commands)),
    row("harvester", "add_dialogs", Post, Anyone, run!(harvester::add_dialogs)),
    row("harvester", "add_sweep_command", Post, Operator, run!(harvester::add_sweep_command)),
    row("harvester", "add_target_slots", Post, Operator, NotServed),
    row("harvester", "get_current_worker_id", Get, Anyone, run!(harvester::get_current_worker_id)),
    row("harvester", "get_worker_statistics", Get, Anyone, run!(harvester::get_worker_statistics)),
    row("harvester", "heartbeat", Post, Anyone, run!(harvester::heartbeat)),
    row("harvester", "report_worker_statistics", Post, Anyone, run!(harvester::report_worker_statistics)),
    row("harvester", "update_service_metrics", Post, Anyone, run!(harvester::update_service_metrics)),
    row("harvester", "update_workers", Post, Anyone, run!(harvester::update_workers)),
    row("creds", "get_access_token", Get, Anyone, run!(creds::get_access_token)),
    row("creds", "get_key_pair", Get, Anyone, run!(creds::get_key_pair)),
    row("creds", "get_proxy", Get, Anyone, run!(creds::get_proxy)),
    row("creds", "get_token_key", Get, Anyone, run!(creds::get_token_key)),
    row("creds", "get_user_secrets", Get, Anyone, run!(creds::get_user_secrets)),
    row("creds", "set_user_secrets", Post, Anyone, run!(creds::set_user_secrets)),
    row("file_server", "delete_cache_file", Post, Anyone, run!(files::delete)).takes("file_name"),
    row("file_server", "delete_hpo_checkpoint", Post, Anyone, NotServed),
    row("file_server", "download_jedi_log", Get, Anyone, NotServed),
    row("file_server", "register_cache_file", Post, Operator, NotServed),
    row("file_server", "touch_cache_file", Post, Anyone, run!(files::touch)).takes("file_name"),
    row("file_server", "update_jedi_log", Post, Anyone, NotServed),
    row("file_server", "upload_cache_file", Post, Anyone, upload!(files::upload)),
    row("file_server", "upload_event_picking_request", Post, Anyone, NotServed),
    row("file_server", "upload_file_recovery_request", Post, Anyone, NotServed),
    row("file_server", "upload_hpo_checkpoint", Post, Anyone, NotServed),
    row("file_server", "upload_jedi_log", Post, Harvester, upload!(files::upload_log)),
    row("file_server", "upload_workflow_request", Post, Anyone, NoService(WORKFLOWS)),
    row("file_server", "validate_cache_file", Post, Anyone, run!(files::validate)).takes("file_size checksum"),
    row("metaconfig", "get_banned_users", Get, Anyone, run!(stats::banned_users)).takes(""),
    row("metaconfig", "get_resource_types", Get, Anyone, run!(stats::resource_types)).takes(""),
    row("metaconfig", "get_site_specs", Get, Anyone, run!(stats::site_specs)).takes(""),
    row("statistics", "active_job_detailed_stats_by_site", Get, Anyone, run!(stats::by_site_in_detail)).takes(""),
    row("statistics", "active_job_stats_by_site", Get, Anyone, run!(stats::by_site)).takes(""),
    row("statistics", "job_stats_by_cloud", Get, Anyone, run!(stats::by_cloud)).takes(""),
    row("statistics", "job_stats_by_site_and_resource_type", Get, Anyone, run!(stats::by_site_and_resource_type))
        .takes(""),
    row(
        "statistics",
        "job_stats_by_site_share_and_resource_type",
        Get,
        Anyone,
        run!(stats::by_site_share_and_resource_type),
    )
    .takes(""),
    row("statistics", "production_job_stats_by_cloud_and_processing_type", Get, Anyone, NotServed),
    row("system", "get_attributes", Get, Anyone, run!(attributes)),
    row("system", "get_user_attributes", Get, Anyone, run!(attributes)),
    row("system", "get_voms_attributes", Get, Anyone, run!(attributes)),
    row("system", "is_alive", Get, Anyone, run!(is_alive)),
    row("event", "acquire_event_ranges", Post, Pilot, run!(no_events)),
    row("event", "get_available_event_range_count", Get, Anyone, run!(no_events)),
    row("event", "get_event_range_statuses", Get, Anyone, NoService(EVENT_SERVICE)),
    row("event", "update_event_ranges", Post, Pilot, run!(no_events)),
    row("event", "update_single_event_range", Post, Anyone, run!(no_events)),
    row("async_process", "get_result", Get, Anyone, NotServed),
    row("async_process", "submit_grep_request", Post, Anyone, NotServed),
    row("async_process", "submit_sleep_echo_request", Post, Anyone, NotServed),
    row("data_carousel", "change_staging_destination", Post, Anyone, NotServed),
    row("data_carousel", "change_staging_source", Post, Anyone, NotServed),
    row("data_carousel", "force_to_staging", Post, Anyone, NotServed),
    row("data_carousel", "retire_unused", Post, Anyone, NotServed),
    row("idds", "execute_idds_workflow_command", Post, Anyone, NoService(IDDS)),
    row("idds", "relay_idds_command", Post, Anyone, NoService(IDDS)),
    row("workflow", "get_workflow_details", Get, Anyone, NoService(WORKFLOWS)),
    row("workflow", "submit_workflow", Post, Anyone, NoService(WORKFLOWS)),
    row("workflow", "submit_workflow_raw_request", Post, Anyone, NoService(WORKFLOWS)),
];

impl Role {
    /// Refuses callers without the role, in PanDA's words.
    pub fn check(self, caller: &Principal) -> Result<(), Refusal> {
        let (allowed, missing) = match self {
            Anyone => (true, ""),
            Pilot => (caller.worker != Queues::None, "production or pilot role required"),
            Harvester => (caller.worker == Queues::All, "production role required"),
            Operator => (false, "production role required"),
        };
        if allowed || caller.operator { Ok(()) } else { Err(Refusal::new(missing)) }
    }
}

impl Row {
    const fn takes(mut self, arguments: &'static str) -> Row {
        self.takes = Some(arguments);
        self
    }

    fn check(&self, call: &Call) -> Result<(), Refusal> {
        let wanted = match self.verb {
            Get if call.verb != Method::GET => "GET",
            Post if call.verb != Method::POST => "POST",
            _ => return self.role.check(&call.caller).and_then(|()| self.check_arguments(call)),
        };
        Err(Refusal::new(format!("expecting {wanted}, received {}", call.verb)))
    }

    fn check_arguments(&self, call: &Call) -> Result<(), Refusal> {
        let Some(known) = self.takes else { return Ok(()) };
        let lists = || IDLE.iter().map(|(names, _)| *names).chain([known]);
        let is_known = |name: &&String| lists().any(|names| names.split_whitespace().any(|known| known == **name));
        match call.args.map.keys().find(|name| call.args.get(name).is_some() && !is_known(name)) {
            Some(name) => Err(Refusal::new(format!("Argument error: got an unexpected keyword argument '{name}'"))),
            None => Ok(()),
        }
    }
}

/// Answers a request for `/api/v1/{module}/{name}`.
pub async fn handle(service: &PandaService, module: &str, name: &str, request: Request) -> Response {
    let row = CALLS.iter().find(|row| row.module == module && row.name == name);
    let (head, mut body) = request.into_parts();
    let mut call = match service.read_head(head) {
        Ok(call) => call,
        Err(response) => return response,
    };
    let is_upload = row.is_some_and(|row| matches!(row.handler, Handler::Upload(_)));
    if !is_upload && let Err(response) = service.read_body(&mut call, std::mem::take(&mut body)).await {
        return response;
    }
    let Some(row) = row else { return forbidden(name) };
    if let Err(refusal) = row.check(&call) {
        return respond(Err(refusal));
    }
    respond(match row.handler {
        Handler::Run(run) => run(service, &call).await,
        Handler::Upload(upload) => upload(service, &call, body).await,
        Handler::NoService(reason) => return unsupported::respond(reason),
        Handler::NotServed => Err(Refusal::new(format!("{module}/{name} is not supported by this server"))),
    })
}

/// These calls are refused with a message that makes a pilot shut down cleanly.
async fn no_events(_: &PandaService, _: &Call) -> Reply {
    Err(Refusal::new(EVENT_SERVICE))
}

async fn is_alive(_: &PandaService, _: &Call) -> Reply {
    Ok(Done::default())
}

/// The caller's name and the request's headers, without secrets.
async fn attributes(_: &PandaService, call: &Call) -> Reply {
    let secret = |name: &str| matches!(name, "authorization" | "cookie" | "proxy-authorization");
    let headers = call.headers.iter().filter(|(name, _)| !secret(name.as_str()));
    let text = |value: &HeaderValue| Value::from(String::from_utf8_lossy(value.as_bytes()).into_owned());
    let environment: Map<String, Value> = headers.map(|(name, value)| (name.to_string(), text(value))).collect();
    Ok(Done::with(json!({ "user": &*call.caller.user, "environment": environment })))
}

#[cfg(test)]
mod tests;
