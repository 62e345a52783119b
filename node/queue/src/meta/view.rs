//! What the rest of a node reads of the meta group: typed, immutable, and replaced after each change.

mod changed;
mod users;

pub use users::Traits;

use super::check::read;
use super::growth_record::{self, Growth};
use super::old_users::{MERGED_KINDS, merge::merged_users};
use super::replay::{Level, MOVED_KINDS};
use super::{MetaError, MetaMachine, Object, RULES_NAME, SHARDS_NAME, SHARE_UNDEFINED, Site, TIMEOUTS_NAME, check};
use crate::records::class::Numbers;
use moso_proto::exclusion::{self, Exclusion, State};
use moso_proto::homes::Homes;
use moso_proto::object::outages::Outages;
use moso_proto::object::share_rules::ShareRules;
use moso_proto::object::{Node, Queue, QueueState, Rules, Setting, ShardTable, Share, Timeouts, User, kind};
use moso_proto::setting::{self, Schema};
use moso_proto::{ShardId, pool};
use serde_json::{Map, Value};
use std::collections::BTreeMap;
use std::sync::Arc;
use users::{AllLimits, Sharing};

/// A queue or [pool] with its number.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct QueueEntry {
    /// Never reused.
    pub id: u32,
    pub name: String,
    pub queue: Queue,
    pub site: Arc<Site>,
}

impl QueueEntry {
    /// The storages from which its jobs read without a transfer.
    pub fn storages(&self) -> impl Iterator<Item = &str> {
        self.queue.config().storages().chain(self.site.storages.iter().map(String::as_str))
    }

    pub fn reads_from(&self, storage: &str) -> bool {
        self.storages().any(|own| own == storage)
    }

    pub fn is_pool(&self) -> bool {
        pool::is_pool(&self.name)
    }

    /// The queue's state at `now_ms`, which is online once `until_ms` has passed.
    pub fn state_at(&self, now_ms: u64) -> QueueState {
        let until_ms = self.queue.until_ms;
        if until_ms > 0 && until_ms <= now_ms { QueueState::Online } else { self.queue.state }
    }

    /// Whether it accepts submissions at `now_ms`.
    pub fn takes_jobs(&self, now_ms: u64) -> bool {
        !matches!(self.state_at(now_ms), QueueState::Offline | QueueState::Brokeroff)
    }

    /// Whether it leases jobs at `now_ms`. In state `test` only test jobs, which the caller must check. A pool leases
    /// its jobs through its queues.
    pub fn gives_leases(&self, now_ms: u64) -> bool {
        !self.is_pool() && !matches!(self.state_at(now_ms), QueueState::Offline | QueueState::Paused)
    }

    /// Whether the queue both accepts and leases jobs at `now_ms`. Only then does it take its pools' jobs.
    pub fn is_open(&self, now_ms: u64) -> bool {
        self.takes_jobs(now_ms) && self.gives_leases(now_ms)
    }
}

/// A share with its number.
#[derive(Clone, Debug, PartialEq)]
pub struct ShareEntry {
    /// Never reused.
    pub id: u32,
    pub name: String,
    /// Target, relative to the other shares' targets.
    pub target: f64,
}

/// A user with their own limits.
#[derive(Clone, Debug, PartialEq)]
pub struct UserEntry {
    /// Never reused.
    pub id: u32,
    /// `*` for the limits of all others.
    pub name: String,
    pub user: User,
}

