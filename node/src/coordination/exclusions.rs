//! Excludes the queues and machines that fail what others finish, and lets them back when a probe succeeds.
//!
//! Each node judges by the attempts in the shards that it leads, and writes its verdict to the meta group, where
//! operators can overrule it. It also tells the other nodes who asks it for work.

use super::router::Router;
use crate::local_shards::calls::{GetJob, MetaQueryCall};
use crate::model::hint_frame::HintFrame;
use crate::shared_state::metadata::Metadata;
use crate::shared_state::offers::KEEP_MS;
use moso_proto::exclusion::{self, Exclusion, State};
use moso_proto::{Code, JobId, JobState, setting};
use moso_queue::Fault;
use moso_queue::dispatch::Place;
use moso_queue::dispatch::health::Blame;
use moso_queue::meta::{AuditEvent, MetaCommand, MetaView};
use std::sync::Arc;
use std::time::Duration;

const EVERY: Duration = Duration::from_millis(300);
/// Interval at which the other nodes are told who asks for work although nobody is new, and old failures are forgotten, ms.
const RENEW_MS: u64 = 10_000;
/// A long report is followed by a pause of this much for each machine in it, ms.
const PAUSE_EACH_MS: u64 = 5;
/// Maximum number of exclusions up to which the cluster adds its own.
const EXCLUSIONS_MAX: usize = 10_000;
/// An exclusion by the cluster ends after this time, because its machine may be gone, ms.
const LASTS_MS: u64 = 7 * 86_400_000;
/// A probe has succeeded when it has run this many times as long as the attempts that failed.
const OUTLIVES_FACTOR: u64 = 3;

/// Runs until the node stops.
pub async fn run(router: Arc<Router>) {
    let node_state = &*router.node_state;
    let (mut renewed_ms, mut tell_from_ms, mut suspects) = (0, 0, Vec::new());
    loop {
        tokio::time::sleep_until(node_state.clock.beat_after(EVERY)).await;
        let (meta, now_ms) = (node_state.meta.load_full(), node_state.clock.mono_ms());
        if meta.version() == 0 {
            continue;
        }
        let renews = now_ms >= renewed_ms + RENEW_MS;
        if renews {
            renewed_ms = now_ms;
            node_state.dispatch.places().change_health(|health| health.tidy(node_state.clock.wall_ms()));
            node_state.dispatch.places().change_returns(|returns| returns.tidy(now_ms));
        }
        let now_suspect: Vec<Place> =
            node_state.dispatch.places().suspects().into_iter().map(|(place, _)| place).collect();
        if now_ms >= tell_from_ms && (node_state.dispatch.places().take_news() || renews || now_suspect != suspects) {
            let seen =
                node_state.dispatch.places().seen(now_ms, KEEP_MS.max(meta.setting(&setting::NEAR_DATA_S) * 1_000));
            (tell_from_ms, suspects) = (now_ms + seen.askers.len() as u64 * PAUSE_EACH_MS, now_suspect);
            tell(&router, &HintFrame::Places(seen));
        }
        if let Err(fault) = decide(&router, &meta, renews).await {
            tracing::warn!(error = fault.message, "cannot update the list of excluded queues and machines; will retry");
        }
    }
}

fn tell(router: &Router, frame: &HintFrame) {
    let frame = frame.encode();
    router.node_state.hints().keys().for_each(|&to| router.peers.send_hints(to, frame.clone()));
}

async fn decide(router: &Router, meta: &MetaView, tidies: bool) -> Result<(), Fault> {
    let node_state = &*router.node_state;
    let (places, now_ms) = (node_state.dispatch.places(), node_state.clock.wall_ms());
    let is_on = meta.setting(&setting::EXCLUDE_FAILING) > 0;
    for (name, since_ms) in places.take_mended() {
        let is_same = |known: &Exclusion| known.state == State::Failing && known.since_ms == since_ms;
        change(router, &name, None, |known| known.is_some_and(is_same))
            .await
            .inspect_err(|_| places.mend(&name, since_ms))?;
    }
    places.retain_probes(|name| meta.exclusions().contains_key(name));
    for (name, exclusion) in meta.exclusions() {
        let (queue, machine) = exclusion::split(name);
        let queue = meta.queue(queue);
        // What failed before says nothing about the place when it comes back.
        if let Some(queue) = queue.filter(|_| exclusion.excludes(now_ms) && places.has_failures()) {
            places.change_health(|health| health.forget(&Place::new(queue.id, machine)));
        }
        let is_over = !exclusion.holds(now_ms) || queue.is_none() || !is_on && exclusion.state == State::Failing;
        if is_over && (tidies || !is_on) && node_state.leader(0) == Some(node_state.node) {
            change(router, name, None, |known| known == Some(exclusion)).await?;
        }
    }
    if is_on && places.has_failures() && meta.exclusions().len() < EXCLUSIONS_MAX {
        for blame in places.change_health(|health| health.blames()) {
            exclude(router, blame).await?;
        }
    }
    Ok(())
}

