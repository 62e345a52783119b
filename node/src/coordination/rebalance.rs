//! Sends workers to other nodes when this one is cut off, is leaving the cluster, or has too many of them.

use crate::coordination::info::ClusterInfo;
use moso_queue::dispatch::sessions::{Cause, Dismissal, Episode, Standing, dismissal};
use std::sync::Arc;
use std::time::{Duration, Instant};

const ROUND: Duration = Duration::from_secs(1);

pub async fn run(info: Arc<ClusterInfo>) {
    let state = &info.node_state;
    let (mut reached_at, mut episode) = (Instant::now(), Episode::default());
    loop {
        tokio::time::sleep_until(state.clock.beat_after(ROUND)).await;
        let unreached = info.unreached_shards();
        if unreached == 0 {
            reached_at = Instant::now();
        }
        // Moving workers costs handshakes, for which nobody has time then.
        let are_starved = state.health.outlook().are_many_starved;
        if are_starved || info.sessions.is_empty() && episode.is_new() || state.hints().is_empty() {
            continue;
        }
        let own =
            Standing { sessions: info.sessions.len() as u64, unreached, is_leaving: is_leaving(&info, state.node) };
        let (unreached_ms, shards) = (reached_at.elapsed().as_millis() as u64, state.shards.iter().count() as u32);
        let dismissal = dismissal(own, unreached_ms, shards, &others(&info));
        episode.begin_round(dismissal.map(|dismissal| dismissal.cause));
        let Some(Dismissal { cause, sessions, stay_ms }) = dismissal else { continue };
        let (stay, spares_busy) = (Duration::from_millis(stay_ms), cause == Cause::Crowded);
        let asked = info.sessions.dismiss(sessions as usize, stay, spares_busy, |session| episode.may_ask(session));
        if episode.is_new() && !asked.is_empty() {
            tracing::info!(?cause, sessions = own.sessions, "redirecting workers to other nodes");
        }
        episode.asked(&asked);
    }
}

fn is_leaving(info: &ClusterInfo, node: u32) -> bool {
    info.node_state.meta.load().node(node).is_none_or(|node| node.drain)
}

fn others(info: &ClusterInfo) -> Vec<Standing> {
    let reports = info.node_state.hints();
    let connected = reports.iter().filter(|(node, _)| info.peers.is_connected(**node));
    let standings = connected.filter_map(|(&node, report)| {
        let vitals = report.vitals()?;
        Some(Standing {
            sessions: vitals.sessions,
            unreached: vitals.health.unreached_shards,
            is_leaving: report.load().draining || is_leaving(info, node),
        })
    });
    standings.collect()
}
