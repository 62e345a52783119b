//! Files that pilots download: queue data, and the wrapper of user jobs.

use super::PandaService;
use super::reply::text;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use moso_proto::object::QueueState;
use moso_queue::meta::{MetaView, QueueEntry};
use serde_json::{Map, Value, json};

/// Runs a user's job: moso's own version of PanDA's `runGen`.
pub const RUN_GEN: &str = include_str!("run_gen.py");
const RUN_GEN_NAMES: [&str; 2] = ["runGen-00-00-02", "runGen-00-00-01"];
/// How long after its start a pilot may begin further jobs, min.
const TIME_FLOOR_MIN: u32 = 60;
/// Default size of a job's work directory, MB: the pilot's own default. It would take 0 for no space at all.
const WORK_DIR_MB: u32 = 14_336;

/// The queue data that pilots and Harvester read. The operator's `panda_queue` object overrides single fields.
pub fn queue_data(service: &PandaService, queue: &QueueEntry) -> Map<String, Value> {
    let now = queue.state_at(service.now_ms());
    let status = match now {
        QueueState::Online | QueueState::Standby => "online",
        QueueState::Test => "test",
        QueueState::Brokeroff => "brokeroff",
        QueueState::Offline | QueueState::Paused => "offline",
    };
    let name = &queue.name;
    // With a storage that Rucio knows, pilots read and write by Rucio.
    let (storage, tool) = match queue.queue.rse() {
        Some(rse) => (rse.to_owned(), "rucio"),
        None => (local_storage(name), "mv"),
    };
    let data = json!({
        "name": name, "nickname": name, "siteid": name, "site": name, "panda_site": name, "panda_resource": name,
        "atlas_site": name, "gocname": name, "resource_type": "GRID", "type": "unified", "state": "ACTIVE",
        "status": status, "vo_name": "", "cloud": "WORLD", "container_type": "", "catchall": "", "copytool": tool,
        "copytools": {tool: {"setup": ""}},
        "acopytools": {"pr": [tool], "pw": [tool], "pl": [tool], "default": [tool],
                       "read_lan": [tool], "write_lan": [tool]},
        "astorages": {"pr": [storage], "pw": [storage], "pl": [storage], "read_lan": [storage], "write_lan": [storage]},
        "corecount": 1, "maxrss": queue.queue.max_memory_mib, "minrss": 0, "maxtime": queue.queue.max_wall_time_s,
        "mintime": 0, "maxwdir": WORK_DIR_MB, "maxinputsize": 0, "timefloor": TIME_FLOOR_MIN, "appdir": "", "wntmpdir": "",
        "pilot_version": "current", "capability": "ucore", "workflow": "pull_ups", "harvester": "", "is_cvmfs": false,
        "direct_access_lan": false, "direct_access_wan": false, "allow_lan": true, "allow_wan": tool == "rucio", "use_newmover": "True",
    });
    let Value::Object(mut data) = data else { unreachable!("it was made as an object") };
    if let Some(own) = service.view().queue_data(name) {
        data.extend(own.clone());
    }
    data
}

/// The storage in the data of a queue for which the operator has named none.
fn local_storage(queue: &str) -> String {
    format!("{queue}_DATADISK")
}

/// `GET /cache/schedconfig/QUEUE.all.json`, also with other endings.
pub fn schedconfig(service: &PandaService, file: &str) -> Response {
    let queue = file.split_once(".all.").or_else(|| file.split_once(".pilot.")).or_else(|| file.rsplit_once('.'));
    let view = service.view();
    match queue.and_then(|(queue, _)| view.queue(queue)) {
        Some(queue) => {
            let body = Value::Object(queue_data(service, queue)).to_string();
            ([(header::CONTENT_TYPE, "application/json")], body).into_response()
        }
        None => text(StatusCode::NOT_FOUND, "ERROR : there is no such queue"),
    }
}

/// `GET /trf/user/NAME`.
pub fn wrapper(name: &str) -> Response {
    if RUN_GEN_NAMES.contains(&name) {
        return text(StatusCode::OK, RUN_GEN);
    }
    text(StatusCode::NOT_FOUND, "ERROR : there is no such transformation")
}

impl PandaService {
    /// The storage that a job names for files that have none of their own. At a queue of the type `unified`, pilot 3.7
    /// takes no default from the queue's data, and fails a job that names no storage.
    pub fn default_storage(&self, queue: &str) -> String {
        let endpoint = self.endpoint(queue);
        let is_overridden = self.view().queue_data(queue).is_some_and(|data| data.contains_key("astorages"));
        if endpoint.is_empty() && !is_overridden { local_storage(queue) } else { endpoint }
    }

    /// Default storage for outputs of a queue's jobs. Empty: the operator has named none.
    pub fn endpoint(&self, queue: &str) -> String {
        let view = self.view();
        let named = ["pw", "write_lan"].iter().find_map(|activity| storages(&view, queue, activity).next());
        let own = || view.queue(queue).and_then(|queue| queue.queue.rse());
        named.or_else(own).unwrap_or_default().to_owned()
    }
}

/// The storages that the operator's data of a queue name for an activity.
pub fn storages<'a>(view: &'a MetaView, queue: &str, activity: &str) -> impl Iterator<Item = &'a str> {
    let all = view.queue_data(queue).and_then(|data| data.get("astorages")?.get(activity)?.as_array());
    all.into_iter().flatten().filter_map(Value::as_str)
}
