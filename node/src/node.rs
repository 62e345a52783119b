//! Starts and stops a node with all its parts: data folder, stores, reactors, log writer, connections and services.

mod background;
mod concurrent;
mod reload;
mod threads;

pub use self::reload::Reloads;

use self::threads::Threads;
use crate::config::Config;
use crate::coordination::caps::Collector;
use crate::coordination::dispatch::Dispatcher;
use crate::coordination::info::ClusterInfo;
use crate::coordination::router::Router;
use crate::coordination::{hints, placement, rebalance};
use crate::local_shards::bootstrap;
use crate::local_shards::group::AnyGroup;
use crate::local_shards::local::LocalShards;
use crate::local_shards::log_writer::LogWriter;
use crate::local_shards::mailbox::{Mailbox, reactor_of};
use crate::local_shards::maintenance::{Flusher, Maintenance};
use crate::local_shards::moves::Moves;
use crate::local_shards::open::Opener;
use crate::local_shards::outbound::Outbound;
use crate::local_shards::reactor::Reactor;
use crate::local_shards::replicas::LocalReplicas;
use crate::local_shards::salvage::Salvage;
use crate::local_shards::scrub;
use crate::local_shards::snapshot::receiver::Receiver;
use crate::local_shards::snapshot::sender::Sender;
use crate::local_shards::state_writer::StateWriter;
use crate::local_shards::ticks::Ticks;
use crate::net::notifier::Notifier;
use crate::net::peer::{PeerConfig, Peers, find_older_member};
use crate::net::runtime::{listen, within};
use crate::serve::backup::{BackupSource, BackupsApi};
use crate::serve::identity::{AuditTrail, Guard, Security};
use crate::serve::nodes::{Calls, Handler};
use crate::serve::ports::{Listeners, Ports, Services};
use crate::shared_state::NodeState;
use crate::shared_state::Setup;
use crate::shared_state::founding::Founding;
use crate::shared_state::health::HealthState;
use crate::shared_state::inbox::{INBOX, Inbox};
use crate::shared_state::metadata::Metadata;
use crate::shared_state::sessions::Sessions;
use crate::shared_state::shards::Shards;
use metrics_exporter_prometheus::PrometheusHandle;
use moso_base::clock::Clock;
use moso_base::error::Error;
use moso_base::supervisor::{FailingTasks, Supervisor, essential, essential_until};
use moso_migrate::Migration;
use moso_proto::shards::node_of;
use moso_queue::meta::MetaView;
use moso_shard::BOOTSTRAP;
use moso_store::damaged::whole_node;
use moso_store::disk::watch::Watch;
use moso_store::disk::{self, Disk};
use moso_store::{DataFolder, LogOptions, SegmentLog, SharedOptions, SharedRocks};
use moso_uploads::Sandboxes;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::JoinHandle;
use std::time::Duration;
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};

/// Maximum object changes waiting for the meta group.
const META_INBOX: usize = 1_024;
/// How long a stopping node waits for its workers and leaderships to move away.
const DRAIN: Duration = Duration::from_secs(3);

