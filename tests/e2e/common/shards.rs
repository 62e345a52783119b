//! Brings tasks into several shards. In a new cluster, shard 1 is the home of every queue.

use moso_client::Submission;
use moso_client::proto::id::{ShardId, TaskId, name_shard};
use moso_client::v1::TaskSpec;

/// Gives a submission a new ID that names a shard. A task with a key ignores that.
pub fn in_shard(submission: Submission, shard: u16) -> Submission {
    submission.with_id(name_shard(Submission::new(TaskSpec::default()).id(), ShardId(shard)))
}

/// The shard of a task or a job.
pub fn shard_of(id: u64) -> u16 {
    TaskId(id).shard().unwrap().0
}
