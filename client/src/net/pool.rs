//! The nodes that a client knows: their connections, whether they answer, and which of them lead which shards.

use crate::error::{Error, Result};
use crate::limits::NODES_MAX;
use crate::net::connector::{Connection, Connector};
use moso_proto::health::Status;
use moso_proto::homes::{Homes, Range, point_of_submission, position};
use moso_proto::id::{ShardId, name_shard};
use rand::RngExt as _;
use std::collections::HashMap;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};
use tokio::runtime::Handle;

/// How long a node is avoided after a failure, unless all have failed.
const DOWN: Duration = Duration::from_secs(1);
/// The same after an attempt that took longer than that to fail, because the next one would probably wait as long.
const SILENT: Duration = Duration::from_secs(30);
/// How long to avoid a node that a session has left: about as long as a restart takes.
const LEFT: Duration = Duration::from_secs(10);
/// Age at which the list of nodes and leaders is updated.
const REFRESH_INTERVAL: Duration = Duration::from_secs(30);
/// It is also updated after this many jobs, because a node that no longer leads their shard must forward them.
const REFRESH_JOBS: u64 = 20_000;

/// A node chosen for a call.
#[derive(Clone)]
pub(crate) struct Node {
    pub address: Arc<str>,
    pub channel: Connection,
}

struct Entry {
    node: Node,
    /// Number in the cluster; `u32::MAX` while it is known only from the user.
    number: u32,
    down_until: Option<Instant>,
    failed_at: Option<Instant>,
    /// Its last failure was a timeout.
    is_silent: bool,
    has_answered: bool,
}

#[derive(Default)]
struct State {
    entries: Vec<Entry>,
    /// Position of the round robin.
    turn: usize,
    leaders: HashMap<u16, Arc<str>>,
    /// Number of shards with which the cluster was created; 0: not known yet.
    shards: u16,
    homes: Option<Homes>,
    /// Jobs submitted since the last update.
    submitted: u64,
    refreshed: Option<Instant>,
    /// The runtime that drives the connections. `None`: that of whoever creates them.
    runtime: Option<Handle>,
}

/// Nodes by address, sorted by their numbers. Those that the cluster does not list come last.
pub(crate) struct Pool {
    state: Mutex<State>,
    discover: bool,
    lines: Connector,
}

impl Pool {
    pub fn new(addresses: Vec<String>, discover: bool, lines: Connector) -> Result<Self> {
        if addresses.is_empty() || addresses.len() > NODES_MAX {
            return Err(Error::invalid(format!("specify 1 to {NODES_MAX} node addresses")));
        }
        // Workers that start alike make the same calls, so with a fixed start they would all choose the same node.
        let mut state = State { turn: rand::random::<u32>() as usize, ..State::default() };
        for address in addresses {
            state.add(&lines, &address, u32::MAX)?;
        }
        Ok(Pool { state: Mutex::new(state), discover, lines })
    }

    pub fn empty(lines: Connector) -> Self {
        Pool { state: Mutex::default(), discover: false, lines }
    }

    pub fn connector(&self) -> &Connector {
        &self.lines
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no code panics while it holds this lock")
    }

    /// Lets another runtime drive the connections from now on. Calls in progress complete on the old ones.
    pub fn move_to(&self, runtime: &Handle) {
        let mut state = self.lock();
        if state.runtime.replace(runtime.clone()).is_none() {
            let _entered = runtime.enter();
            state.entries.iter_mut().for_each(|entry| entry.reconnect(&self.lines));
        }
    }

    /// The preferred node unless it is down, else the next one that is not, else the one whose last failure is the
    /// oldest.
    pub fn pick(&self, preferred: Option<&str>, now: Instant) -> Node {
        let mut state = self.lock();
        if let Some(entry) = state.load_balancer(now) {
            return entry.node.clone();
        }
        if let Some(entry) = preferred.and_then(|address| state.find(address))
            && entry.is_up(now)
        {
            return entry.node.clone();
        }
        state.turn = state.turn.wrapping_add(1);
        // The turn counts only candidates. Otherwise the node after one that is down would get the share of both.
        let in_turn = |is_candidate: &dyn Fn(&Entry) -> bool| {
            let mut candidates = state.entries.iter().filter(|entry| is_candidate(entry));
            let position = state.turn.checked_rem(candidates.clone().count())?;
            candidates.nth(position)
        };
        in_turn(&|entry| entry.is_up(now) && entry.number != u32::MAX)
            .or_else(|| in_turn(&|entry| entry.is_up(now)))
            .or_else(|| state.entries.iter().min_by_key(|entry| entry.failed_at))
            .map(|entry| entry.node.clone())
            .expect("a pool is never empty")
    }

