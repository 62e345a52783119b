//! Converts attempts to the API's messages.

use super::ended_job;
use moso_proto::worker::machine_of;
use moso_proto::{ShardId, pilot, v1};
use moso_queue::base::codec::cut;
use moso_queue::base::limits::LOG_URL_BYTES_MAX;
use moso_queue::meta::MetaView;
use moso_queue::records::job::Attempt;
use serde::Deserialize;

/// The job as an attempt has left it. `attempts` has that one.
pub fn job_after(shard: ShardId, attempt: &Attempt, meta: &MetaView) -> v1::JobView {
    let mut view = v1::JobView { heartbeat_ms: attempt.heartbeat_ms, ..ended_job(shard, &attempt.end, meta) };
    view.log_url = attempt.log_url.to_string();
    let (counted, late) = (attempt.is_counted, attempt.late_after_cpu_ms.is_some());
    view.attempts = vec![v1::Attempt { counted, late, ..last(&view, meta) }];
    view.details.clear();
    view
}

/// The attempt that the job's own fields describe.
pub fn last(job: &v1::JobView, meta: &MetaView) -> v1::Attempt {
    v1::Attempt {
        number: job.attempt,
        state: job.state.clone(),
        reason: job.reason.clone(),
        cause: job.cause,
        queue: job.queue.clone(),
        worker: job.worker.clone(),
        machine: machine_of(&job.worker).to_owned(),
        leased_ms: job.leased_ms,
        started_ms: job.started_ms,
        ended_ms: job.ended_ms,
        heartbeat_ms: job.heartbeat_ms,
        exit_code: job.exit_code,
        errors: job.errors.clone(),
        cpu_ms: job.cpu_ms,
        memory_peak_kib: job.memory_peak_kib,
        log_url: log_url(job, meta),
        output: job.output.clone(),
        counted: true,
        late: false,
    }
}

/// What a pilot has said, or else where `moso worker` keeps the logs of the job's queue.
fn log_url(job: &v1::JobView, meta: &MetaView) -> String {
    #[derive(Deserialize)]
    struct Details {
        pilot_id: String,
    }
    let details = (!job.details.is_empty()).then(|| serde_json::from_slice::<Details>(&job.details).ok()).flatten();
    let reported = details.as_ref().map_or("", |details| pilot::log_url(&details.pilot_id));
    if let Some(url) = [reported, &job.log_url].into_iter().find(|url| !url.is_empty()) {
        return cut(url, LOG_URL_BYTES_MAX).to_owned();
    }
    let store = meta.queue(&job.queue).and_then(|entry| entry.queue.config().log_store()).filter(|_| details.is_none());
    let file =
        |store: &str| format!("{}/{}/{}.{}.log", store.trim_end_matches('/'), job.task_id, job.job_id, job.attempt);
    store.map(file).unwrap_or_default()
}
