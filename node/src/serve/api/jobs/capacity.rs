//! Limits on live jobs, for each user and each shard.

use super::JobsApi;
use crate::node_state::live::Over;
use moso_proto::{Code, ShardId, setting};
use moso_queue::Fault;
use moso_queue::meta::MetaView;

/// When a user with too many live jobs should retry, ms.
const LIVE_RETRY_MS: u32 = 5_000;

impl JobsApi {
    /// Refuses `jobs` more jobs if the owner would then have too many live ones.
    pub(super) fn check_user_capacity(&self, meta: &MetaView, owner: &str, jobs: u64) -> Result<(), Fault> {
        let cap = meta.user(owner).max_live;
        if cap == 0 {
            return Ok(());
        }
        let node_state = &self.router.node_state;
        let live = node_state.usage.load().user_live.get(owner).copied().unwrap_or(0);
        let over = node_state.live.admit(owner, cap, live, jobs, self.clock.mono_ms());
        over.map_err(|over| match over {
            Over::Ever => {
                let text = format!("user {owner} may have {cap} live jobs, not {jobs}: submit fewer");
                Fault::new(Code::TooLarge, text)
            }
            Over::Now(has) => {
                self.guard.rejections().count("live jobs", owner);
                let text = format!(
                    "user {owner} has {has} live jobs, and {jobs} more would exceed the limit of {cap}: try again when some \
                     have ended"
                );
                Fault { retry_after_ms: LIVE_RETRY_MS, ..Fault::new(Code::Busy, text) }
            }
        })
    }

    /// Refuses jobs for a shard that is full.
    pub(super) fn check_shard_capacity(&self, shard: ShardId, meta: &MetaView) -> Result<(), Fault> {
        let live = self.router.node_state.shard(shard.0).map_or(0, |s| s.status.load().live);
        let max = meta.setting(&setting::SHARD_JOBS_MAX);
        if live < max {
            return Ok(());
        }
        Err(Fault {
            retry_after_ms: 5_000,
            ..Fault::new(
                Code::Busy,
                format!("shard {shard} is full: it has {live} jobs, the limit is {max}. Try again later"),
            )
        })
    }
}