    /// The node at this position in the list; positions wrap around.
    pub fn at(&self, index: usize) -> Node {
        let state = self.lock();
        let named = state.entries.iter().filter(|e| e.number != u32::MAX).count();
        let count = if named == 0 { state.entries.len() } else { named };
        state.entries[index % count].node.clone()
    }

    /// The node with this address, which is added if it is new.
    pub fn named(&self, address: &str) -> Result<Node> {
        let mut state = self.lock();
        state.add(&self.lines, address, u32::MAX)?;
        Ok(state.find(address).expect("it was just added").node.clone())
    }

    /// The node with this address, even if it is being avoided.
    pub fn known(&self, address: &str) -> Option<Node> {
        self.lock().find(address).map(|entry| entry.node.clone())
    }

    /// Whether any node may be up.
    pub fn any_up(&self, now: Instant) -> bool {
        self.lock().entries.iter().any(|e| e.is_up(now))
    }

    pub fn mark_down(&self, address: &str, now: Instant) {
        self.mark_down_for(address, now, DOWN);
    }

    /// Avoids a node after the failure of an attempt that `began` at this time.
    pub fn mark_failed(&self, address: &str, began: Instant, now: Instant) {
        let mut state = self.lock();
        let Some(entry) = state.find_mut(address) else { return };
        entry.is_silent = now.duration_since(began) > DOWN;
        entry.avoid(now, if entry.is_silent { SILENT } else { DOWN });
        if entry.is_silent && !entry.has_answered {
            // A firewall may hide all nodes but the one that a session has just left.
            let proven = state.entries.iter_mut().filter(|entry| entry.has_answered && !entry.is_silent);
            proven.for_each(|entry| entry.down_until = None);
        }
    }

    /// Avoids a node that a session leaves. The address gets a new connection, which a load balancer can send elsewhere.
    pub fn leave(&self, address: &str, now: Instant) {
        let mut state = self.lock();
        let runtime = state.runtime.clone();
        let Some(entry) = state.find_mut(address) else { return };
        // Sessions that leave together share the new connection.
        if entry.failed_at.is_none_or(|at| now.duration_since(at) >= DOWN) {
            let _entered = runtime.as_ref().map(Handle::enter);
            entry.reconnect(&self.lines);
        }
        entry.avoid(now, LEFT);
    }

    /// Avoids a node for this long.
    pub fn mark_down_for(&self, address: &str, now: Instant, time: Duration) {
        if let Some(entry) = self.lock().find_mut(address) {
            entry.avoid(now, time);
        }
    }

    pub fn mark_up(&self, address: &str) {
        self.lines.timeouts.store(0, Relaxed);
        if let Some(entry) = self.lock().find_mut(address) {
            (entry.down_until, entry.is_silent, entry.has_answered) = (None, false, true);
        }
    }

    /// Number of shards with which the cluster was created; 0 if it is not known yet.
    pub fn shards(&self) -> u16 {
        self.lock().shards
    }

    /// The shard for new tasks with this point. `None`: the cluster has not said yet.
    pub fn home(&self, point: u64) -> Option<u16> {
        self.lock().homes.as_ref().map(|homes| homes.of(position(point)))
    }

    /// Whether some of a queue's new tasks go to this shard.
    pub fn is_home(&self, queue: &str, shard: u16) -> bool {
        let range = Range::of_queue(queue);
        let overlaps = |own: Range| own.first <= range.last && range.first <= own.last;
        self.lock().homes.as_ref().is_none_or(|homes| homes.iter().any(|(own, home)| home == shard && overlaps(own)))
    }