/// All objects, typed. A look-up is one search in a sorted map. Creating a view reads every object;
/// [`following`](Self::follow) a change only reads what has changed, and copies the map of its kind.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct MetaView {
    version: u64,
    cluster: String,
    /// The last numbers that were given out.
    numbered: Numbers,
    queues: Arc<Named<QueueEntry>>,
    /// `None`: it must be recomputed.
    pools: Option<Arc<Pools>>,
    /// The queues that read from each storage. `None`: it must be recomputed.
    readers: Option<Arc<BTreeMap<String, Vec<u32>>>>,
    exclusions: Arc<BTreeMap<String, Exclusion>>,
    outages: Arc<BTreeMap<String, Outages>>,
    last_backup_ms: Option<u64>,
    homes: Arc<Homes>,
    removed_nodes: Vec<u32>,
    shares: Arc<Named<ShareEntry>>,
    users: Arc<Named<UserEntry>>,
    /// `None`: they must be recomputed.
    limits: Option<Arc<AllLimits>>,
    sharing: Arc<Sharing>,
    timeouts: Arc<Timeouts>,
    rules: Arc<Rules>,
    settings: BTreeMap<String, u64>,
    nodes: Arc<BTreeMap<u32, Node>>,
    shards: Arc<ShardTable>,
    shards_version: Option<u64>,
    growth: Arc<Growth>,
    debug: Arc<BTreeMap<u64, String>>,
    queue_data: Arc<BTreeMap<String, Map<String, Value>>>,
    /// Which of [`MOVED_KINDS`] have objects.
    has_moved: [bool; 3],
}

#[derive(Clone, Debug, PartialEq)]
struct Named<T> {
    by_name: BTreeMap<Arc<str>, Arc<T>>,
    by_id: BTreeMap<u32, Arc<T>>,
}

impl<T> Default for Named<T> {
    fn default() -> Self {
        Named { by_name: BTreeMap::new(), by_id: BTreeMap::new() }
    }
}

impl<T> Named<T> {
    /// Replaces or removes the entry with this name.
    fn put(&mut self, name: &str, entry: Option<(u32, T)>, id_of: fn(&T) -> u32) {
        // An object that was deleted and created again has a new number.
        if let Some(old) = self.by_name.remove(name) {
            self.by_id.remove(&id_of(&old));
        }
        if let Some((id, entry)) = entry {
            let entry = Arc::new(entry);
            self.by_name.insert(name.into(), entry.clone());
            self.by_id.insert(id, entry);
        }
    }

    fn values(&self) -> impl ExactSizeIterator<Item = &T> {
        self.by_name.values().map(|entry| &**entry)
    }
}

/// Which queues are in which pools, by number.
#[derive(Clone, Debug, Default, PartialEq)]
struct Pools {
    queues_of: BTreeMap<u32, Vec<u32>>,
    pools_of: BTreeMap<u32, Vec<u32>>,
}

impl Pools {
    fn new(all: &Named<QueueEntry>) -> Self {
        let (pools, queues): (Vec<_>, Vec<_>) = all.values().partition(|queue| queue.is_pool());
        let mut found = Pools::default();
        for pool in pools {
            let patterns = pool::Patterns::new(&pool.name);
            for queue in queues.iter().filter(|queue| patterns.have(&queue.name)) {
                found.queues_of.entry(pool.id).or_default().push(queue.id);
                found.pools_of.entry(queue.id).or_default().push(pool.id);
            }
        }
        found
    }
}

impl MetaView {
    /// Reads all objects.
    ///
    /// # Errors
    /// [`MetaError::Record`] if a stored object is invalid.
    pub fn new(machine: &MetaMachine) -> Result<MetaView, MetaError> {
        let mut view = MetaView::default();
        for object in machine.live() {
            view.put(&object.kind, &object.name, Some(object))?;
        }
        view.of(machine)
    }

    /// Updates a view to the machine's current state. Reads only what has changed since, unless that is too long ago.
    ///
    /// # Errors
    /// The same as [`MetaView::new`].
    pub fn follow(&self, machine: &MetaMachine) -> Result<MetaView, MetaError> {
        let Some(changes) = machine.changes_since(self.version) else { return MetaView::new(machine) };
        let mut view = self.clone();
        for (kind, name) in changes {
            view.put(kind, name, machine.get(kind, name))?;
        }
        view.of(machine)
    }

