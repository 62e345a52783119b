//! The operator's objects, which the meta group stores as JSON: queues, shares, users, time-outs, retry rules,
//! settings, nodes and the shard table. Unknown fields are refused, so that typing errors do not go unnoticed.

pub mod outages;
mod queue_config;
pub mod share_rules;
mod subject;
pub mod user;

pub use crate::rules::Rules;
pub use crate::shards::ShardTable;
use crate::state::JobState;
pub use queue_config::QueueConfig;
use serde::{Deserialize, Serialize};
pub use subject::{EVERY_GROUP, EVERYBODY, GROUP, LABEL, LIMIT, Subject};
pub use user::{Limits, User};

/// The kinds of objects, by their names in the API.
pub mod kind {
    /// [`super::Queue`].
    pub const QUEUE: &str = "queue";
    /// [`super::Share`].
    pub const SHARE: &str = "share";
    /// [`super::User`].
    pub const USER: &str = "user";
    /// [`super::Timeouts`]. There is one, named `default`.
    pub const TIMEOUTS: &str = "timeouts";
    /// [`super::Rules`]. There is one, named `default`.
    pub const RULES: &str = "rules";
    /// [`super::Setting`].
    pub const SETTING: &str = "setting";
    /// [`super::Node`], named by its number.
    pub const NODE: &str = "node";
    /// [`super::ShardTable`]. There is one, named `table`.
    pub const SHARDS: &str = "shards";
    /// [`crate::homes::Homes`]. There is one, named `table`.
    pub const HOMES: &str = "homes";
    /// Fields that override those in the queue data for pilots. Named after the queue.
    pub const PANDA_QUEUE: &str = "panda_queue";
    /// [`super::share_rules::ShareRules`]. There is one, named `default`.
    pub const SHARE_RULES: &str = "share_rules";
    /// [`super::outages::Outages`]. Named after the queue.
    pub const OUTAGES: &str = "outages";
    /// [`crate::backup::LastBackup`]. There is one, named `last`.
    pub const BACKUP: &str = "backup";

    /// The kinds that operators may change.
    pub fn all() -> Vec<&'static str> {
        let basic = [QUEUE, SHARE, USER, TIMEOUTS, RULES, SETTING, NODE, SHARDS, HOMES, PANDA_QUEUE];
        [&basic[..], &[SHARE_RULES, crate::exclusion::KIND, OUTAGES, BACKUP]].concat()
    }

    /// A task of a PanDA client, and the moso tasks with its jobs.
    pub const PANDA_TASK: &str = "panda_task";
    /// The parameters of such a task, stored separately because they are large.
    pub const PANDA_PARAMS: &str = "panda_params";
    /// A debug command for a job's pilot, and its output. Named after the job.
    pub const PANDA_DEBUG: &str = "panda_debug";
    /// A user's secrets.
    pub const PANDA_SECRETS: &str = "panda_secrets";
    /// An uploaded file: hash of its content, size and expiry.
    pub const PANDA_FILE: &str = "panda_file";
    /// The latest reports of a Harvester instance, and commands for it.
    pub const PANDA_HARVESTER: &str = "panda_harvester";
    /// Who is told when a task ends. Named after the task.
    pub const NOTIFY: &str = "notify";
    /// How many cores users have used lately. There is one, named `default`.
    pub const PAST_USE: &str = "past_use";
    /// The kinds that nodes keep for users, most of them for PanDA's API. They are private and have no history.
    pub const PANDA: [&str; 8] =
        [PANDA_TASK, PANDA_PARAMS, PANDA_DEBUG, PANDA_SECRETS, PANDA_FILE, PANDA_HARVESTER, NOTIFY, PAST_USE];
}

/// Whether a queue takes submissions and gives out leases (PanDA's queue states).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum QueueState {
    /// Takes submissions and gives out leases.
    #[default]
    Online,
    /// Does neither.
    Offline,
    /// Takes no submissions, but still gives out its jobs: the queue is draining.
    Brokeroff,
    /// Takes submissions, but gives out no leases. Running jobs continue.
    Paused,
    /// As online, but only test jobs are leased.
    Test,
    /// As online. In PanDA, brokerage sets the number of slots.
    Standby,
}