    /// A new submission id that names this shard as long as that is a home of the queue, or else one that is.
    pub fn submission_id(&self, queue: &str, shard: Option<u16>) -> [u8; 16] {
        let id = new_id();
        let chosen =
            shard.filter(|shard| self.is_home(queue, *shard)).or_else(|| self.home(point_of_submission(queue, &id)));
        chosen.map_or(id, |shard| name_shard(id, ShardId(shard)))
    }

    /// Counts new jobs. `homes_epoch` is the latest that a node has mentioned.
    pub fn note_submission(&self, jobs: u64, homes_epoch: u64) {
        let mut state = self.lock();
        state.submitted += jobs;
        if state.submitted >= REFRESH_JOBS || state.homes.as_ref().is_some_and(|homes| homes.epoch < homes_epoch) {
            state.submitted = 0;
            drop(state);
            self.forget(Instant::now());
        }
    }

    pub fn leader(&self, shard: u16) -> Option<Arc<str>> {
        self.lock().leaders.get(&shard).cloned()
    }

    /// Takes a node's hint about a shard's leader. Ignores invalid addresses, since a wrong hint only costs a detour.
    pub fn set_leader(&self, shard: Option<u16>, address: &str) {
        if !self.discover {
            return;
        }
        let mut state = self.lock();
        if state.add(&self.lines, address, u32::MAX).is_ok()
            && let Some(shard) = shard
        {
            state.leaders.insert(shard, address.into());
        }
    }

    /// Updates the nodes and leaders from the cluster's own list.
    pub fn adopt(&self, status: &Status, now: Instant) {
        let (mut state, cluster) = (self.lock(), &status.cluster);
        state.refreshed = Some(now);
        state.submitted = 0;
        state.shards = status.founding_shards;
        state.homes = Some(status.homes.clone());
        if !self.discover {
            return;
        }
        for entry in &mut state.entries {
            // A node that has left the cluster is the last choice.
            entry.number = u32::MAX;
        }
        for node in &cluster.nodes {
            if let Err(error) = state.add(&self.lines, &node.api, node.id) {
                tracing::warn!(node = node.id, %error, "the cluster lists a node with an invalid address");
            }
        }
        state.entries.sort_by_key(|e| e.number);
        let address: HashMap<u32, &str> = cluster.nodes.iter().map(|n| (n.id, n.api.as_str())).collect();
        state.leaders =
            cluster.shards.iter().filter_map(|s| Some((s.shard, Arc::from(*address.get(&s.leader)?)))).collect();
    }

    /// Whether the caller should update the list now: true for one caller per interval, or after `forget`.
    pub fn claim_refresh(&self, now: Instant) -> bool {
        let mut state = self.lock();
        let due = state.refreshed.is_none_or(|at| now.duration_since(at) >= REFRESH_INTERVAL);
        if due {
            state.refreshed = Some(now);
        }
        due
    }

    /// Whether the list is older than that of a client in regular use would be.
    pub fn is_outdated(&self, now: Instant) -> bool {
        self.lock().refreshed.is_some_and(|at| now.duration_since(at) >= REFRESH_INTERVAL + DOWN)
    }

    /// Call this when leaders have moved: the next call updates the list, at most once a second.
    pub fn forget(&self, now: Instant) {
        let mut state = self.lock();
        let earliest = now.checked_sub(REFRESH_INTERVAL - Duration::from_secs(1));
        if state.refreshed.is_some() && earliest.is_some() {
            state.refreshed = state.refreshed.min(earliest);
        }
    }

    /// All addresses.
    pub fn addresses(&self) -> Vec<String> {
        self.lock().entries.iter().map(|e| e.node.address.to_string()).collect()
    }
}

impl State {
    /// An address from the user that works, while those that the cluster lists seem to be behind a firewall.
    fn load_balancer(&self, now: Instant) -> Option<&Entry> {
        let listed = || self.entries.iter().filter(|entry| entry.number != u32::MAX);
        let are_hidden =
            !listed().any(|entry| entry.has_answered) && listed().any(|entry| entry.is_silent && !entry.is_up(now));
        self.entries.iter().take_while(|_| are_hidden).find(|entry| entry.has_answered && entry.is_up(now))
    }

