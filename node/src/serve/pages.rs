//! The HTTP port: health checks, metrics and the cluster view.

use crate::coordination::info::ClusterInfo;
use crate::model::hints::ShardStatus;
use crate::net::tls::{Caller, Tls, validity};
use crate::serve::gate::Gate;
use crate::serve::gate::incoming::Counts;
use crate::serve::identity::Guard;
use crate::shared_state::NodeState;
use axum::Router;
use axum::extract::{ConnectInfo, Request, State};
use axum::http::{HeaderValue, StatusCode, header};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use bytes::Bytes;
use metrics_exporter_prometheus::PrometheusHandle;
use moso_base::limits::{PAGE_FRESH, QUEUE_LABELS_MAX};
use moso_proto::Code;
use moso_proto::exclusion;
use moso_queue::Fault;
use moso_queue::dispatch::usage::Usage;
use moso_queue::meta::stopping;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

#[derive(Clone)]
pub struct HttpState {
    pub info: Arc<ClusterInfo>,
    pub guard: Arc<Guard>,
    /// Failed TLS handshakes.
    pub counts: Arc<Counts>,
    pub metrics: PrometheusHandle,
    /// Refusals, and the memory for calls.
    pub gate: Arc<Gate>,
    /// Memory that the node may use apart from jobs, bytes.
    pub memory_limit_bytes: u64,
    pub fresh: Arc<Fresh>,
}

/// Recent pages, so that frequent requests cost little.
#[derive(Default)]
pub struct Fresh {
    metrics: Mutex<Option<(Instant, Bytes)>>,
    cluster: Mutex<Option<(Instant, Bytes)>>,
}

/// Returns the stored page if it is younger than [`PAGE_FRESH`], else creates a new one.
fn fresh(kept: &Mutex<Option<(Instant, Bytes)>>, make: impl FnOnce() -> Bytes) -> Bytes {
    let mut kept = kept.lock();
    match &*kept {
        Some((made, page)) if made.elapsed() < PAGE_FRESH => page.clone(),
        _ => {
            let page = make();
            *kept = Some((Instant::now(), page.clone()));
            page
        }
    }
}

/// The routes. Only the health checks need no authentication.
pub fn routes(state: HttpState) -> Router {
    let known = Router::new()
        .route("/metrics", get(metrics))
        .route("/v1/cluster", get(cluster))
        .route_layer(from_fn_with_state(state.guard.clone(), identify));
    Router::new()
        .route("/healthz", get(|| async { "ok\n" }))
        .route("/readyz", get(ready))
        .route("/safe-to-stop", get(safe_to_stop))
        .merge(known)
        .with_state(state)
}

/// Authenticates callers, and adds an `Extension<Arc<Principal>>` for the handlers. Refuses others with 401 or 403 and
/// a reason.
pub async fn identify(
    State(guard): State<Arc<Guard>>,
    ConnectInfo(caller): ConnectInfo<Caller>,
    mut request: Request,
    next: Next,
) -> Response {
    let authorization = request.headers().get(header::AUTHORIZATION);
    let authorization = authorization.map(|value| value.to_str().unwrap_or_default());
    match guard.identify(authorization, Some(&caller)) {
        Ok(principal) => {
            request.extensions_mut().insert(principal);
            next.run(request).await
        }
        Err(fault) => refusal(&fault),
    }
}

/// The response to a refused call.
pub fn refusal(fault: &Fault) -> Response {
    let status = match fault.code {
        Code::Unauthenticated => StatusCode::UNAUTHORIZED,
        Code::Forbidden => StatusCode::FORBIDDEN,
        Code::Busy => StatusCode::TOO_MANY_REQUESTS,
        Code::Unavailable | Code::NotLeader | Code::Timeout => StatusCode::SERVICE_UNAVAILABLE,
        Code::NotFound => StatusCode::NOT_FOUND,
        Code::Internal => StatusCode::INTERNAL_SERVER_ERROR,
        _ => StatusCode::BAD_REQUEST,
    };
    let mut response = (status, format!("{}\n", fault.message)).into_response();
    if fault.retry_after_ms > 0 {
        let seconds = HeaderValue::from(fault.retry_after_ms.div_ceil(1_000));
        response.headers_mut().insert(header::RETRY_AFTER, seconds);
    }
    response
}

async fn ready(State(state): State<HttpState>, uri: axum::http::Uri) -> Response {
    let mut ready = state.info.ready();
    if ready.is_ok() && uri.query() == Some("replicas=current") {
        ready = judge(&state.info, stopping::check_current).await;
    }
    verdict(ready, "ready\n")
}

