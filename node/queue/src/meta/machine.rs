//! Applies the meta group's commands: checks them, and gives objects their numbers.

use super::old_users::{MERGED_KINDS, merge::merged_users};
use super::replay::{self, Level};
use super::state::{Counters, Key, MetaMachine};
use super::{MetaCommand, MetaError, Object, SHARDS_NAME, SHARE_UNDEFINED, TIMEOUTS_NAME, check, limits};
use moso_proto::object::{Node, ObjectError, Setting, ShardTable, Share, Timeouts, kind};
use moso_proto::shards::{FOUNDING_INCARNATION, node_of};
use moso_proto::{Code, setting};

mod audited;
mod growth;
mod homes;
mod restore;

/// Author of the objects with which a cluster is created.
const AUTHOR_MOSO: &str = "moso";

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MetaReply {
    /// The object after the command. Its JSON is empty if it was deleted. A bootstrap returns the shard table.
    Ok(Object),
    Refused {
        code: Code,
        message: String,
    },
}

struct Refusal {
    code: Code,
    message: String,
}

impl Refusal {
    fn new(code: Code, message: impl Into<String>) -> Self {
        let mut message = message.into();
        if message.len() > limits::MESSAGE_BYTES_MAX {
            message.truncate(message.floor_char_boundary(limits::MESSAGE_BYTES_MAX));
            message.push('…');
        }
        Refusal { code, message }
    }
}

impl From<ObjectError> for Refusal {
    fn from(error: ObjectError) -> Self {
        Refusal::new(Code::Invalid, error.to_string())
    }
}

impl MetaMachine {
    /// Applies a command. `time_ms` is the leader's time in the entry.
    ///
    /// # Errors
    /// [`MetaError::Command`] if the command cannot be decoded, and [`MetaError::Record`] if it needs a damaged object.
    /// Nothing was changed, and the replica must stop.
    pub fn apply(&mut self, time_ms: u64, command: &[u8]) -> Result<MetaReply, MetaError> {
        let result = match MetaCommand::decode(command)? {
            MetaCommand::Put { kind, name, json, expected_version, author } => {
                self.put(time_ms, (kind, name), &json, expected_version, author)
            }
            MetaCommand::Delete { kind, name, expected_version, author } => {
                self.delete(time_ms, (kind, name), expected_version, author)
            }
            MetaCommand::Bootstrap { cluster, nodes, shards } => self.bootstrap(time_ms, cluster, &nodes, &shards),
            MetaCommand::Change { event, kind, name, json, expected_version } => {
                self.change(time_ms, event, (kind, name), json, expected_version)
            }
            MetaCommand::Audit { events } => self.record_events(time_ms, events),
            MetaCommand::AddShards { nodes, version } => self.add_shards(time_ms, nodes, version),
            MetaCommand::UseShards { shards, version } => self.use_shards(time_ms, shards, version),
            MetaCommand::Found { cluster, nodes, shards, level } => {
                self.found(time_ms, cluster, &nodes, &shards, level)
            }
            MetaCommand::Level(level) => {
                if Level(level).has_merged_users() && !self.rules().has_merged_users() {
                    self.merge_users(time_ms)?;
                }
                self.raise_level(time_ms, level)
            }
        };
        Ok(match result {
            Ok(object) => MetaReply::Ok(object),
            Err(Refusal { code, message }) => MetaReply::Refused { code, message },
        })
    }

    /// The level that commands have here ([`moso_proto::level`]).
    pub fn level(&self) -> u32 {
        self.setting(&setting::FEATURE_LEVEL) as u32
    }

    fn rules(&self) -> Level {
        Level(self.level())
    }

    /// Unlike a `Put`, this needs no room, because a cluster that cannot record its level could not serve.
    fn raise_level(&mut self, time_ms: u64, level: u32) -> Result<Object, Refusal> {
        self.check_ready(AUTHOR_MOSO)?;
        let key = (kind::SETTING.to_owned(), setting::FEATURE_LEVEL.name.to_owned());
        let json = check::to_json(&Setting { value: level.max(self.level()).into() });
        Ok(self.record(time_ms, key, json, AUTHOR_MOSO.to_owned(), 0))
    }