async fn exclude(router: &Router, blame: Blame) -> Result<(), Fault> {
    let node_state = &*router.node_state;
    let (meta, now_ms) = (node_state.meta.load_full(), node_state.clock.wall_ms());
    let Blame { place, failed, failed_within_ms, error, is_alone } = blame;
    let Some(queue) = meta.queue_by_id(place.queue) else { return Ok(()) };
    if meta.exclusion(&queue.name, &place.machine, now_ms).is_some() {
        return Ok(());
    }
    let is_only = is_alone
        && !node_state.dispatch.places().has_neighbours(&place, 0)
        && !has_excluded_machines(&meta, &queue.name);
    let name = exclusion::name(&queue.name, if is_only { "" } else { &place.machine });
    let reason = format!("{failed} attempts in a row failed, of jobs that finish elsewhere; the last with {error}");
    tracing::warn!(place = name, reason, "excluding a queue or machine");
    let mut exclusion = Exclusion::new(State::Failing, reason, now_ms);
    (exclusion.failed_within_ms, exclusion.until_ms) = (failed_within_ms, now_ms + LASTS_MS);
    change(router, &name, Some(&exclusion), |known| known.is_none_or(|known| !known.holds(now_ms))).await
}

fn has_excluded_machines(meta: &MetaView, queue: &str) -> bool {
    meta.exclusions().keys().any(|name| exclusion::split(name).0 == queue)
}

/// Writes or deletes an exclusion, if `is_expected` accepts the present one.
async fn change(
    router: &Router,
    name: &str,
    to: Option<&Exclusion>,
    is_expected: impl Fn(Option<&Exclusion>) -> bool,
) -> Result<(), Fault> {
    let (kind, name) = (exclusion::KIND.to_owned(), name.to_owned());
    let found = router.meta_query(&MetaQueryCall::Get { kind: kind.clone(), name: name.clone() }).await?;
    let found = found.first().filter(|object| !object.json.is_empty());
    if !is_expected(found.and_then(|object| serde_json::from_str(&object.json).ok()).as_ref()) {
        return Ok(());
    }
    let (action, target) = (if to.is_some() { "put" } else { "delete" }.to_owned(), format!("{kind} {name}"));
    let event =
        AuditEvent { actor: "moso".into(), action, target, node: router.node_state.node, ..AuditEvent::default() };
    let json = to.map(|exclusion| serde_json::to_string(exclusion).expect("texts and numbers are JSON"));
    let expected_version = Some(found.map_or(0, |object| object.version));
    let command = MetaCommand::Change { event: event.cut(), kind, name, json, expected_version };
    match router.meta_command(command.encode().into()).await {
        // Another node, or an operator, was faster.
        Err(fault) if matches!(fault.code, Code::VersionMismatch | Code::NotFound) => Ok(()),
        result => result.map(drop),
    }
}

/// The time between two probes of a place, ms. One that fails slowly gets the next only when the last may have failed.
pub fn probe_every_ms(exclusion: &Exclusion, metadata: &Metadata) -> u64 {
    (metadata.load().setting(&setting::PROBE_EVERY_S) * 1_000).max(exclusion.failed_within_ms)
}

/// Follows a job that an excluded place has got. It may run for hours, so it need not end to show that the place works.
pub fn follow_probe(router: &Arc<Router>, name: &str, exclusion: &Exclusion, job: JobId, attempt: u32) {
    tell(router, &HintFrame::Probed(name.to_owned()));
    metrics::counter!("moso_probes_total").increment(1);
    let long_ms =
        (exclusion.failed_within_ms * OUTLIVES_FACTOR).max(probe_every_ms(exclusion, &router.node_state.meta) / 2);
    let (router, name, since_ms) = (Arc::downgrade(router), name.to_owned(), exclusion.since_ms);
    tokio::spawn(async move {
        tokio::time::sleep(Duration::from_millis(long_ms)).await;
        let router = router.upgrade()?;
        let view = router.query(job.shard()?.0, &GetJob { seq: job.seq(), body: false }).await.ok()?;
        let runs = view.attempt == attempt && view.state == JobState::Running.name();
        runs.then(|| router.node_state.dispatch.places().mend(&name, since_ms))
    });
}