async fn safe_to_stop(State(state): State<HttpState>) -> Response {
    verdict(judge(&state.info, stopping::check_stop).await, "safe to stop\n")
}

async fn judge(
    info: &ClusterInfo,
    check: fn(&moso_proto::health::Status, u32) -> Result<(), String>,
) -> Result<(), String> {
    tokio::time::sleep(stopping::DELAY).await;
    check(&info.status(), info.node_state.node)
}

fn verdict(checked: Result<(), String>, success: &'static str) -> Response {
    checked.map(|()| success).map_err(|why| (StatusCode::SERVICE_UNAVAILABLE, why + "\n")).into_response()
}

async fn cluster(State(state): State<HttpState>) -> Response {
    let page = fresh(&state.fresh.cluster, || {
        serde_json::to_vec(&state.info.status()).expect("numbers and texts are JSON").into()
    });
    ([(header::CONTENT_TYPE, "application/json")], page).into_response()
}

async fn metrics(State(state): State<HttpState>) -> Response {
    let page = fresh(&state.fresh.metrics, || render(&state).into());
    ([(header::CONTENT_TYPE, "text/plain; version=0.0.4")], page).into_response()
}

fn render(state: &HttpState) -> String {
    let own = state.info.own();
    let node_state = &state.info.node_state;
    let counters = &node_state.counters;
    for (name, counter) in [
        ("moso_heartbeats_total", &counters.heartbeats),
        ("moso_jobs_submitted_total", &counters.submitted),
        ("moso_submissions_total", &counters.submissions),
        ("moso_direct_sessions_total", &counters.direct_sessions),
        ("moso_jobs_leased_total", &counters.leased),
        ("moso_results_accepted_total", &counters.accepted),
        ("moso_results_refused_total", &counters.refused),
        ("moso_raft_messages_sent_total", &counters.messages),
        ("moso_requests_shed_total", &counters.shed),
        ("moso_greetings_failed_total", &state.counts.failed),
        ("moso_greetings_slow_total", &state.counts.slow),
    ] {
        metrics::counter!(name).absolute(counter.load(Ordering::Relaxed));
    }
    metrics::counter!("moso_peer_frames_received_total").absolute(state.info.peers.frames_received());
    for row in state.guard.rejections().view(node_state.node) {
        metrics::counter!("moso_calls_rejected_total", "reason" => row.reason, "user" => row.user).absolute(row.count);
    }
    for (name, value) in [
        ("moso_rss_bytes", own.rss_bytes),
        ("moso_cpu_us", own.cpu_us),
        ("moso_written_bytes", own.written_bytes),
        ("moso_disk_free_bytes", own.disk_free_bytes),
        ("moso_sessions", own.sessions),
        ("moso_shards", node_state.shards.known().into()),
        ("moso_shards_led", u64::from(own.leaders)),
        ("moso_job_bytes", own.job_bytes),
        ("moso_disk_low", u64::from(own.disk_low)),
        ("moso_disk_stuck", u64::from(own.disk_stuck)),
        ("moso_replicas_damaged", own.damaged_replicas.len() as u64),
    ] {
        metrics::gauge!(name).set(value as f64);
    }
    if !state.info.history.as_os_str().is_empty() {
        metrics::gauge!("moso_history_lag_seconds").set(node_state.ends().lag());
    }
    state.gate.refusals.publish();
    crate::local_shards::group::outcomes::register(&node_state.meta.load());
    metrics::counter!("moso_behind_total").absolute(state.gate.pace.falls());
    metrics::gauge!("moso_memory_in_flight_bytes").set(state.gate.in_use_bytes() as f64);
    metrics::gauge!("moso_memory_limit_bytes").set(state.memory_limit_bytes as f64);
    let mut page = state.metrics.render();
    add(
        &mut page,
        "moso_cpu_seconds_total",
        "CPU time since the node started",
        [(String::new(), own.cpu_us as f64 / 1e6)],
    );
    add(
        &mut page,
        "moso_written_bytes_total",
        "bytes written to disk since the node started",
        [(String::new(), own.written_bytes as f64)],
    );
    // Only the leader shows a shard, so that sums over all nodes count it once.
    let led: Vec<_> = node_state.led_here().collect();
    let mut of_shards = |name, help, figure: fn(&ShardStatus) -> u64| {
        let rows = led.iter().map(|slot| (format!("{{shard=\"{}\"}}", slot.shard), figure(&slot.status.load()) as f64));
        add(&mut page, name, help, rows);
    };
    of_shards("moso_shard_live_jobs", "jobs that have not ended", |status| status.live);
    of_shards("moso_shard_ready_jobs", "jobs waiting for a worker", |status| status.ready);
    of_shards("moso_shard_leased_jobs", "jobs leased to workers", |status| status.leased);
    of_shards("moso_shard_applied_index", "entries applied by the leader", |status| status.applied);
    of_shards("moso_shard_lag_entries", "log entries by which the slowest replica lags", |status| status.lag);
    of_health(&mut page, &state.info);
    of_queues(&mut page, &state.info.node_state);
    state.info.tls.iter().for_each(|tls| of_certificates(&mut page, tls));
    page
}