    fn of(self, machine: &MetaMachine) -> Result<MetaView, MetaError> {
        let pools = self.pools.clone().unwrap_or_else(|| Pools::new(&self.queues).into());
        let limits = Some(match &self.limits {
            Some(limits) => limits.clone(),
            None if Level(self.level()).has_merged_users() => {
                AllLimits::new(&self.users().map(|entry| (entry.name.clone(), entry.user.clone())).collect()).into()
            }
            // A node enforces limits, bans and locks also before it has applied the level.
            None => AllLimits::new(&merged_users(machine)?).into(),
        });
        let (cluster, has_moved) =
            (machine.cluster().to_owned(), MOVED_KINDS.map(|kind| machine.list(kind).next().is_some()));
        let readers = self.readers.clone().or_else(|| Some(readers(&self.queues).into()));
        let growth = match machine.get(growth_record::KIND, growth_record::NAME) {
            Some(_) => self.growth.clone(),
            None => Growth::of(self.shards.replicas.len() as u16).into(),
        };
        let (version, counters) = (machine.version(), machine.counters());
        let numbered = Numbers { queue: counters.queue, share: counters.share };
        let removed_nodes = counters.gone_nodes.clone();
        Ok(MetaView {
            version,
            cluster,
            numbered,
            removed_nodes,
            pools: Some(pools),
            readers,
            limits,
            has_moved,
            growth,
            ..self
        })
    }

    /// Whether the queue and the share with these numbers were created before this view. Only then does a missing one
    /// mean that it was deleted.
    pub fn has_numbered(&self, numbers: Numbers) -> bool {
        numbers.queue <= self.numbered.queue && numbers.share <= self.numbered.share
    }

    /// Whether the meta group may have tasks, uploads or notifications, whichever `kind` names. Otherwise nobody needs to
    /// ask it for them.
    pub fn may_have(&self, kind: &str) -> bool {
        // A view from before the level was logged may lack the last objects that an earlier release created.
        self.level() < moso_proto::level::LEVEL
            || MOVED_KINDS.iter().zip(self.has_moved).any(|(of, any)| *of == kind && any)
    }

    /// Updates an object; `None`: it was deleted.
    fn put(&mut self, kind: &str, name: &str, object: Option<&Object>) -> Result<(), MetaError> {
        if kind == kind::USER || MERGED_KINDS.contains(&kind) {
            self.limits = None;
        }
        match kind {
            kind::QUEUE => {
                let entry = object.map(queue_entry).transpose()?;
                self.put_queue(name, entry);
            }
            exclusion::KIND => set(Arc::make_mut(&mut self.exclusions), name.to_owned(), object.map(read).transpose()?),
            kind::BACKUP => self.last_backup_ms = object.map(|object| object.time_ms),
            kind::OUTAGES => set(Arc::make_mut(&mut self.outages), name.to_owned(), object.map(read).transpose()?),
            kind::SHARE => {
                let entry = object.map(share_entry).transpose()?;
                Arc::make_mut(&mut self.shares).put(name, entry.map(|e| (e.id, e)), |e| e.id);
                for queue in self.queues().filter(|queue| queue.site.policy.names_shares()).cloned().collect::<Vec<_>>()
                {
                    self.put_queue(&queue.name.clone(), Some(queue));
                }
            }
            kind::USER => {
                let entry = object.map(user_entry).transpose()?;
                Arc::make_mut(&mut self.users).put(name, entry.map(|e| (e.id, e)), |e| e.id);
            }
            kind::SHARE_RULES => {
                self.sharing = Arc::new(object.map(read::<ShareRules>).transpose()?.unwrap_or_default().into());
            }
            kind::SETTING => {
                let setting: Option<Setting> = object.map(read).transpose()?;
                set(&mut self.settings, name.to_owned(), setting.map(|s| s.value));
            }
            kind::NODE => {
                let number = check::node_number(name).unwrap_or_default();
                set(Arc::make_mut(&mut self.nodes), number, object.map(read).transpose()?);
            }
            kind::TIMEOUTS if name == TIMEOUTS_NAME => {
                let stored: Option<Timeouts> = object.map(read).transpose()?;
                self.timeouts = Arc::new(stored.unwrap_or_default().in_force());
            }
            kind::RULES if name == RULES_NAME => {
                self.rules = Arc::new(object.map(read).transpose()?.unwrap_or_default());
            }
            kind::SHARDS if name == SHARDS_NAME => {
                self.shards = Arc::new(object.map(read).transpose()?.unwrap_or_default());
                self.shards_version = object.map(|object| object.version);
            }
            kind::HOMES => self.homes = Arc::new(object.map(read).transpose()?.unwrap_or_default()),
            growth_record::KIND => self.growth = Arc::new(object.map(read).transpose()?.unwrap_or_default()),
            kind::PANDA_DEBUG => {
                let command: Option<Value> = object.map(read).transpose()?;
                if let Ok(job) = name.parse() {
                    let command = command.as_ref().and_then(|c| c["command"].as_str()).map(str::to_owned);
                    set(Arc::make_mut(&mut self.debug), job, command);
                }
            }
            kind::PANDA_QUEUE => {
                set(Arc::make_mut(&mut self.queue_data), name.to_owned(), object.map(read).transpose()?);
                self.put_queue(name, self.queues.by_name.get(name).map(|entry| QueueEntry::clone(entry)));
            }
            _ => {}
        }
        Ok(())
    }

