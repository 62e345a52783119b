//! Feature levels: what may appear in a cluster's logs and objects.
//!
//! While a cluster is upgraded, nodes of several versions run side by side. A new kind of command, setting or field
//! must not reach a node that cannot read it. So each has a feature level, and is refused until the cluster has reached
//! that level. The cluster automatically moves to the highest level that all its nodes support, and never back: from
//! then on, nodes that do not support this level cannot run in it.

/// Highest level that this version supports.
pub const LEVEL: u32 = 10;

/// Level of a cluster that has not recorded one.
pub const FIRST: u32 = 1;

/// Since this level, the cluster records its level.
pub const LEVELS: u32 = 2;

/// Since this level, there is an audit log, and users can be rate-limited and locked.
pub const AUDIT: u32 = 2;

/// Since this level, PanDA's API is available, and results can carry a pilot's full report.
pub const PANDA: u32 = 2;

/// Since this level, tasks of PanDA's clients can have long lists of files, which are kept apart from the task.
pub const LONG_TASKS: u32 = 3;

/// Since this level, ended jobs can run again, and running jobs can be held or finished: they end, but nothing follows.
pub const AGAIN: u32 = 4;

/// Since this level, tasks can wait for others and run a few jobs first, jobs can move to other queues, a job can be
/// ready in several queues, messages tell of a task's end, and shards remember in which order jobs and tasks ended.
pub const PLANS: u32 = 5;

/// Since this level, arrays have numbers left for more jobs, what users have used lately counts, and limits can
/// hold for the jobs that start in a minute.
pub const GROWTH: u32 = 6;

/// Since this level, neighbouring jobs that end together share a row of the archive.
pub const PACKS: u32 = 7;

/// Since this level, a task can have steps, and its files and notifications are kept in the data shards.
pub const STEPS: u32 = 8;

/// Since this level, a shard notes the jumps of its time, and sets it back when a wrong clock is corrected.
pub const CLOCKS: u32 = 8;

/// Since this level, a job's class says which workers can run it and which it prefers, every attempt is kept, failing
/// queues and machines are excluded, and caps hold for groups and cores.
pub const PLACEMENT: u32 = 8;

/// Since this level, a cluster adds shards as nodes join.
pub const MORE_SHARDS: u32 = 8;

/// Since this level, a shard counts how often a job was returned or lost its worker, queues have downtimes, tasks can
/// allow their attempts to overlap, and nodes issue tokens for workers.
pub const OUTAGES: u32 = 9;

/// Since this level, the cluster records its last backup.
pub const BACKUPS: u32 = 9;

/// Since this level, nodes compare the ready jobs of all shards, tasks can limit their running jobs, GPUs count in caps
/// and shares, and calls between nodes have an encoding that can grow.
pub const SCHEDULER: u32 = 9;

/// Since this level, plain tasks can have a unique key, tasks carry a trace context, and a job can ask to run again
/// after a delay.
pub const TYPED_JOBS: u32 = 9;

/// Since this level, an update about a task's parent is ignored if the task was resumed after the update was prepared.
pub const PARENT_ROUNDS: u32 = 9;

/// Since this level, shards keep schedules and submit their tasks.
pub const SCHEDULES: u32 = 9;

/// Since this level, a change of a task can replace the body type of its steps.
pub const BODY_TYPE_CHANGES: u32 = 9;

/// Since this level, nodes fetch the output of running jobs from workers, and keep that of jobs that were killed by force.
pub const LIVE_OUTPUT: u32 = 9;

/// Since this level, finished jobs can run again, and the jobs that have read their outputs are marked as stale.
pub const REDO: u32 = 9;

/// Since this level, a replica may leave the bodies of waiting jobs in its node's log files.
pub const BODIES_IN_LOG: u32 = 9;

/// Since this level, a node sends frequent hints only to the nodes that need them.
pub const TARGETED_HINTS: u32 = 9;

/// Since this level, a shard can list the live and ended jobs of a task together, in the order of their IDs.
pub const ORDERED_LISTS: u32 = 9;

/// Since this level, new tasks of PanDA's clients follow PanDA's rules for templates, splitting and merging, which
/// production tasks need.
pub const PRODUCTION: u32 = 9;

/// Since this level, new tasks of PanDA's clients keep their input files in their shard and are split as in PanDA, and
/// dispatch compares their requirements with the data of queues.
pub const PANDA_SPLITTING: u32 = 10;

/// Since this level, a lease request is filled from several shards, and nodes send each other one call for all of a
/// worker's leases or results.
pub const FILLED_LEASES: u32 = 10;

/// Since this level, all nodes offer the service `Ends`.
pub const PUSHED_ENDS: u32 = 10;

/// Since this level, tasks and their commands can have tagged fields, and one command changes any setting of a task.
pub const TAGGED_FIELDS: u32 = 10;

/// Since this level, a shard can find the jobs that wait for their next attempt.
pub const BACKOFF_QUERY: u32 = 10;

/// Since this level, a shard accepts the end of a task's parent only together with the round in which it was read.
pub const FENCED_PARENT_ENDS: u32 = 10;

/// Since this level, shards index their unsuccessful jobs, retry and delete ended jobs in batches, and record how far the
/// history has been written. Nodes offer the services `Selections` and `WaitingJobs`.
pub const BULK: u32 = 10;

/// Replicas fetch damaged job bodies from each other, and backups contain body files.
pub const BODY_TRANSFERS: u32 = 10;

/// Since this level, workers can be bound to one owner, and read only the files that a leased job needs.
pub const OWN_WORKERS: u32 = 10;

/// Since this level, users can rank their own tasks.
pub const RANKS: u32 = 10;

/// Since this level, an action also reaches the array jobs that are leased while it is on its way to the log.
pub const JOB_RANGES: u32 = 10;