fn of_health(page: &mut String, info: &ClusterInfo) {
    let (health, one) = (info.own_health(), |value: f64| [(String::new(), value)]);
    add(page, "moso_ready", "1 if /readyz succeeds", one(health.not_ready.is_none().into()));
    add(
        page,
        "moso_replicas_stale",
        "replicas that are recovering lost log entries",
        one(health.stale_replicas.len() as f64),
    );
    add(
        page,
        "moso_log_damaged",
        "1 if the scrub has found damage in the Raft log",
        one(health.log_damage.is_some().into()),
    );
    add(page, "moso_starved", "1 if the node is too short of CPU to serve its workers", one(health.is_starved.into()));
    add(page, "moso_config_failing", "1 if --check-config would fail", one(health.config_fails.into()));
    let behind = health.degraded_shards.iter().flat_map(|shard| &shard.behind).map(|(_, seconds)| *seconds).max();
    add(
        page,
        "moso_replica_behind_seconds",
        "time for which a reachable replica has been behind",
        one(behind.unwrap_or(0) as f64),
    );
    let full_in = health.disk_usage.as_ref().and_then(|usage| Some((String::new(), usage.full_in_s? as f64)));
    add(page, "moso_disk_full_in_seconds", "time until submissions stop at the present rate", full_in);
    let link = |node: u32| (format!("{{peer=\"{node}\"}}"), info.peers.is_connected(node).into());
    add(
        page,
        "moso_peer_connected",
        "1 if this node is connected to the peer node",
        info.peers.others().into_iter().map(link),
    );
    let moves = || health.moves.iter().map(|one| (format!("{{shard=\"{}\"}}", one.shard), one));
    add(
        page,
        "moso_move_age_seconds",
        "time since the replica move began",
        moves().map(|(shard, one)| (shard, one.age_s as f64)),
    );
    add(
        page,
        "moso_move_stuck",
        "1 if the replica move cannot continue",
        moves().map(|(shard, one)| (shard, one.is_stuck.into())),
    );
    let age = |at_ms: u64| (String::new(), info.clock.wall_ms().saturating_sub(at_ms) as f64 / 1e3);
    add(
        page,
        "moso_backup_age_seconds",
        "time since the last backup",
        info.node_state.meta.load().last_backup_ms().map(age),
    );
}

fn of_certificates(page: &mut String, tls: &Tls) {
    let (validity, now_ms) = (tls.validity(), validity::now_ms());
    let rows = [("node", validity.end_ms), ("authority", validity.authority_end_ms)]
        .map(|(which, end_ms)| (format!("{{certificate=\"{which}\"}}"), (end_ms as f64 - now_ms as f64) / 1e3));
    add(page, "moso_certificate_expiry_seconds", "time until the certificate expires", rows);
}