    fn put_queue(&mut self, name: &str, entry: Option<QueueEntry>) {
        if self.queues.by_name.get(name).map(|before| before.id) != entry.as_ref().map(|entry| entry.id) {
            self.pools = None;
        }
        self.readers = None;
        let shares = || self.shares().map(|share| (share.id, share.name.as_str())).collect::<Vec<_>>();
        let site = self.queue_data.get(name).map(|data| Site::new(data, &shares())).unwrap_or_default().into();
        Arc::make_mut(&mut self.queues).put(name, entry.map(|e| (e.id, QueueEntry { site, ..e })), |e| e.id);
    }

    /// Version of the latest change in this view.
    pub fn version(&self) -> u64 {
        self.version
    }

    /// Name of the cluster; empty before it is created.
    pub fn cluster(&self) -> &str {
        &self.cluster
    }

    /// The queue or pool with this name.
    pub fn queue(&self, name: &str) -> Option<&QueueEntry> {
        self.queues.by_name.get(&*pool::name_of(name)).map(|entry| &**entry)
    }

    /// `None` if the queue was deleted.
    pub fn queue_by_id(&self, id: u32) -> Option<&QueueEntry> {
        self.queues.by_id.get(&id).map(|entry| &**entry)
    }

    /// All queues, but no pools.
    pub fn queues(&self) -> impl Iterator<Item = &QueueEntry> {
        self.queues.values().filter(|queue| !queue.is_pool())
    }

    pub fn queues_of(&self, pool: u32) -> impl Iterator<Item = &QueueEntry> {
        let queues = self.pools.iter().filter_map(move |pools| pools.queues_of.get(&pool)).flatten();
        queues.filter_map(|&queue| self.queue_by_id(queue))
    }

    /// Whether jobs that were sent to this queue or pool may run at `queue`.
    pub fn is_in(&self, queue: u32, pool: u32) -> bool {
        let mut pools = self.pools.iter().filter_map(|pools| pools.pools_of.get(&queue)).flatten();
        queue == pool || pools.any(|&other| other == pool)
    }

    /// The queues that read from a storage.
    pub fn readers(&self, storage: &str) -> impl Iterator<Item = &QueueEntry> {
        let queues = self.readers.as_ref().and_then(|readers| readers.get(storage));
        queues.into_iter().flatten().filter_map(|&queue| self.queue_by_id(queue))
    }

