//! What the rest of a node reads of the meta group: typed, immutable, and replaced after each change.

mod changed;

use super::{
    MetaError, MetaMachine, Object, RULES_NAME, SHARDS_NAME, SHARE_UNDEFINED, TIMEOUTS_NAME, USER_DEFAULT, check,
};
use moso_proto::object::{Node, Queue, QueueState, Rules, Setting, ShardTable, Share, Timeouts, User, kind};
use moso_proto::setting::{self, Schema};
use moso_proto::{ShardId, pool};
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};
use std::collections::BTreeMap;
use std::sync::Arc;

/// A queue or [pool] with its number.
#[derive(Clone, Debug, PartialEq)]
pub struct QueueEntry {
    /// Never reused.
    pub id: u32,
    pub name: String,
    pub queue: Queue,
}

impl QueueEntry {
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
    queues: Arc<Named<QueueEntry>>,
    /// `None`: it must be recomputed.
    pools: Option<Arc<Pools>>,
    shares: Arc<Named<ShareEntry>>,
    users: Arc<Named<UserEntry>>,
    user_default: User,
    timeouts: Arc<Timeouts>,
    rules: Arc<Rules>,
    settings: BTreeMap<String, u64>,
    nodes: Arc<BTreeMap<u32, Node>>,
    shards: Arc<ShardTable>,
    shards_version: Option<u64>,
    debug: Arc<BTreeMap<u64, String>>,
    queue_data: Arc<BTreeMap<String, Map<String, Value>>>,
    /// Which of [`LEGACY`] have objects.
    legacy: [bool; 3],
}

/// The kinds of object that the data shards have taken over since [`level::STEPS`](moso_proto::level::STEPS).
const LEGACY: [&str; 3] = [kind::PANDA_TASK, kind::PANDA_FILE, kind::NOTIFY];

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
        Ok(view.of(machine))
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
        Ok(view.of(machine))
    }

    fn of(self, machine: &MetaMachine) -> MetaView {
        let pools = self.pools.clone().unwrap_or_else(|| Pools::new(&self.queues).into());
        let (cluster, legacy) = (machine.cluster().to_owned(), LEGACY.map(|kind| machine.list(kind).next().is_some()));
        MetaView { version: machine.version(), cluster, pools: Some(pools), legacy, ..self }
    }

    /// Whether the meta group may have tasks, uploads or notifications, whichever `kind` names. Otherwise nobody needs to
    /// ask it for them.
    pub fn may_have(&self, kind: &str) -> bool {
        self.level() < moso_proto::level::STEPS || LEGACY.iter().zip(self.legacy).any(|(of, any)| *of == kind && any)
    }

    /// Updates an object; `None`: it was deleted.
    fn put(&mut self, kind: &str, name: &str, object: Option<&Object>) -> Result<(), MetaError> {
        match kind {
            kind::QUEUE => {
                let entry = object.map(queue_entry).transpose()?;
                if self.queues.by_name.get(name).map(|before| before.id) != entry.as_ref().map(|entry| entry.id) {
                    self.pools = None;
                }
                Arc::make_mut(&mut self.queues).put(name, entry.map(|e| (e.id, e)), |e| e.id);
            }
            kind::SHARE => {
                let entry = object.map(share_entry).transpose()?;
                Arc::make_mut(&mut self.shares).put(name, entry.map(|e| (e.id, e)), |e| e.id);
            }
            kind::USER => {
                let entry = object.map(user_entry).transpose()?;
                if name == USER_DEFAULT {
                    self.user_default = entry.as_ref().map(|e| e.user.clone()).unwrap_or_default();
                }
                Arc::make_mut(&mut self.users).put(name, entry.map(|e| (e.id, e)), |e| e.id);
            }
            kind::SETTING => {
                let setting: Option<Setting> = object.map(typed).transpose()?;
                set(&mut self.settings, name.to_owned(), setting.map(|s| s.value));
            }
            kind::NODE => {
                let number = check::node_number(name).unwrap_or_default();
                set(Arc::make_mut(&mut self.nodes), number, object.map(typed).transpose()?);
            }
            kind::TIMEOUTS if name == TIMEOUTS_NAME => {
                let stored: Option<Timeouts> = object.map(typed).transpose()?;
                self.timeouts = Arc::new(stored.unwrap_or_default().in_force());
            }
            kind::RULES if name == RULES_NAME => {
                self.rules = Arc::new(object.map(typed).transpose()?.unwrap_or_default());
            }
            kind::SHARDS if name == SHARDS_NAME => {
                self.shards = Arc::new(object.map(typed).transpose()?.unwrap_or_default());
                self.shards_version = object.map(|object| object.version);
            }
            kind::PANDA_DEBUG => {
                let command: Option<Value> = object.map(typed).transpose()?;
                if let Ok(job) = name.parse() {
                    let command = command.as_ref().and_then(|c| c["command"].as_str()).map(str::to_owned);
                    set(Arc::make_mut(&mut self.debug), job, command);
                }
            }
            kind::PANDA_QUEUE => {
                set(Arc::make_mut(&mut self.queue_data), name.to_owned(), object.map(typed).transpose()?);
            }
            _ => {}
        }
        Ok(())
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

    /// Whether a queue accepts submissions at `now_ms`. A pool does if one of its queues does.
    pub fn takes_jobs(&self, queue: &QueueEntry, now_ms: u64) -> bool {
        match queue.is_pool() {
            true => self.queues_of(queue.id).any(|queue| queue.takes_jobs(now_ms)),
            false => queue.takes_jobs(now_ms),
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

    /// The user's own limits, or those of `*`, or none.
    pub fn user(&self, name: &str) -> &User {
        self.users.by_name.get(name).map_or(&self.user_default, |entry| &entry.user)
    }

    /// The share of jobs that name none: the owner's, or else that of the group, the label or everybody. Empty: none.
    pub fn share_of(&self, owner: &str, group: &str, label: &str) -> &str {
        let names = [owner, &["group:", group].concat(), &["label:", label].concat()];
        let own = names.into_iter().filter_map(|name| Some(&self.users.by_name.get(name)?.user));
        let named = own.chain([&self.user_default]).map(|user| user.share.as_str());
        named.into_iter().find(|share| !share.is_empty() && self.share(share).is_some()).unwrap_or_default()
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

    /// The setting's value, or its default.
    pub fn setting(&self, schema: &Schema) -> u64 {
        self.settings.get(schema.name).copied().unwrap_or(schema.default)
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
    Ok(QueueEntry { id: object.id, name: object.name.clone(), queue: typed(object)? })
}

fn share_entry(object: &Object) -> Result<ShareEntry, MetaError> {
    let share: Share = typed(object)?;
    Ok(ShareEntry { id: object.id, name: object.name.clone(), target: share.target })
}

fn user_entry(object: &Object) -> Result<UserEntry, MetaError> {
    Ok(UserEntry { id: object.id, name: object.name.clone(), user: typed(object)? })
}

fn set<K: Ord, V>(map: &mut BTreeMap<K, V>, key: K, value: Option<V>) {
    match value {
        Some(value) => drop(map.insert(key, value)),
        None => drop(map.remove(&key)),
    }
}

fn typed<T: DeserializeOwned>(object: &Object) -> Result<T, MetaError> {
    check::parse(&object.kind, &object.json)
        .map_err(|e| MetaError::Record { key: format!("{}/{}", object.kind, object.name), error: e.to_string() })
}
