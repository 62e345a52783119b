//! Users' recent usage, for fair share: a user who has used little gets more turns than others of the same share and
//! priority.
//!
//! The node that leads the meta group averages each user's running jobs; after some hours (`past_use_hours`) a job
//! counts half as much. It keeps the averages in an object of this group, from which all nodes read them.

use super::router::Router;
use crate::shards::query::MetaQueryCall;
use moso_proto::object::LIMIT;
use moso_proto::object::kind::PAST_USE;
use moso_proto::{Code, level, setting};
use moso_queue::Fault;
use moso_queue::meta::MetaCommand;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::sleep;

const EVERY: Duration = Duration::from_secs(60);
/// A longer gap between writes counts as this long, because a clock may have jumped.
const GAP_MAX: Duration = Duration::from_secs(3_600);
/// Pause after a failure, such as an election.
const RETRY_PAUSE: Duration = Duration::from_secs(5);
const NAME: &str = "default";
/// Maximum number of users kept, by highest usage. The others count as if they had used nothing.
const USERS_MAX: usize = 1_000;
/// Averages below this are dropped. A job that runs for a minute adds more than this to a day's average.
const LEAST: f64 = 0.000_1;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct DecayedUsage {
    /// When the averages were written, Unix ms.
    at_ms: u64,
    /// Average number of running jobs, by user.
    users: BTreeMap<String, f64>,
}

impl DecayedUsage {
    /// The averages, advanced to now. After a long gap between writes, it is unknown what ran meanwhile.
    fn advanced(mut self, now_ms: u64, running: &BTreeMap<String, u64>, half_life: Duration) -> DecayedUsage {
        let age = Duration::from_millis(now_ms.saturating_sub(self.at_ms)).min(GAP_MAX);
        let left = |age: Duration| 0.5_f64.powf(age.as_secs_f64() / half_life.as_secs_f64());
        let (old, new) = (left(age), 1.0 - left(age.min(EVERY * 2)));
        self.users.values_mut().for_each(|mean| *mean *= old);
        for (user, &jobs) in running.iter().filter(|(user, _)| !user.starts_with(LIMIT)) {
            *self.users.entry(user.clone()).or_default() += jobs as f64 * new;
        }
        let mut users: Vec<_> = self.users.into_iter().filter(|(_, mean)| *mean >= LEAST).collect();
        users.sort_by(|(_, a), (_, b)| b.total_cmp(a));
        users.truncate(USERS_MAX);
        let short = |(user, mean): (String, f64)| (user, (mean / LEAST).round() * LEAST);
        DecayedUsage { at_ms: now_ms, users: users.into_iter().map(short).collect() }
    }
}

/// Runs until the node stops.
pub async fn run(router: Arc<Router>) {
    loop {
        let done = look(&router).await;
        sleep(if done.is_ok() { EVERY } else { RETRY_PAUSE }).await;
    }
}

async fn look(router: &Router) -> Result<(), Fault> {
    let node_state = &router.node_state;
    let meta = node_state.meta.load_full();
    let hours = meta.setting(&setting::PAST_USE_HOURS);
    if hours == 0 || meta.level() < level::GROWTH {
        node_state.past_usage.store(Arc::default());
        return Ok(());
    }
    let found = router.meta_query(&MetaQueryCall::Get { kind: PAST_USE.into(), name: NAME.into() }).await?;
    let read = |json: &str| serde_json::from_str(json).map_err(|error| Fault::new(Code::Internal, error.to_string()));
    let mut decayed: DecayedUsage = found.first().map_or(Ok(DecayedUsage::default()), |object| read(&object.json))?;
    if node_state.meta_leader.load(Ordering::Relaxed) == node_state.node {
        let running = &node_state.usage.load().user_leased;
        let is_idle = decayed.users.is_empty() && running.is_empty();
        decayed = decayed.advanced(node_state.clock.wall_ms(), running, Duration::from_secs(hours * 3_600));
        if !is_idle {
            let json = serde_json::to_string(&decayed).expect("texts and numbers are JSON");
            let (kind, name, author) = (PAST_USE.into(), NAME.into(), "moso".into());
            let command = MetaCommand::Put { kind, name, json, expected_version: None, author };
            router.meta_command(command.encode().into()).await?;
        }
    }
    let whole = decayed.users.into_iter().map(|(user, mean)| (user, mean as u64)).filter(|(_, jobs)| *jobs > 0);
    node_state.past_usage.store(Arc::new(whole.collect()));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn past_use_counts_half_after_its_half_life() {
        let running = |jobs: &[(&str, u64)]| jobs.iter().map(|(user, jobs)| ((*user).to_owned(), *jobs)).collect();
        let hour = Duration::from_secs(3_600);
        let mut decayed = DecayedUsage::default();
        let mut now_ms = 1_700_000_000_000;
        for _ in 0..60 {
            decayed = decayed.advanced(now_ms, &running(&[("ann", 100), ("limit:x", 9)]), hour);
            now_ms += 60_000;
        }
        let ann = decayed.users["ann"];
        assert!((49.0..52.0).contains(&ann) && decayed.users.len() == 1, "{decayed:?}");
        decayed = decayed.advanced(now_ms + 3_600_000, &running(&[("bob", 1)]), hour);
        assert!((decayed.users["ann"] - ann / 2.0).abs() < 1.0 && decayed.users["bob"] < 0.1, "{decayed:?}");
        decayed = decayed.advanced(now_ms + 100 * 3_600_000, &running(&[]), hour);
        assert!((decayed.users["ann"] - ann / 4.0).abs() < 1.0, "{decayed:?}");
        for hours in 101..130 {
            decayed = decayed.advanced(now_ms + hours * 3_600_000, &running(&[]), hour);
        }
        assert_eq!(decayed.users, BTreeMap::new());
    }
}