    /// By the name of the queue.
    pub fn outages(&self) -> &BTreeMap<String, Outages> {
        &self.outages
    }

    pub fn is_removed(&self, node: u32) -> bool {
        self.removed_nodes.contains(&node)
    }

    pub fn last_backup_ms(&self) -> Option<u64> {
        self.last_backup_ms
    }

    /// All decisions about queues and machines by name, also those that have ended.
    pub fn exclusions(&self) -> &BTreeMap<String, Exclusion> {
        &self.exclusions
    }

    /// The decision that holds for a machine at a queue, and its name. That about the machine comes first.
    pub fn exclusion(&self, queue: &str, machine: &str, now_ms: u64) -> Option<(&str, &Exclusion)> {
        if self.exclusions.is_empty() {
            return None;
        }
        let of = |machine| self.exclusions.get_key_value(&exclusion::name(queue, machine));
        let (whole, own) = (of("").filter(|(_, e)| e.holds(now_ms)), of(machine).filter(|(_, e)| e.holds(now_ms)));
        // An operator's word on the queue overrules what the cluster has found out about one of its machines.
        let is_overruled = whole.is_some_and(|(_, whole)| whole.state != State::Failing);
        let own = own.filter(|(_, own)| own.state != State::Failing || !is_overruled);
        own.or(whole).map(|(name, exclusion)| (name.as_str(), exclusion))
    }

    pub fn has_exclusions(&self) -> bool {
        !self.exclusions.is_empty()
    }

    /// Whether a machine at a queue gets no work but probes.
    pub fn is_excluded(&self, queue: &str, machine: &str, now_ms: u64) -> bool {
        self.exclusion(queue, machine, now_ms).is_some_and(|(_, exclusion)| exclusion.state != State::Included)
    }

    /// Whether a queue accepts submissions at `now_ms`. A pool does if one of its queues does.
    pub fn takes_jobs(&self, queue: &QueueEntry, now_ms: u64) -> bool {
        match queue.is_pool() {
            true => self.queues_of(queue.id).any(|queue| queue.takes_jobs(now_ms)),
            false => queue.takes_jobs(now_ms),
        }
    }

    /// Whether jobs can wait in a closed queue or pool without disturbing its sites. A draining queue still leases its own
    /// jobs, but not those of pools.
    pub fn is_offline(&self, queue: &QueueEntry, now_ms: u64) -> bool {
        match queue.is_pool() {
            true => self.queues_of(queue.id).any(|queue| !queue.takes_jobs(now_ms)),
            false => queue.state_at(now_ms) == QueueState::Offline,
        }
    }

    /// The queue itself, and its pools while its workers may take their jobs.
    pub fn sources(&self, queue: u32, now_ms: u64) -> Vec<u32> {
        let pools = self.pools.iter().filter_map(|pools| pools.pools_of.get(&queue)).flatten();
        let pools = pools.filter(|_| self.queue_by_id(queue).is_some_and(|queue| queue.is_open(now_ms)));
        std::iter::once(&queue).chain(pools).copied().collect()
    }

    /// An empty name means "Undefined".
    pub fn share(&self, name: &str) -> Option<&ShareEntry> {
        let name = if name.is_empty() { SHARE_UNDEFINED } else { name };
        self.shares.by_name.get(name).map(|entry| &**entry)
    }

    /// `None` if the share was deleted.
    pub fn share_by_id(&self, id: u32) -> Option<&ShareEntry> {
        self.shares.by_id.get(&id).map(|entry| &**entry)
    }

    pub fn shares(&self) -> impl ExactSizeIterator<Item = &ShareEntry> {
        self.shares.values()
    }

    /// How many jobs may use a [limit](moso_proto::object::LIMIT) at once; 0: any number.
    pub fn limit(&self, name: &str) -> u64 {
        self.users.by_name.get(name).map_or(0, |entry| entry.user.max_running)
    }