    fn find(&self, address: &str) -> Option<&Entry> {
        self.entries.iter().find(|e| &*e.node.address == address)
    }

    fn find_mut(&mut self, address: &str) -> Option<&mut Entry> {
        self.entries.iter_mut().find(|e| &*e.node.address == address)
    }

    fn add(&mut self, lines: &Connector, address: &str, number: u32) -> Result<()> {
        if let Some(entry) = self.find_mut(address) {
            entry.number = entry.number.min(number);
            return Ok(());
        }
        if self.entries.len() >= NODES_MAX {
            return Err(Error::invalid(format!("a client can use at most {NODES_MAX} nodes")));
        }
        let _entered = self.runtime.as_ref().map(Handle::enter);
        let node = Node { address: address.into(), channel: lines.to(address)? };
        self.entries.push(Entry {
            node,
            number,
            down_until: None,
            failed_at: None,
            is_silent: false,
            has_answered: false,
        });
        Ok(())
    }
}

impl Entry {
    fn reconnect(&mut self, lines: &Connector) {
        self.node.channel = lines.to(&self.node.address).expect("the address was checked when it was added");
    }

    fn avoid(&mut self, now: Instant, time: Duration) {
        (self.failed_at, self.down_until) = (Some(now), self.down_until.max(Some(now + time)));
    }

    fn is_up(&self, now: Instant) -> bool {
        self.down_until.is_none_or(|until| until <= now)
    }
}

/// A new id: 6 bytes of Unix time in ms, big endian, then 10 random bytes.
pub(crate) fn new_id() -> [u8; 16] {
    // If the clock is before 1970, the cluster refuses the id as too old.
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let mut id = [0; 16];
    id[..6].copy_from_slice(&(now.as_millis() as u64).to_be_bytes()[2..]);
    rand::rng().fill(&mut id[6..]);
    id
}

#[cfg(test)]
mod tests {
    use super::*;
    use moso_proto::id::named_shard;
    use moso_proto::view::{Cluster, NodeView, ShardView};
    use std::collections::BTreeSet;

    fn cluster() -> Status {
        let node = |id, api: &str| NodeView { id, api: api.into(), ..NodeView::default() };
        let shard = |shard, leader| ShardView { shard, leader, ..ShardView::default() };
        let cluster = Cluster {
            nodes: vec![node(2, "b:2"), node(1, "a:1")],
            shards: vec![shard(0, 1), shard(1, 2), shard(2, 0)],
            ..Cluster::default()
        };
        Status::new(cluster, 0, Vec::new())
    }

    #[tokio::test]
    async fn ids_name_the_homes_of_their_queue() {
        let pool = Pool::new(vec!["seed:9".into()], true, Connector::default()).unwrap();
        let (mut status, split) = (cluster(), Range::of_queue("split"));
        status.homes.ranges = vec![(0, 3), (split.first.midpoint(split.last), 70), (split.last + 1, 3)];
        pool.adopt(&status, Instant::now());
        let drawn = |queue, shard| {
            let ids = (0..300).map(|_| pool.submission_id(queue, shard));
            ids.map(|id| named_shard(&id).unwrap().0).collect::<BTreeSet<_>>()
        };
        assert_eq!((drawn("split", None), drawn("whole", None)), ([3, 70].into(), [3].into()));
        assert_eq!((drawn("split", Some(70)), drawn("whole", Some(70))), ([70].into(), [3].into()));
    }

    #[tokio::test]
    async fn adopts_nodes_leaders_and_shard_count() {
        let pool = Pool::new(vec!["seed:9".into()], true, Connector::default()).unwrap();
        let now = Instant::now();
        pool.adopt(&cluster(), now);
        assert_eq!(pool.shards(), 2);
        assert_eq!(pool.leader(1).as_deref(), Some("b:2"));
        assert_eq!(pool.leader(2), None);
        assert_eq!(pool.addresses(), ["a:1", "b:2", "seed:9"]);
        assert_eq!(&*pool.at(3).address, "b:2");

        let mut smaller = cluster();
        smaller.cluster.nodes.remove(0);
        pool.adopt(&smaller, now);
        assert_eq!(pool.leader(1), None);
        for _ in 0..4 {
            assert_eq!(&*pool.pick(None, now).address, "a:1");
        }
    }