/// Runs a node until `stop` completes.
///
/// # Errors
/// If the configuration, the data folder or the ports do not allow it, or after an error with which the node must not
/// continue.
pub async fn run(
    config: Config,
    metrics: PrometheusHandle,
    reloads: Reloads,
    stop: impl Future<Output = ()>,
) -> Result<(), Error> {
    let clock = Clock::default();
    let security = Security::open(&config)?.map(Arc::new);
    let rucio = config.catalogue()?;
    let mut folder = DataFolder::open(&config.data, &config.cluster, config.node)?;
    let loops = Threads::start(&config)?;
    let listeners = Listeners::bind(&config, &loops.api).await?;
    let peer = listen(loops.peers(), "peer", &config.peer).await?;
    let tls = security.as_ref().map(|security| security.tls.clone());
    let own = PeerConfig {
        cluster: config.cluster.clone(),
        node: config.node,
        store: folder.identity().store,
        seen: Arc::new(folder.seen()?),
        tls: tls.clone(),
    };
    let others = config.members.iter().filter(|member| member.node != config.node);
    let others: BTreeMap<_, _> = others.map(|member| (member.node, member.peer.clone())).collect();
    let mut stop = std::pin::pin!(stop);
    if folder.is_outdated() {
        let ended = tokio::select! {
            older = find_older_member(&own, &others, &peer) => older.map(|node| Err(runs_earlier_version(node))),
            () = &mut stop => Some(Ok(())),
        };
        if let Some(result) = ended {
            loops.stop().await;
            return result;
        }
    }
    let failing_tasks = FailingTasks::default();
    let mut tasks = Supervisor::new(failing_tasks.clone());
    background::start_metrics(&mut tasks, &metrics);
    let on_api = loops.api.enter();
    let built = build(&config, &mut folder, clock, failing_tasks)?;
    let (mailboxes, node_state) = (built.mailboxes.clone(), built.node_state.clone());
    let sessions = Arc::new(Sessions::default());
    let local = Arc::new(LocalShards::new(node_state.clone()));
    let uploads = moso_store::sandboxes_dir(&config.data);
    let unusable = |source| Error::Io { what: format!("the upload directory {}", uploads.display()), source };
    let disk = node_state.health.disk().clone();
    let sandboxes = Sandboxes::open(uploads.clone()).map_err(unusable)?;
    // An upload only passes through this directory. Its shard decides whether there is room to keep it.
    let sandboxes =
        Arc::new(sandboxes.unless(move || disk.refusal().filter(|_| disk.ledger.room(disk::Draw::Copy) == 0)));
    let migration = Arc::new(Migration::new(uploads, Duration::from_secs(config.panda_upload_s)));
    let (trail, audited) = AuditTrail::new();
    let guard = Arc::new(Guard::new(security.clone(), node_state.clone(), clock, trail));
    let shared = built.shared.clone();
    let receiver = Arc::new(Receiver::new(
        config.data.clone(),
        mailboxes.clone(),
        shared.clone(),
        node_state.health.disk().clone(),
    ));
    let handler = Handler {
        api: loops.api.clone(),
        mailboxes: mailboxes.clone(),
        sessions: sessions.clone(),
        rejections: guard.rejections().clone(),
        calls: Arc::new(Calls {
            local: local.clone(),
            receiver: receiver.clone(),
            migration: migration.clone(),
            sessions: sessions.clone(),
        }),
    };
    let peers = Arc::new(within(loops.peers(), || Peers::start(own, peer, Arc::new(handler))));
    peers.set(&others);
    let outbound = Outbound::new(peers.clone(), sessions.clone());
    let router = Arc::new(Router::new(local.clone(), peers.clone(), migration));
    Collector::start(&router);
    crate::coordination::homes::install(&router);
    let dispatcher = Arc::new(Dispatcher::new(router.clone()));
    let info = Arc::new(ClusterInfo {
        node_state: node_state.clone(),
        peers: peers.clone(),
        sessions: sessions.clone(),
        data: config.data.clone(),
        history: config.history.clone(),
        rejections: guard.rejections().clone(),
        tls: tls.clone(),
        clock,
    });
    let history = local;
    let backups = BackupsApi::new(BackupSource {
        router: router.clone(),
        data: config.data.clone(),
        shared: shared.clone(),
        clock,
        guard: guard.clone(),
        mib_per_s: config.snapshot_mib_per_s,
    });
    let local_replicas = LocalReplicas {
        config: config.clone(),
        node_state: node_state.clone(),
        mailboxes: mailboxes.clone(),
        log: built.log.clone(),
        shared,
        incarnations: folder.incarnations()?,
    };

    let (disk, log) = (node_state.health.disk().clone(), built.log.clone());
    let _watch = Watch::start(disk.clone(), folder.lasting_parts()?, clock).map_err(threads)?;
    let (failed, mut failure) = unbounded_channel();
    let threads = start_threads(&config, built, &loops, &outbound, &peers, clock, &failed)?;

    let hints_info = info.clone();
    let hints = hints::run(node_state.clone(), peers.clone(), move || hints_info.figures());
    let hints = loops.peers().spawn(essential("hints", hints));
    let local_replicas = Arc::new(local_replicas);
    tasks.restarting("scrub", &local_replicas, scrub::run);
    tasks.restarting("log cleaning", &local_replicas, move |replicas| {
        crate::local_shards::cleaning::run(replicas, receiver.clone())
    });
    let placement = placement::run(local_replicas, router.clone());
    tasks.essential("placement", async move {
        let _ = failed.send(placement.await);
        // The node now ends with that error, which says more than the name of this task.
        std::future::pending().await
    });
    background::start_compaction(&mut tasks, &router.node_state);
    background::start_duties(&mut tasks, &config, &router);
    tasks.restarting("worker rebalancing", &info, rebalance::run);
    background::start_audit(&mut tasks, &router, &guard, audited);
    security.iter().for_each(|security| background::start_key_refresh(&mut tasks, security));
    reloads.start(config.clone(), node_state.clone(), security, &mut tasks);
    let history = (!config.history.as_os_str().is_empty())
        .then(|| crate::coordination::history::History::start(config.history.clone(), history));
    let sessions_here = sessions.clone();
    let peer_runtime = loops.peers().clone();
    let services =
        Services { peer_runtime, router, dispatcher, sessions, info, backups, guard, sandboxes, rucio, metrics, clock };
    let ports = Ports::open(&config, listeners, tls, services, &mut tasks);
    drop(on_api);
    tracing::info!(node = config.node, api = %config.api, peer = %config.peer, http = %config.http, "started");

    let failure = tokio::select! {
        () = stop => None,
        error = failure.recv() => error,
    };
    if let Some(error) = failure {
        // After a reactor has failed, its state in memory must not be served.
        drop((ports, tasks));
        disk.stop();
        loops.stop().await;
        return Err(error);
    }
    tracing::info!("stopping");
    sessions_here.drain();
    give_leaderships_away(&node_state, &mailboxes).await;
    hints.abort();
    ports.close(DRAIN).await;
    drop(tasks);
    disk.stop();
    mailboxes.iter().for_each(|m| m.stop());
    // The flusher and the log writer end when the reactors have.
    let joined = tokio::task::spawn_blocking(move || threads.into_iter().for_each(|t| drop(t.join())));
    let _ = joined.await;
    if let Some(history) = history {
        history.finish().await;
    }
    loops.stop().await;
    close(&node_state.shards, &log)?;
    tracing::info!("stopped");
    Ok(())
}

