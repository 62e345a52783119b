//! The rules of the meta group's `apply` that depend on the cluster's level.
//!
//! As in a data shard, all of them hold for new entries, and the entries of earlier releases must keep their effect. That
//! includes the text of a refusal, because the audit log stores it. Never change or remove a condition.

use super::old_users::{ACCOUNT, QUOTA};
use moso_proto::object::kind;
use moso_proto::{exclusion, setting};

/// The kinds of object that earlier releases stored here, and that now belong in the data shards.
pub(super) const MOVED_KINDS: [&str; 3] = [kind::PANDA_TASK, kind::PANDA_FILE, kind::NOTIFY];

/// The settings of level 10, in the order in which a refusal lists them. Level 9 lacks the last one, and all lower levels
/// the last three.
const SETTINGS: [&str; 31] = [
    "sloppy_dispatch_percent",
    "body_bytes_max",
    "archive_days",
    "expiry_breaker_percent",
    "lease_grace_ms",
    "shard_jobs_max",
    "replicas",
    "rebalance",
    "moves_max",
    "feature_level",
    "audit_entries_max",
    "audit_days",
    "past_use_hours",
    "panda_scouts",
    "panda_memory_mib",
    "panda_attempts",
    "panda_input_mib",
    "panda_core_power",
    "task_days",
    "user_tasks_max",
    "user_files_mib",
    "task_wait_s",
    "delete_by_date",
    "retry_elsewhere_s",
    "near_data_s",
    "transfer_wait_s",
    "exclude_failing",
    "probe_every_s",
    "worker_arrival_s",
    "cores_per_gpu",
    "keep_finished_s",
];

/// The level that the meta group's log has reached.
#[derive(Clone, Copy, Debug)]
pub(super) struct Level(pub u32);

impl Level {
    /// `false` for a kind that was introduced later, or merged into another.
    pub fn can_put(self, object_kind: &str) -> bool {
        match object_kind {
            ACCOUNT | QUOTA if self.has_merged_users() => false,
            ACCOUNT | kind::SHARE_RULES | exclusion::KIND => self.0 >= 8,
            QUOTA | kind::OUTAGES | kind::BACKUP => self.0 >= 9,
            _ => true,
        }
    }

    /// `false` if a deletion is refused because of the kind, and not because the object is missing.
    pub fn can_delete(self, object_kind: &str) -> bool {
        match object_kind {
            ACCOUNT | QUOTA if self.has_merged_users() => false,
            QUOTA => self.0 >= 9,
            _ => true,
        }
    }

    /// A user is one object, and not those of [`super::old_users`].
    pub fn has_merged_users(self) -> bool {
        self.0 >= 11
    }

    /// `false` for a limit of users that was introduced later.
    pub fn has_limit(self, field: &str) -> bool {
        match field {
            "max_gpus" => self.0 >= 9,
            "own_workers" => self.0 >= 10,
            _ => true,
        }
    }

    /// The names of the settings that exist.
    pub fn settings(self) -> Vec<&'static str> {
        match self.0 {
            ..=8 => SETTINGS[..SETTINGS.len() - 3].to_vec(),
            9 => SETTINGS[..SETTINGS.len() - 1].to_vec(),
            10 => SETTINGS.to_vec(),
            _ => setting::all().map(|schema| schema.name).collect(),
        }
    }

    /// A queue's name can be that of a pool.
    pub fn has_pools(self) -> bool {
        self.0 >= 5
    }

    /// What users and their programs write has limits of its own.
    pub fn limits_users_objects(self) -> bool {
        self.0 >= 8
    }

    /// Entries of the audit log age by the time that the cluster has run, unless the operator prefers dates.
    pub fn ages_by_running_time(self) -> bool {
        self.0 >= 8
    }

    /// The cluster adds shards as nodes join.
    pub fn adds_shards(self) -> bool {
        self.0 >= 8
    }
}

/// Whether objects of this kind may use the room that is kept for operators. The tasks of earlier releases must be able to
/// end, however many there are.
pub(super) fn may_fill_reserve(object_kind: &str) -> bool {
    object_kind == kind::PANDA_TASK
}