    /// Replaces each user's old objects with one. Like the level, this needs no room: the number of objects cannot grow.
    fn merge_users(&mut self, time_ms: u64) -> Result<(), MetaError> {
        for (name, user) in merged_users(self)? {
            let (key, json) = ((kind::USER.to_owned(), name), check::to_json(&user));
            if self.object(&key).is_none_or(|stored| stored.json != json) {
                // Nothing looks a user up by number, so running out of them must not lose the limits.
                let id = self.number_for(&key).unwrap_or_default();
                self.record(time_ms, key, json, AUTHOR_MOSO.to_owned(), id);
            }
        }
        for kind in MERGED_KINDS {
            let names: Vec<String> = self.list(kind).map(|old| old.name.clone()).collect();
            for name in names {
                self.record(time_ms, (kind.to_owned(), name), String::new(), AUTHOR_MOSO.to_owned(), 0);
            }
        }
        Ok(())
    }

    fn put(
        &mut self,
        time_ms: u64,
        key: Key,
        json: &str,
        expected: Option<u64>,
        author: String,
    ) -> Result<Object, Refusal> {
        self.check_ready(&author)?;
        let max = if key.0 == kind::SHARDS { limits::TABLE_BYTES_MAX } else { limits::JSON_BYTES_MAX };
        if json.len() > max {
            return Err(too_large("JSON of an object", max));
        }
        let json = check::canonical(&key.0, &key.1, json, self.rules())?;
        if json.len() > max {
            return Err(too_large("JSON of an object", max));
        }
        if key.0 == kind::SHARDS {
            self.check_table(&check::parse(kind::SHARDS, &json)?)?;
        }
        self.check_version(&key, expected)?;
        if key.0 == kind::HOMES {
            self.check_homes(&check::parse(kind::HOMES, &json)?)?;
        }
        self.check_level(&key, &json)?;
        if key.0 == kind::NODE && check::node_number(&key.1).is_some_and(|id| self.counters().gone_nodes.contains(&id))
        {
            let message = format!("node {} was removed: a number is never used twice, give it another one", key.1);
            return Err(Refusal::new(Code::NumberRetired, message));
        }
        self.check_space(&key, json.len())?;
        let id = self.number_for(&key)?;
        Ok(self.record(time_ms, key, json, author, id))
    }

    fn delete(&mut self, time_ms: u64, key: Key, expected: Option<u64>, author: String) -> Result<Object, Refusal> {
        self.check_ready(&author)?;
        if !self.rules().can_delete(&key.0) || (!is_operators(&key.0) && !kind::PANDA.contains(&key.0.as_str())) {
            return Err(ObjectError::Kind(key.0).into());
        }
        let Some(object) = self.object(&key) else {
            let message = format!("there is no {} named {:?}", key.0, key.1);
            return Err(Refusal::new(Code::NotFound, message));
        };
        let id = object.id;
        self.check_version(&key, expected)?;
        self.check_level(&key, "")?;
        self.check_unused(&key, id)?;
        if key.0 == kind::NODE {
            self.edit_counters(|counters| counters.gone_nodes.push(id));
        }
        Ok(self.record(time_ms, key, String::new(), author, id))
    }

    fn found(
        &mut self,
        time_ms: u64,
        cluster: String,
        nodes: &[(u32, Node)],
        shards: &ShardTable,
        level: u32,
    ) -> Result<Object, Refusal> {
        let is_new = self.cluster().is_empty();
        let table = self.bootstrap(time_ms, cluster, nodes, shards)?;
        if is_new {
            self.raise_level(time_ms, level)?;
        }
        Ok(table)
    }

    fn bootstrap(
        &mut self,
        time_ms: u64,
        cluster: String,
        nodes: &[(u32, Node)],
        shards: &ShardTable,
    ) -> Result<Object, Refusal> {
        if !self.cluster().is_empty() {
            let table = self.get(kind::SHARDS, SHARDS_NAME);
            return Ok(table.cloned().expect("the bootstrap made the table"));
        }
        check_bootstrap(&cluster, nodes, shards)?;
        self.edit_counters(|counters| counters.cluster = cluster);
        let mut make = |kind: &str, name: &str, json: String| {
            let key = (kind.to_owned(), name.to_owned());
            // Numbers start at 1, so a new machine has enough.
            let id = self.number_for(&key).unwrap_or_default();
            self.record(time_ms, key, json, AUTHOR_MOSO.to_owned(), id)
        };
        for (number, node) in nodes {
            make(kind::NODE, &number.to_string(), check::to_json(node));
        }
        let timeouts = check::to_json(&Timeouts::founding());
        make(kind::TIMEOUTS, TIMEOUTS_NAME, timeouts);
        let share = check::to_json(&Share::default());
        make(kind::SHARE, SHARE_UNDEFINED, share);
        Ok(make(kind::SHARDS, SHARDS_NAME, check::to_json(shards)))
    }