/// A computing site's queue.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Queue {
    /// Whether it accepts and gives out work.
    pub state: QueueState,
    /// The reason for its state, for people.
    pub reason: String,
    /// When `state` returns to online, Unix ms; 0: never.
    pub until_ms: u64,
    /// A lease expires this long after its last heartbeat. 15,000..=86,400,000 ms.
    pub lease_ttl_ms: u32,
    /// Interval at which workers send heartbeats; at most half of the lease.
    pub heartbeat_ms: u32,
    /// Jobs leased at once in the whole cluster; 0: no limit.
    pub max_running: u64,
    /// Memory that its workers offer; 0: unknown. Keeps jobs of [pools](crate::pool) away that need more, and explains
    /// why jobs wait. The same is true of the next two.
    pub max_memory_mib: u32,
    /// Longest run time that its workers allow, s; 0: unknown.
    pub max_wall_time_s: u32,
    /// Tags that its workers offer.
    pub tags: Vec<String>,
}

impl Queue {
    /// The queue as it is at `now_ms`: online and without a reason, once `until_ms` has passed.
    pub fn at(self, now_ms: u64) -> Queue {
        match (1..=now_ms).contains(&self.until_ms) {
            true => Queue { state: QueueState::Online, reason: String::new(), until_ms: 0, ..self },
            false => self,
        }
    }

    /// The site whose storage its workers use, as the tag `rse:NAME` says.
    pub fn rse(&self) -> Option<&str> {
        self.config().storages().next()
    }

    /// The settings in its tags.
    pub fn config(&self) -> QueueConfig<'_> {
        QueueConfig::new(&self.tags)
    }
}

impl Default for Queue {
    fn default() -> Self {
        Queue {
            state: QueueState::Online,
            reason: String::new(),
            until_ms: 0,
            lease_ttl_ms: 60_000,
            heartbeat_ms: 15_000,
            max_running: 0,
            max_memory_mib: 0,
            max_wall_time_s: 0,
            tags: Vec::new(),
        }
    }
}

/// A share of the resources (PanDA's global shares). `A/B` is part of the share `A` if there is one.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Share {
    /// Target, relative to those of the shares beside it.
    pub target: f64,
}

/// The share of which this one is a part.
pub fn share_above(name: &str, exists: impl Fn(&str) -> bool) -> Option<&str> {
    let above = std::iter::successors(name.rsplit_once('/'), |(above, _)| above.rsplit_once('/'));
    above.map(|(above, _)| above).find(|above| exists(above))
}

/// Newer fields are only written when used, so that existing objects keep their stored form.
fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// What happens after a time-out.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum TimeoutAction {
    /// The job is closed (PanDA kill codes 2, 4, 51).
    Close,
    /// The attempt fails with a dispatcher error, and is retried while attempts remain.
    Fail,
}

/// Where the time starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum TimeoutSince {
    /// At the last change of state.
    Change,
    /// When the job became ready, or started.
    Creation,
}

/// A row of the time-out table. Of the rows that match a job's state, label and queue, the first
/// [by precedence](Timeouts::by_precedence) applies.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Timeout {
    /// The job's state.
    pub state: JobState,
    /// The job's label; empty: any.
    #[serde(default)]
    pub label: String,
    /// The job's queue; empty: any.
    #[serde(default)]
    pub queue: String,
    /// Limit in seconds; 0: no limit.
    pub limit_s: u64,
    /// Where the time starts.
    pub since: TimeoutSince,
    /// What happens after the time-out.
    pub action: TimeoutAction,
    /// PanDA's kill code or dispatcher error code to record.
    pub code: u32,
}

/// The time-out table.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Timeouts {
    /// The rows. Those with different [`TimeoutSince`] apply independently.
    pub rows: Vec<Timeout>,
}

impl Default for Timeouts {
    fn default() -> Self {
        Self::founding().in_force()
    }
}