/// Adds the waiting and running jobs of the shards led here, by queue and share.
fn of_queues(page: &mut String, node_state: &NodeState) {
    let meta = node_state.meta.load();
    let (mut usage, backlogs, now_ms) = (Usage::default(), node_state.backlogs(), node_state.clock.wall_ms());
    node_state.led_here().for_each(|slot| usage.add(&slot.usage.load()));
    let ready = backlogs.iter().map(|(&queue, backlog)| (queue, backlog.jobs)).collect();
    let ages = backlogs.iter().map(|(&queue, backlog)| (queue, now_ms.saturating_sub(backlog.oldest_ms) / 1_000));
    let mut rows = |name, help, label, figures: BTreeMap<u32, u64>, known: &dyn Fn(u32) -> Option<String>| {
        let rows = figures.into_iter().filter_map(|(id, figure)| {
            // A JSON string has the quotes and escapes that Prometheus expects.
            Some((format!("{{{label}={}}}", serde_json::to_string(&known(id)?).ok()?), figure as f64))
        });
        add(page, name, help, rows);
    };
    let queue = |id| meta.queue_by_id(id).filter(|queue| queue.id <= QUEUE_LABELS_MAX).map(|queue| queue.name.clone());
    let share = |id| meta.share_by_id(id).map(|share| share.name.clone());
    rows("moso_queue_ready_jobs", "jobs waiting for a worker", "queue", ready, &queue);
    rows(
        "moso_queue_oldest_ready_seconds",
        "time since the oldest ready job became ready",
        "queue",
        ages.collect(),
        &queue,
    );
    rows("moso_queue_leased_jobs", "jobs leased to workers", "queue", usage.queue_leased, &queue);
    rows("moso_share_leased_cores", "cores used by jobs leased to workers", "share", usage.share_cores, &share);
    // Only one node shows them, so that sums count them once.
    let is_shown = node_state.leader(0) == Some(node_state.node);
    let (mut whole, mut machines) = (BTreeMap::new(), BTreeMap::new());
    let failing =
        meta.exclusions().iter().filter(|(_, e)| is_shown && e.state == exclusion::State::Failing && e.holds(now_ms));
    for (queue, machine) in failing.map(|(name, _)| exclusion::split(name)) {
        let counts = if machine.is_empty() { &mut whole } else { &mut machines };
        meta.queue(queue).into_iter().for_each(|queue| *counts.entry(queue.id).or_default() += 1);
    }
    rows("moso_queue_excluded", "1 if jobs fail in this queue but succeed in others", "queue", whole, &queue);
    rows(
        "moso_queue_excluded_machines",
        "machines on which jobs fail although they succeed elsewhere",
        "queue",
        machines,
        &queue,
    );
}

/// Adds a metric in Prometheus' text format. The exporter would show a shard forever, also once it has moved, and has
/// no counters with fractions.
fn add(page: &mut String, name: &str, help: &str, rows: impl IntoIterator<Item = (String, f64)>) {
    let kind = if name.ends_with("_total") { "counter" } else { "gauge" };
    // Writing to a string cannot fail.
    let _ = writeln!(page, "# HELP {name} {help}\n# TYPE {name} {kind}");
    for (labels, value) in rows {
        let _ = writeln!(page, "{name}{labels} {value}");
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::fs::read_to_string;
    use std::path::Path;

    /// Names of metrics in a text, without the suffixes that Prometheus adds to a histogram's.
    fn names(text: &str) -> BTreeSet<String> {
        let word = |c: char| c.is_ascii_lowercase() || c == '_';
        let found = text.match_indices("moso_").map(|(at, _)| {
            let name = &text[at..];
            name[..name.find(|c| !word(c)).unwrap_or(name.len())].trim_end_matches("_bucket").to_owned()
        });
        found.collect()
    }

    fn sources(folder: &Path, found: &mut BTreeSet<String>) {
        for entry in std::fs::read_dir(folder).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() {
                sources(&path, found);
            } else {
                let text = read_to_string(&path).unwrap();
                found
                    .extend(text.split('"').filter(|word| word.len() > 5 && word.starts_with("moso_")).flat_map(names));
            }
        }
    }

    #[test]
    fn manual_boards_and_alerts_name_metrics_that_exist() {
        let node = Path::new(env!("CARGO_MANIFEST_DIR"));
        let ops = node.join("../ops");
        let mut exist = BTreeSet::new();
        for dir in ["src", "base/src", "store/src", "panda/src"] {
            sources(&node.join(dir), &mut exist);
        }
        let listed = names(&read_to_string(ops.join("docs/reference/metrics.md")).unwrap());
        let missing: Vec<_> = exist.difference(&listed).collect();
        assert!(missing.is_empty(), "metrics.md does not list {missing:?}");
        let mut files = vec![ops.join("alerts.yml")];
        files.extend(std::fs::read_dir(ops.join("grafana")).unwrap().map(|entry| entry.unwrap().path()));
        assert_eq!(files.len(), 4);
        for file in files {
            let used = names(&read_to_string(&file).unwrap());
            let unknown: Vec<_> = used.difference(&exist).collect();
            assert!(!used.is_empty() && unknown.is_empty(), "{}: there is no {unknown:?}", file.display());
        }
        let unknown: Vec<_> = listed.difference(&exist).collect();
        assert!(unknown.is_empty(), "metrics.md lists {unknown:?}, which do not exist");
    }
}