fn runs_earlier_version(node: u32) -> Error {
    Error::Config(vec![format!(
        "node {node} still runs an earlier version of moso, which cannot run together with this one: stop all nodes, and \
         then start this version on each. The data of this node is unchanged, so its earlier version can start again"
    )])
}

/// Puts everything on disk. The log comes first, because it has what the states lack.
fn close(shards: &Shards, log: &SegmentLog) -> Result<(), Error> {
    log.close()?;
    let slots: Vec<_> = shards.with_new().collect();
    SharedRocks::set_flush_threads(concurrent::THREADS_MAX);
    concurrent::try_map(&slots, |slot| -> Result<(), Error> {
        // Taking the store closes it on this thread. Otherwise, the stores would be closed one by one at the exit.
        let Some(store) = slot.store.swap(None) else { return Ok(()) };
        store.flush().or_else(|error| if store.is_damaged() || error.is_no_space() { Ok(()) } else { Err(error) })
    })?;
    Ok(())
}

fn threads(source: std::io::Error) -> Error {
    Error::Io { what: "starting a thread".into(), source }
}

/// Starts the reactors, the flusher and the writers. The returned threads end after the reactors.
fn start_threads(
    config: &Config,
    built: Built,
    loops: &Threads,
    outbound: &Outbound,
    peers: &Arc<Peers>,
    clock: Clock,
    failed: &UnboundedSender<Error>,
) -> Result<Vec<JoinHandle<()>>, Error> {
    let Built { mailboxes, node_state, groups, log, shared } = built;
    let sender = Arc::new(Sender::new(
        node_state.clone(),
        peers.clone(),
        mailboxes.clone(),
        config.data.clone(),
        shared,
        config.snapshot_mib_per_s,
    ));
    let replicas = mailboxes.clone();
    let persisted = move |shard, number| replicas[reactor_of(shard, replicas.len())].persisted(shard, number);
    let (writer, writer_thread) =
        LogWriter::start(log.clone(), outbound.clone(), persisted, &node_state.health, clock).map_err(threads)?;
    let (flusher, mut started) =
        Flusher::start(mailboxes.clone(), node_state.health.disk().clone(), config.flush_threads().into())
            .map_err(threads)?;
    started.push(writer_thread);
    let mut per_reactor: Vec<BTreeMap<u16, AnyGroup>> = mailboxes.iter().map(|_| BTreeMap::new()).collect();
    for group in groups {
        per_reactor[reactor_of(group.shard(), mailboxes.len())].insert(group.shard(), group);
    }
    for (number, ((mailbox, events), groups)) in mailboxes.into_iter().zip(&loops.reactors).zip(per_reactor).enumerate()
    {
        let (states, states_thread) = StateWriter::start().map_err(threads)?;
        started.push(states_thread);
        let reactor = Reactor {
            number,
            states,
            groups,
            mailbox,
            blocking: events.blocking(),
            node_state: node_state.clone(),
            outbound: outbound.clone(),
            log: writer.clone(),
            maintenance: Maintenance::new(
                flusher.clone(),
                log.clone(),
                writer.clone(),
                peers.clone(),
                sender.clone(),
                config.log_keep_mib << 20,
            ),
            data: config.data.clone(),
            clock,
            ticks: Ticks::new(config.raft_tick_ms, config.heartbeat_ticks, config.election_ticks),
            moves: Moves::new(sender.clone(), peers.clone()),
            policy_version: u64::MAX,
            due: BTreeMap::new(),
            unfinished: Vec::new(),
        };
        // A reactor returns only when it is stopped, or with an error that ends the node.
        events.handle().spawn(essential_until("reactor", run_reactor(reactor, failed.clone()), || true));
    }
    Ok(started)
}

