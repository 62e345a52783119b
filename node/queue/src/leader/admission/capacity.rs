//! Keeps new jobs away from full shards, and from owners who have too many unsuccessful ones.

use crate::Fault;
use crate::meta::MetaView;
use moso_proto::health::FailedPayloads;
use moso_proto::{Code, ShardId, setting};

/// When to retry after a refusal, ms. It is short because clients use the retry to switch to another shard.
const RETRY_MS: u32 = 1_000;

/// Checks that a shard with `live` jobs may get more.
///
/// # Errors
/// If it is full.
pub fn check(shard: ShardId, live: u64, meta: &MetaView) -> Result<(), Fault> {
    let max = meta.setting(&setting::SHARD_JOBS_MAX);
    if live < max {
        return Ok(());
    }
    let text = format!("shard {shard} is full: it has {live} jobs, and the limit is {max}. Try again later");
    Err(Fault { retry_after_ms: RETRY_MS, ..Fault::new(Code::Busy, text) })
}

/// The size of the payloads of an owner's unsuccessful jobs at which submissions are refused.
pub fn failed_bytes_max(meta: &MetaView) -> u64 {
    meta.setting(&setting::USER_FAILED_MIB) << 20
}

/// Checks that an owner may submit. `large` must include the owners who are over their quota.
///
/// # Errors
/// If the payloads of the owner's unsuccessful jobs fill the quota. Waiting does not help, so clients do not retry.
pub fn check_failed(owner: &str, large: &[FailedPayloads], meta: &MetaView) -> Result<(), Fault> {
    let Some(full) = large.iter().find(|kept| kept.owner == owner && kept.bytes >= failed_bytes_max(meta)) else {
        return Ok(());
    };
    let text = format!(
        "the failed and cancelled jobs of user {owner} keep {} MiB of payloads, and the limit is {} MiB: retry them \
         with `moso retry`, remove them with `moso delete`, or ask an operator to raise user_failed_mib",
        full.bytes >> 20,
        failed_bytes_max(meta) >> 20
    );
    Err(Fault::new(Code::TooLarge, text))
}

/// Adds advice to the refusal of a new task, if it has a key.
pub fn with_key_advice(mut full: Fault, key: &str) -> Fault {
    if !key.is_empty() {
        full.message += ", or use another task key (for a PanDA task, another name), because it determines the shard";
    }
    full
}

/// Chooses the next shard that can take new tasks, if `first` cannot. `live` returns a shard's number of live jobs, or `None`
/// if the shard is unavailable.
pub fn alternative(first: ShardId, meta: &MetaView, live: impl Fn(ShardId) -> Option<u64>) -> Option<ShardId> {
    let accepts = |shard: &ShardId| live(*shard).is_some_and(|live| check(*shard, live, meta).is_ok());
    (first.0..=meta.growth().usable).chain(1..first.0).map(ShardId).find(accepts).filter(|shard| *shard != first)
}
