//! Users' recent usage. A user who has used little gets more cores than others of the same share and priority.

use super::usage::{OwnerHash, Usage};
use crate::meta::MetaView;
use moso_proto::object::Subject;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;

/// How often the averages are advanced.
pub const EVERY: Duration = Duration::from_secs(60);
/// A longer gap between writes counts as this long, because a clock may have jumped.
const GAP_MAX: Duration = Duration::from_secs(3_600);
/// Maximum number of users kept, by highest usage. The others count as if they had used nothing.
const USERS_MAX: usize = 1_000;
/// Averages below this are dropped. A job that runs for a minute adds more than this to a day's average.
const LEAST: f64 = 0.000_1;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct DecayedUsage {
    /// When the averages were written, Unix ms.
    at_ms: u64,
    /// Average number of cores in use, by user.
    pub users: BTreeMap<String, f64>,
}

impl DecayedUsage {
    /// The averages, advanced to now. After a long gap between writes, it is unknown what ran meanwhile.
    pub fn advanced(mut self, now_ms: u64, running: &Usage, meta: &MetaView, half_life: Duration) -> DecayedUsage {
        let age = Duration::from_millis(now_ms.saturating_sub(self.at_ms)).min(GAP_MAX);
        let left = |age: Duration| 0.5_f64.powf(age.as_secs_f64() / half_life.as_secs_f64());
        let (old, new) = (left(age), 1.0 - left(age.min(EVERY * 2)));
        self.users.values_mut().for_each(|mean| *mean *= old);
        for (user, used) in running.subjects.iter().filter(|(name, _)| is_user(name)) {
            *self.users.entry(user.clone()).or_default() += used.cost(meta) as f64 * new;
        }
        let mut users: Vec<_> = self.users.into_iter().filter(|(_, mean)| *mean >= LEAST).collect();
        users.sort_by(|(_, a), (_, b)| b.total_cmp(a));
        users.truncate(USERS_MAX);
        let short = |(user, mean): (String, f64)| (user, (mean / LEAST).round() * LEAST);
        DecayedUsage { at_ms: now_ms, users: users.into_iter().map(short).collect() }
    }
}

fn is_user(name: &str) -> bool {
    Subject::of_key(name).is_single_user()
}

/// How much each core of a user counts when users compete: one more than their past average, times their `usage_factor`.
#[derive(Debug, Default)]
pub struct Weights(BTreeMap<OwnerHash, f64>);

impl Weights {
    /// Past usage counts at most this much, so that no user starves.
    const PAST_MAX: f64 = 1_000.0;

    pub fn new(mut means: BTreeMap<String, f64>, meta: &MetaView) -> Self {
        for user in meta.weighted_users().filter(|name| is_user(name)) {
            means.entry(user.to_owned()).or_default();
        }
        let weigh = |(user, mean): (String, f64)| {
            let factor = Some(meta.user(&user).usage_factor).filter(|factor| *factor > 0.0).unwrap_or(1.0);
            (OwnerHash::of(&user), (1.0 + mean).min(Self::PAST_MAX) * factor)
        };
        Weights(means.into_iter().map(weigh).collect())
    }

    pub fn of(&self, owner: OwnerHash) -> f64 {
        self.0.get(&owner).copied().unwrap_or(1.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::dispatch::usage::InUse;

    #[test]
    fn a_factor_multiplies_what_counts_against_a_user() {
        let meta = crate::meta::example::view(
            1,
            &[("user", "ann", r#"{"usage_factor":0.5}"#), ("user", "bob", r#"{"usage_factor":4}"#)],
        );
        let means = [("ann".to_owned(), 9.0), ("eve".to_owned(), 9.5)].into();
        let weights = Weights::new(means, &meta);
        assert_eq!(["ann", "bob", "eve", "new"].map(|user| weights.of(OwnerHash::of(user))), [5.0, 4.0, 10.5, 1.0]);
    }

    #[test]
    fn past_use_counts_half_after_its_half_life() {
        let running = |jobs: &[(&str, u64, u64)]| {
            let mut usage = Usage::default();
            jobs.iter()
                .for_each(|&(user, jobs, cores)| usage.add_leased(user, InUse { jobs, cores: jobs * cores, gpus: 0 }));
            usage
        };
        let hour = Duration::from_secs(3_600);
        let mut decayed = DecayedUsage::default();
        let mut now_ms = 1_700_000_000_000;
        for _ in 0..60 {
            decayed = decayed.advanced(
                now_ms,
                &running(&[("ann", 20, 1), ("ann", 10, 8), ("limit:x", 9, 1), ("group:g", 9, 2)]),
                &MetaView::default(),
                hour,
            );
            now_ms += 60_000;
        }
        let ann = decayed.users["ann"];
        assert!((49.0..52.0).contains(&ann) && decayed.users.len() == 1, "{decayed:?}");
        decayed = decayed.advanced(now_ms + 3_600_000, &running(&[("bob", 1, 1)]), &MetaView::default(), hour);
        assert!((decayed.users["ann"] - ann / 2.0).abs() < 1.0 && decayed.users["bob"] < 0.1, "{decayed:?}");
        decayed = decayed.advanced(now_ms + 100 * 3_600_000, &running(&[]), &MetaView::default(), hour);
        assert!((decayed.users["ann"] - ann / 4.0).abs() < 1.0, "{decayed:?}");
        for hours in 101..130 {
            decayed = decayed.advanced(now_ms + hours * 3_600_000, &running(&[]), &MetaView::default(), hour);
        }
        assert_eq!(decayed.users, BTreeMap::new());
    }
}