    #[tokio::test]
    async fn passes_over_nodes_that_are_down_until_all_are() {
        let pool = Pool::new(vec!["seed:9".into()], true, Connector::default()).unwrap();
        let now = Instant::now();
        pool.adopt(&cluster(), now);
        pool.mark_down("a:1", now);
        assert_eq!(&*pool.pick(Some("a:1"), now).address, "b:2");
        pool.mark_down("b:2", now + DOWN / 2);
        assert_eq!(&*pool.pick(None, now).address, "seed:9");
        pool.mark_down("seed:9", now + DOWN / 2);
        assert!(!pool.any_up(now));
        assert_eq!(&*pool.pick(None, now).address, "a:1");
        assert_eq!(&*pool.pick(Some("b:2"), now + 2 * DOWN).address, "b:2");
    }

    #[tokio::test]
    async fn a_node_that_timed_out_is_avoided_for_long_unless_the_others_fail() {
        let pool = Pool::new(vec!["a:1".into(), "b:2".into()], true, Connector::default()).unwrap();
        let began = Instant::now();
        pool.mark_failed("a:1", began, began + 2 * DOWN);
        let later = began + SILENT / 2;
        assert_eq!(&*pool.pick(Some("a:1"), later).address, "b:2");
        pool.mark_failed("b:2", later, later);
        assert_eq!(&*pool.pick(None, later).address, "a:1");
        assert_eq!(&*pool.pick(None, later + DOWN).address, "b:2");
    }

    #[tokio::test]
    async fn one_timeout_leads_back_to_the_load_balancer() {
        let pool = Pool::new(vec!["balancer:9".into()], true, Connector::default()).unwrap();
        let began = Instant::now();
        let now = began + 2 * DOWN;
        pool.mark_up("balancer:9");
        pool.adopt(&cluster(), began);
        pool.leave("balancer:9", began);
        pool.mark_failed("a:1", began, now);
        assert_eq!(&*pool.pick(Some("b:2"), now).address, "balancer:9");
        pool.mark_up("b:2");
        assert_eq!(&*pool.pick(None, now).address, "b:2");
    }

    #[tokio::test]
    async fn clients_that_start_alike_choose_different_nodes() {
        let first_choice = |_| {
            let pool = Pool::new(vec!["a:1".into(), "b:2".into(), "c:3".into()], true, Connector::default()).unwrap();
            pool.pick(None, Instant::now()).address
        };
        assert_eq!((0..200).map(first_choice).collect::<BTreeSet<_>>().len(), 3);
    }

    #[tokio::test]
    async fn the_share_of_a_node_that_is_down_is_spread_evenly() {
        let pool = Pool::new(vec!["a:1".into(), "b:2".into(), "c:3".into()], true, Connector::default()).unwrap();
        let now = Instant::now();
        pool.mark_down("a:1", now);
        assert_eq!((0..60).filter(|_| &*pool.pick(None, now).address == "b:2").count(), 30);
    }

    #[tokio::test]
    async fn without_discovery_only_the_given_addresses_are_used() {
        let pool = Pool::new(vec!["proxy:9".into()], false, Connector::default()).unwrap();
        pool.adopt(&cluster(), Instant::now());
        pool.set_leader(Some(1), "b:2");
        assert_eq!((pool.shards(), pool.leader(1)), (2, None));
        assert_eq!(pool.addresses(), ["proxy:9"]);
    }

    #[tokio::test]
    async fn refuses_what_is_no_address() {
        for bad in ["", "host", "host:", ":1", "host:99999", "ho st:1"] {
            assert!(Pool::new(vec![bad.into()], true, Connector::default()).is_err(), "{bad:?}");
        }
        assert!(Pool::new(Vec::new(), true, Connector::default()).is_err());
    }

    #[tokio::test]
    async fn one_caller_refreshes() {
        let pool = Pool::new(vec!["a:1".into()], true, Connector::default()).unwrap();
        let now = Instant::now();
        assert!(pool.claim_refresh(now));
        assert!(!pool.claim_refresh(now));
        assert!(pool.claim_refresh(now + REFRESH_INTERVAL));
    }
}