struct Built {
    mailboxes: Vec<Arc<Mailbox>>,
    node_state: Arc<NodeState>,
    groups: Vec<AnyGroup>,
    log: Arc<SegmentLog>,
    shared: Arc<SharedRocks>,
}

/// Opens everything on disk.
fn build(config: &Config, folder: &mut DataFolder, clock: Clock, failing_tasks: FailingTasks) -> Result<Built, Error> {
    const MIB: usize = 1 << 20;
    let data = config.data.as_path();
    let lost = |error: Error| if error.is_damage() { whole_node(data, &error) } else { error };
    let disk = Arc::new(open_disk(config, data)?);
    // On a full disk, this needs the space that the reserve has just released.
    folder.upgrade()?;
    let log_options = LogOptions { segment_bytes: config.log_segment_mib * MIB };
    let log = Arc::new(
        SegmentLog::open_retaining(&moso_store::log_dir(data), &log_options)
            .map_err(lost)?
            .with_reclaimer(disk.clone()),
    );
    let shared = Arc::new(SharedRocks::new(&SharedOptions {
        block_cache_bytes: config.block_cache_mib * MIB,
        memtable_bytes: config.state_memory_mib * MIB,
        write_buffer_bytes: config.state_write_buffer_mib * MIB,
        flush_threads: config.flush_threads(),
        compaction_threads: config.compaction_threads(),
        free_bytes_min: (config.disk_low_mib as u64) << 20,
        ..SharedOptions::default()
    })?);
    let mailboxes: Vec<Arc<Mailbox>> = (0..config.reactors.max(1)).map(|_| Arc::default()).collect();
    crate::local_shards::replicas::finish_destroying(data, &log)?;
    let opener = Opener { config, data, shared: &shared, log: &log };
    let meta = opener.meta().map_err(lost)?;
    let view = MetaView::new(meta.core().state())?;
    let (shards, mut groups, damaged) = open_shards(opener, &view, &mailboxes)?;
    // A crash may have come between the creation of a replica and the note of its incarnation.
    let newest = shards.with_new().map(|slot| slot.local.load(Ordering::Relaxed) as u32).max();
    folder.incarnations()?.is_new(newest.unwrap_or(0))?;
    let setup = Setup {
        cluster: config.cluster.clone(),
        reactors: mailboxes.len(),
        founding: Founding::new(config),
        notifier: Notifier::new(config).map_err(|why| Error::Config(vec![why]))?,
    };
    let metadata = Metadata::with_inbox(Inbox::new(META_INBOX, 0, mailboxes[0].bell()));
    let health = HealthState::new(disk, failing_tasks);
    health.set_lost(damaged);
    let node_state = Arc::new(NodeState::new(config.node, setup, clock, shards, metadata, health));
    // Every open state has now pinned its segments. The log may also have the last copy of another state's bodies.
    if crate::local_shards::cleaning::lacks_a_state(&node_state) {
        log.segments().preserve();
    }
    log.reclaim();
    node_state.set_others(config.members.iter().map(|member| member.node));
    meta.publish_voters(&node_state.meta);
    meta.publish_objects(&node_state.meta, &node_state.shards)?;
    groups.push(AnyGroup::Objects(meta));
    Ok(Built { mailboxes, node_state, groups, log, shared })
}