    /// Refuses changes before the bootstrap, which sets numbers and nodes.
    fn check_ready(&self, author: &str) -> Result<(), Refusal> {
        if author.len() > limits::AUTHOR_BYTES_MAX {
            return Err(too_large("author", limits::AUTHOR_BYTES_MAX));
        }
        if self.cluster().is_empty() {
            let message = "the cluster is not made yet";
            return Err(Refusal::new(Code::Unavailable, message));
        }
        Ok(())
    }

    fn check_version(&self, key: &Key, expected: Option<u64>) -> Result<(), Refusal> {
        let current = self.object(key).map_or(0, |o| o.version);
        match expected {
            Some(version) if version != current => {
                let found = match current {
                    0 => "does not exist".to_owned(),
                    _ => format!("has version {current}"),
                };
                let message = format!("{} {:?} {found}, not version {version}", key.0, key.1);
                Err(Refusal::new(Code::VersionMismatch, message))
            }
            _ => Ok(()),
        }
    }

    /// The feature level must never fall, because the log may contain commands of that level.
    fn check_level(&self, key: &Key, json: &str) -> Result<(), Refusal> {
        let level = |json: &str| check::parse::<Setting>(kind::SETTING, json).map_or(0, |setting| setting.value);
        let now = self.object(key).filter(|_| key.0 == kind::SETTING && key.1 == setting::FEATURE_LEVEL.name);
        match now.map(|object| level(&object.json)) {
            Some(now) if level(json) < now => {
                let message = format!("the cluster is at feature level {now}, which never falls");
                Err(Refusal::new(Code::Invalid, message))
            }
            _ => Ok(()),
        }
    }

    fn check_space(&self, key: &Key, json_bytes: usize) -> Result<(), Refusal> {
        let old = self.object(key);
        let is_users = !is_operators(&key.0) && self.rules().limits_users_objects();
        if is_users {
            self.check_room(key, json_bytes)?;
        }
        let grows = old.is_none_or(|old| old.json.len() < json_bytes);
        let percent = if is_users && grows && !replay::may_fill_reserve(&key.0) { limits::USERS_PERCENT } else { 100 };
        let [objects_max, bytes_max] =
            [limits::OBJECTS_MAX, limits::JSON_BYTES_TOTAL_MAX].map(|max| max * percent / 100);
        if old.is_none() && self.objects() >= objects_max as u64 {
            let message = format!("there are {objects_max} objects already");
            return Err(Refusal::new(Code::TooLarge, message));
        }
        let rest = self.objects_bytes() - old.map_or(0, |o| o.json.len());
        if rest + json_bytes > bytes_max {
            return Err(too_large("JSON of all", bytes_max));
        }
        Ok(())
    }

    /// Refuses what makes a kind grow beyond its own room.
    fn check_room(&self, key: &Key, json_bytes: usize) -> Result<(), Refusal> {
        let Some(&(kind, objects_max, bytes_max)) = limits::ROOMS.iter().find(|room| room.0 == key.0) else {
            return Ok(());
        };
        let (objects, bytes) = self.list(kind).fold((0, 0), |(objects, bytes), o| (objects + 1, bytes + o.json.len()));
        let old = self.object(key).map(|old| old.json.len());
        let added = json_bytes.saturating_sub(old.unwrap_or(0));
        if old.is_none() && objects >= objects_max || added > 0 && bytes + added > bytes_max {
            let message = format!(
                "the cluster has {objects} objects of kind {kind} with {bytes} bytes, the maximum is {objects_max} with \
                 {bytes_max}: ask an operator"
            );
            return Err(Refusal::new(Code::TooLarge, message));
        }
        Ok(())
    }

    /// The number of shards must stay, and every replica must be on an existing node. Replica ids must not be
    /// reused: each replica keeps its id, or has a higher incarnation than all before.
    fn check_table(&self, table: &ShardTable) -> Result<(), Refusal> {
        let now = self.table();
        let shards = now.replicas.len();
        if table.replicas.len() != shards {
            let asked = table.replicas.len();
            let message = match self.rules().adds_shards() {
                false => {
                    format!("the cluster was made with {shards} shards; the number never changes (asked: {asked})")
                }
                true => format!("the cluster has {shards} shards, not {asked}; it adds more by itself as nodes join"),
            };
            return Err(Refusal::new(Code::Invalid, message));
        }
        for node in table.replicas.iter().flatten() {
            if self.get(kind::NODE, &node.to_string()).is_none() {
                let message = format!("there is no node {node}");
                return Err(Refusal::new(Code::Invalid, message));
            }
        }
        let given = now.last_incarnation.max(FOUNDING_INCARNATION);
        for shard in 1..=shards as u16 {
            let before: Vec<u64> = now.wanted(shard).into_iter().chain(now.leaving(shard).iter().copied()).collect();
            let named = table.wanted(shard).into_iter().chain(table.leaving(shard).iter().copied());
            for replica in named.filter(|replica| !before.contains(replica)) {
                let incarnation = replica as u32;
                if incarnation <= given || incarnation > table.last_incarnation {
                    let message = format!("shard {shard}: replica {replica} may have been another one before");
                    return Err(Refusal::new(Code::Invalid, message));
                }
            }
        }
        if table.last_incarnation < now.last_incarnation {
            return Err(Refusal::new(Code::Invalid, "incarnations that were given stay given"));
        }
        Ok(())
    }