impl Timeouts {
    /// The table that a new cluster stores (rows A40-A57 of PanDA's watchdogs). Never change it: all replicas must
    /// store equal bytes.
    pub fn founding() -> Self {
        use JobState::*;
        use TimeoutAction::*;
        use TimeoutSince::*;
        const HOUR: u64 = 3600;
        const DAY: u64 = 24 * HOUR;
        let row = |state, label: &str, limit_s, since, action, code| Timeout {
            state,
            label: label.to_owned(),
            queue: String::new(),
            limit_s,
            since,
            action,
            code,
        };
        let mut rows = vec![
            row(Pending, "", HOUR, Creation, Close, 4),
            row(Assigned, "managed", 12 * HOUR, Change, Close, 51),
            row(Activated, "managed", 2 * DAY, Change, Close, 51),
            row(Activated, "user", 12 * HOUR, Change, Close, 51),
            row(Sent, "", HOUR / 2, Change, Fail, 102),
            row(Starting, "", 48 * HOUR, Change, Fail, 105),
            row(Holding, "user", 3 * HOUR, Change, Fail, 103),
            row(Holding, "panda", 3 * HOUR, Change, Fail, 103),
            row(Holding, "", 48 * HOUR, Change, Fail, 103),
            row(Transferring, "user", 2 * HOUR, Change, Fail, 104),
            row(Transferring, "", 6 * DAY, Change, Fail, 101),
            row(Throttled, "", 7 * DAY, Change, Close, 2),
            row(Defined, "", 7 * DAY, Creation, Close, 2),
            row(Assigned, "", 7 * DAY, Creation, Close, 2),
            row(Waiting, "", 7 * DAY, Creation, Close, 2),
            row(Activated, "", 7 * DAY, Creation, Close, 2),
        ];
        for state in [Sent, Starting, Running, Holding, Transferring, Merging] {
            rows.push(row(state, "", 21 * DAY, Creation, Close, 2));
        }
        Timeouts { rows }
    }

    /// The rows that apply. A time-out ends an attempt, not the work, so rows of the [`founding`](Self::founding) table
    /// that close jobs do not count. Once an operator has changed the table, its first row is gone, and those that
    /// close jobs were set by somebody.
    pub fn in_force(mut self) -> Self {
        let founding = Self::founding().rows;
        if self.rows.contains(&founding[0]) {
            self.rows.retain(|row| row.action == TimeoutAction::Fail || !founding.contains(row));
        }
        self
    }

    /// The rows in order of precedence: those of a queue first, then those of a label. Others keep their order.
    pub fn by_precedence(mut self) -> Self {
        self.rows.sort_by_key(|row| (row.queue.is_empty(), row.label.is_empty()));
        self
    }
}

/// The value of a setting. [`crate::setting`] has names, units and ranges.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Setting {
    /// Value, in the setting's unit.
    pub value: u64,
}

/// A node, by the addresses at which all others reach it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Node {
    /// host:port for gRPC.
    pub api: String,
    /// host:port for other nodes.
    pub peer: String,
    /// host:port for HTTP.
    pub http: String,
    /// Failure zone, such as a rack.
    #[serde(default)]
    pub zone: String,
    /// Whether its replicas and leaderships must move to other nodes.
    #[serde(default)]
    pub drain: bool,
}

/// Why an object's JSON is invalid.
///
/// The texts are written to the audit log, which all replicas must hold with equal bytes: never change them.
#[derive(Debug, thiserror::Error)]
pub enum ObjectError {
    /// Unknown kind.
    #[error(
        "no kind of object is named {0:?}; there are queue, share, user, timeouts, setting, node, shards, panda_queue"
    )]
    Kind(String),
    /// The JSON does not match the kind.
    #[error("not a {kind}: {error}")]
    Json {
        /// The kind of object.
        kind: String,
        /// The parser's message.
        error: String,
    },
    /// A field is out of range.
    #[error("{0}")]
    Range(String),
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waiting_ends_no_work_unless_an_operator_says_so() {
        assert!(
            Timeouts::default().rows.iter().all(|row| row.action == TimeoutAction::Fail && row.state >= JobState::Sent)
        );
        let own = Timeout { limit_s: 5, ..Timeouts::founding().rows[2].clone() };
        let mut rows = Timeouts::founding().rows;
        rows.insert(0, own.clone());
        assert_eq!(Timeouts { rows }.in_force().rows[0], own);
    }
}