/// Opens the replicas of data shards. Also returns the shards whose replica is damaged.
fn open_shards(
    opener: Opener<'_>,
    view: &MetaView,
    mailboxes: &[Arc<Mailbox>],
) -> Result<(Shards, Vec<AnyGroup>, Vec<u16>), Error> {
    let Opener { config, data, log, .. } = opener;
    let founds = view.version() == 0 && !config.join;
    let table = if founds { bootstrap::shard_table(config, config.shards) } else { view.shards().clone() };
    // The objects on disk may be as old as the cluster. Then only the log tells that a founding replica has moved away.
    let has_run = log.load(0).last_index > BOOTSTRAP.index;
    let on_disk = moso_store::replicas_on_disk(data)?;
    let shards = Shards::new(config.shards);
    shards.know(moso_store::identity::known_shards(data)?);
    shards.stored.store(shards.known(), Ordering::Relaxed);
    shards.extend(on_disk.keys().map(|(shard, _)| *shard).fold(table.replicas.len() as u16, u16::max));
    let mut local = Vec::new();
    for slot in shards.with_new() {
        let shard = slot.shard;
        let nodes = table.replicas.get(usize::from(shard) - 1).cloned().unwrap_or_default();
        let here = on_disk.keys().filter(|key| key.0 == shard && node_of(key.1) == config.node);
        let is_founder = founds && nodes.contains(&config.node) && !(has_run && log.load(shard).last_index == 0);
        let founded = is_founder.then(|| bootstrap::initial_members(&nodes));
        // In a smaller shard, a witness could end up as the only replica.
        let may_witness = nodes.len() >= 3 || nodes.is_empty() && config.replicas >= 3;
        slot.replicas.store(Arc::new(nodes));
        let Some(peer) = here.map(|key| key.1).max().or(is_founder.then(|| bootstrap::peer_of(config.node))) else {
            continue;
        };
        let founded = founded.filter(|_| peer == bootstrap::peer_of(config.node));
        local.push((slot, peer, founded, may_witness));
    }
    let salvage = Salvage::new(opener)?;
    let opened = concurrent::try_map(&local, |(slot, peer, founded, may_witness)| {
        let sound = salvage.open(slot.shard, *peer, founded.as_ref())?;
        Ok::<_, Error>(sound.or_else(|| may_witness.then(|| salvage.witness(slot.shard, *peer))?))
    })?;
    let (mut groups, mut damaged) = (Vec::new(), Vec::new());
    for ((slot, peer, ..), replica) in local.into_iter().zip(opened) {
        let shard = slot.shard;
        match replica {
            Some((store, group)) => {
                groups.push(AnyGroup::Jobs(group));
                let mailbox = &mailboxes[reactor_of(shard, mailboxes.len())];
                slot.inbox.store(Some(Arc::new(Inbox::new(INBOX, shard, mailbox.bell()))));
                slot.store.store(Some(store));
                slot.local.store(peer, Ordering::Release);
            }
            None => damaged.push(shard),
        }
    }
    Ok((shards, groups, damaged))
}

/// Checks the disk. To start, RocksDB needs space for a new manifest and options file of each replica.
fn open_disk(config: &Config, data: &std::path::Path) -> Result<Disk, Error> {
    let bytes = |mib: usize| (mib as u64) << 20;
    let limits = disk::Limits { low: bytes(config.disk_low_mib), reserve: bytes(config.reserve_mib) };
    let need = bytes(2) + (moso_store::replicas_on_disk(data)?.len().max(config.shards.into()) as u64) * (160 << 10);
    Disk::open(config.node, data, limits, config.disk_stuck_ms, need)
}

async fn run_reactor(reactor: Reactor, failed: UnboundedSender<Error>) {
    if let Err(error) = reactor.run().await {
        tracing::error!(%error, "a thread that runs shards failed; stopping the node");
        let _ = failed.send(error);
    }
}

/// Asks the reactors to hand over their leaderships, and waits until they have, or for the time limit.
async fn give_leaderships_away(node_state: &NodeState, mailboxes: &[Arc<Mailbox>]) {
    if node_state.hints().is_empty() {
        return;
    }
    node_state.health.begin_stopping();
    node_state.dispatch.updates().all();
    mailboxes.iter().for_each(|m| m.drain());
    let deadline = tokio::time::Instant::now() + DRAIN;
    // If all nodes are stopping, none is left to lead.
    let anybody = || node_state.hints().keys().any(|&node| !node_state.is_draining(node));
    while node_state.led_here().next().is_some() && anybody() && tokio::time::Instant::now() < deadline {
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}
