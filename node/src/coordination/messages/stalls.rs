//! Finds the tasks that have had no running job for `task_wait_s`. Only the shard's leader counts that time, so a new
//! leader begins anew.

use crate::coordination::router::Router;
use crate::local_shards::query::peek;
use moso_proto::setting;
use moso_queue::records::command::Update;
use std::collections::HashMap;
use std::time::Duration;
use tokio::time::Instant;

/// Looks at the tasks within one `task_wait_s`. A job that runs between two of them shows by its end.
const LOOKS: u32 = 100;

#[derive(Default)]
pub struct Stalls {
    looked: Option<Instant>,
    /// For each shard and idle task, how many of its jobs had ended, and since when.
    idle: HashMap<(u16, u64), (u32, Instant)>,
}

impl Stalls {
    /// Does nothing if the last look was a short time ago.
    pub async fn look(&mut self, router: &Router) {
        let (meta, now) = (router.node_state.meta.load_full(), Instant::now());
        let wait = Duration::from_secs(meta.setting(&setting::TASK_WAIT_S));
        if self.looked.is_some_and(|looked| now < looked + wait / LOOKS) {
            return;
        }
        self.looked = Some(now);
        let before = std::mem::take(&mut self.idle);
        for shard in router.node_state.led_here().map(|slot| slot.shard).collect::<Vec<_>>() {
            let idle = peek(&router.local, shard, |s| s.machine.idle_tasks().collect::<Vec<_>>()).await;
            for (task, ended) in idle.unwrap_or_default() {
                let same = before.get(&(shard, task)).filter(|(known, _)| *known == ended);
                let since = same.map_or(now, |(_, since)| *since);
                if now < since + wait || router.update(shard, Update::Stalled { task }).await.is_err() {
                    self.idle.insert((shard, task), (ended, since));
                }
            }
        }
    }
}
