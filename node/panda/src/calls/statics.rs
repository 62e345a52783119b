//! Files that pilots download: queue data, and the wrapper of user jobs.

use crate::http::reply::text;
use crate::job::wrapper::RUN_GEN;
use crate::service::PandaService;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use moso_queue::meta::QueueEntry;
use serde_json::{Map, Value};

const RUN_GEN_NAMES: [&str; 2] = ["runGen-00-00-02", "runGen-00-00-01"];

/// The queue data that pilots and Harvester read.
pub fn queue_data(service: &PandaService, queue: &QueueEntry) -> Map<String, Value> {
    let state = queue.state_at(service.now_ms());
    moso_proto::queue_data::of(&queue.name, &queue.queue, state, service.view().queue_data(&queue.name))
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