    fn check_unused(&self, key: &Key, id: u32) -> Result<(), Refusal> {
        let used = match (key.0.as_str(), key.1.as_str()) {
            (kind::SHARDS, _) => Some("the shard table cannot be deleted".to_owned()),
            (kind::HOMES, _) => Some("the table of homes cannot be deleted".to_owned()),
            (kind::SHARE, SHARE_UNDEFINED) => Some(format!("jobs without a share are in {SHARE_UNDEFINED:?}")),
            (kind::NODE, _) => {
                let table = self.table();
                let holds = |shard: &u16| {
                    let leaving = table.leaving(*shard).iter().copied();
                    leaving.chain(table.wanted(*shard)).any(|replica| node_of(replica) == id)
                };
                let shard = (1..=table.replicas.len() as u16).find(holds);
                shard.map(|s| format!("node {id} holds a replica of shard {s}: drain it first"))
            }
            _ => None,
        };
        used.map_or(Ok(()), |why| Err(Refusal::new(Code::WrongState, why)))
    }

    fn table(&self) -> ShardTable {
        self.get(kind::SHARDS, SHARDS_NAME)
            .and_then(|object| check::parse(kind::SHARDS, &object.json).ok())
            .unwrap_or_default()
    }

    /// The number of an existing object, or the next free one.
    fn number_for(&mut self, key: &Key) -> Result<u32, Refusal> {
        if let Some(object) = self.object(key) {
            return Ok(object.id);
        }
        let last: fn(&mut Counters) -> &mut u32 = match key.0.as_str() {
            kind::QUEUE => |counters| &mut counters.queue,
            kind::SHARE => |counters| &mut counters.share,
            kind::USER => |counters| &mut counters.user,
            kind::NODE => return Ok(check::node_number(&key.1).unwrap_or_default()),
            _ => return Ok(0),
        };
        let next = self.edit_counters(|counters| {
            let last = last(counters);
            *last = last.checked_add(1)?;
            Some(*last)
        });
        next.ok_or_else(|| Refusal::new(Code::TooLarge, format!("all numbers of kind {} are used", key.0)))
    }
}

/// Whether operators write objects of this kind, or did so in old entries.
fn is_operators(object_kind: &str) -> bool {
    kind::all().contains(&object_kind) || MERGED_KINDS.contains(&object_kind)
}

fn check_bootstrap(cluster: &str, nodes: &[(u32, Node)], shards: &ShardTable) -> Result<(), Refusal> {
    if !(1..=limits::CLUSTER_BYTES_MAX).contains(&cluster.len()) {
        let max = limits::CLUSTER_BYTES_MAX;
        let message = format!("the name of a cluster has 1 to {max} bytes");
        return Err(Refusal::new(Code::Invalid, message));
    }
    if !(1..=limits::NODES_MAX).contains(&nodes.len()) {
        let message = format!("a cluster is made of 1 to {} nodes", limits::NODES_MAX);
        return Err(Refusal::new(Code::Invalid, message));
    }
    let rising = nodes.windows(2).all(|pair| pair[0].0 < pair[1].0);
    if nodes[0].0 == 0 || !rising {
        let message = "node numbers start at 1 and rise";
        return Err(Refusal::new(Code::Invalid, message));
    }
    for (_, node) in nodes {
        check::check_node(node)?;
    }
    check::check_shards(shards)?;
    for node in shards.replicas.iter().flatten() {
        if nodes.binary_search_by_key(node, |n| n.0).is_err() {
            let message = format!("there is no node {node}");
            return Err(Refusal::new(Code::Invalid, message));
        }
    }
    let json = check::to_json(shards);
    if json.len() > limits::TABLE_BYTES_MAX {
        return Err(too_large("the shard table", limits::TABLE_BYTES_MAX));
    }
    Ok(())
}

fn too_large(what: &str, limit: usize) -> Refusal {
    Refusal::new(Code::TooLarge, format!("{what}: at most {limit} bytes"))
}