    /// Maximum number of jobs with this limit that may start in a minute; 0: no maximum.
    pub fn starts_per_min(&self, limit: &str) -> u64 {
        self.users.by_name.get(limit).map_or(0, |entry| entry.user.starts_per_min)
    }

    /// All users with their own limits, by name.
    pub fn users(&self) -> impl ExactSizeIterator<Item = &UserEntry> {
        self.users.values()
    }

    /// The debug command for a job's pilot.
    pub fn debug_command(&self, job: u64) -> Option<&str> {
        self.debug.get(&job).map(String::as_str)
    }

    /// The fields that operators override in a queue's data for pilots.
    pub fn queue_data(&self, queue: &str) -> Option<&Map<String, Value>> {
        self.queue_data.get(queue)
    }

    pub fn timeouts(&self) -> &Timeouts {
        &self.timeouts
    }

    pub fn rules(&self) -> &Rules {
        &self.rules
    }

    /// Whether the setting has been given a value.
    pub fn is_set(&self, schema: &Schema) -> bool {
        self.settings.contains_key(schema.name)
    }

    /// The setting's value, or its default.
    pub fn setting(&self, schema: &Schema) -> u64 {
        self.settings.get(schema.name).copied().unwrap_or(schema.default)
    }

    /// For how long ended tasks are kept.
    pub fn kept_days(&self) -> setting::KeptDays {
        setting::KeptDays::new(|schema| self.settings.get(schema.name).copied())
    }

    /// The cluster's feature level ([`moso_proto::level`]).
    pub fn level(&self) -> u32 {
        self.setting(&setting::FEATURE_LEVEL) as u32
    }

    pub fn node(&self, number: u32) -> Option<&Node> {
        self.nodes.get(&number)
    }

    pub fn nodes(&self) -> &BTreeMap<u32, Node> {
        &self.nodes
    }

    /// Empty before the cluster is created.
    pub fn shards(&self) -> &ShardTable {
        &self.shards
    }

    /// The shards that take new tasks.
    pub fn homes(&self) -> &Homes {
        &self.homes
    }

    /// How many of these shards the cluster began with, and how many may have tasks.
    pub fn growth(&self) -> &Growth {
        &self.growth
    }

    /// `None` before the cluster is created.
    pub fn shards_version(&self) -> Option<u64> {
        self.shards_version
    }

    /// Nodes with a replica of the shard, the preferred leader first. Empty if there is no such shard.
    pub fn replicas(&self, shard: ShardId) -> &[u32] {
        usize::from(shard.0)
            .checked_sub(1)
            .and_then(|position| self.shards.replicas.get(position))
            .map_or(&[], Vec::as_slice)
    }
}

fn queue_entry(object: &Object) -> Result<QueueEntry, MetaError> {
    Ok(QueueEntry { id: object.id, name: object.name.clone(), queue: read(object)?, site: Arc::default() })
}

fn readers(queues: &Named<QueueEntry>) -> BTreeMap<String, Vec<u32>> {
    let mut readers = BTreeMap::<String, Vec<u32>>::new();
    for queue in queues.values() {
        queue.storages().for_each(|storage| readers.entry(storage.to_owned()).or_default().push(queue.id));
    }
    readers.values_mut().for_each(Vec::dedup);
    readers
}

fn share_entry(object: &Object) -> Result<ShareEntry, MetaError> {
    let share: Share = read(object)?;
    Ok(ShareEntry { id: object.id, name: object.name.clone(), target: share.target })
}

fn user_entry(object: &Object) -> Result<UserEntry, MetaError> {
    Ok(UserEntry { id: object.id, name: object.name.clone(), user: read(object)? })
}

fn set<K: Ord, V>(map: &mut BTreeMap<K, V>, key: K, value: Option<V>) {
    match value {
        Some(value) => drop(map.insert(key, value)),
        None => drop(map.remove(&key)),
    }
}
