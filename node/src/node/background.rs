//! The background tasks that a node restarts if they fail.

use crate::config::Config;
use crate::coordination::router::Router;
use crate::coordination::{exclusions, hints, homes, messages, upstream, usage, workflows};
use crate::local_shards::maintenance::compaction;
use crate::net::tls;
use crate::open_files;
use crate::serve::identity::{Guard, Security, audit};
use crate::shared_state::NodeState;
use metrics_exporter_prometheus::PrometheusHandle;
use moso_base::supervisor::{Supervisor, propagate_panic};
use moso_queue::meta::AuditEvent;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Mutex, mpsc};

/// How often measured times are added to the histograms. Until then, each one takes memory.
const METRICS_UPKEEP: Duration = Duration::from_secs(2);

/// Starts what the leaders on this node do besides answering calls.
pub fn start_duties(tasks: &mut Supervisor, config: &Config, router: &Arc<Router>) {
    let upload_life = Duration::from_secs(config.panda_upload_s);
    tasks.restarting("task dependencies", router, |router| upstream::follow(router, upstream::Kind::Ends));
    tasks.restarting("downstream tasks", router, |router| upstream::follow(router, upstream::Kind::Outputs));
    tasks.restarting("reopened tasks", router, upstream::resume_reopened);
    tasks.restarting("notifications", router, messages::run);
    tasks.restarting("migration", router, crate::coordination::migration::run);
    tasks.restarting("cleanup", router, move |router| workflows::clean_up(router, upload_life));
    tasks.restarting("expiry of finished jobs", router, crate::coordination::deletion::expiry::run);
    tasks.restarting("expiry of old days", router, crate::coordination::deletion::days::run);
    tasks.restarting("kept payloads", router, crate::coordination::deletion::quota::run);
    tasks.restarting("shard health", router, crate::coordination::outlook::run);
    tasks.restarting("damaged bodies", router, crate::coordination::placement::bodies::run);
    tasks.restarting("homes", router, homes::controller::run);
    tasks.restarting("claims of keys", router, homes::release_claims);
    tasks.restarting("exclusions", router, exclusions::run);
    tasks.restarting("past usage", router, usage::run);
}

/// Starts the tasks that keep the replicas' files from piling up.
pub fn start_compaction(tasks: &mut Supervisor, node_state: &Arc<NodeState>) {
    tasks.restarting("compaction monitor", node_state, compaction::watch);
    tasks.restarting("disk usage", node_state, crate::local_shards::maintenance::usage::watch);
    tasks.restarting("space reclamation", node_state, compaction::reclaim);
    tasks.restarting("archive index", node_state, crate::local_shards::maintenance::archive::watch);
}

/// Starts the tasks that record who did what, and who was rejected.
pub fn start_audit(tasks: &mut Supervisor, router: &Arc<Router>, guard: &Guard, events: mpsc::Receiver<AuditEvent>) {
    tasks.restarting("audit log", &(Arc::new(Mutex::new(events)), router.clone()), |(events, router)| async move {
        audit::run(&mut *events.lock().await, router).await;
        // The channel closes with the ports, while the node stops.
        std::future::pending().await
    });
    let rejections = guard.rejections().clone();
    tasks.restarting("rejection reports", router, move |router| {
        hints::tell_rejected(router.node_state.clone(), router.peers.clone(), rejections.clone())
    });
}

/// Starts the tasks that load changed keys and certificates, and fetch the keys of issuers.
pub fn start_key_refresh(tasks: &mut Supervisor, security: &Arc<Security>) {
    tasks.restarting("issuer keys", security, Security::fetch_keys);
    tasks.restarting("certificate reload", security, |security| async move {
        loop {
            tokio::time::sleep(tls::LOOK_EVERY).await;
            let security = security.clone();
            propagate_panic(tokio::task::spawn_blocking(move || security.refresh()).await);
        }
    });
}

pub fn start_metrics(tasks: &mut Supervisor, metrics: &PrometheusHandle) {
    tasks.restarting("open files", &(), |()| open_files::watch());
    tasks.restarting("metrics", metrics, |metrics| async move {
        loop {
            tokio::time::sleep(METRICS_UPKEEP).await;
            metrics.run_upkeep();
        }
    });
}
