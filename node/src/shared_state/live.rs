//! Caps on users' live jobs: those that have not ended, waiting or running.
//!
//! Each leader counts the live jobs of capped users in its shards every 200 ms, and nodes exchange these figures every
//! 100 ms. So a node decides by figures up to 400 ms old, plus the jobs that it has admitted itself since. It does not
//! know what other nodes admitted in that time: a user can exceed the cap by what they submit there within 400 ms. Jobs
//! may also be counted twice, but only briefly: after a second only the figures count.

use moso_queue::dispatch::usage::ByUser;
use parking_lot::Mutex;
use std::collections::BTreeMap;

/// Length of a window, ms. Newly admitted jobs are counted separately for one to two windows, until the figures include
/// them.
const WINDOW_MS: u64 = 500;
/// Maximum users whose recent submissions are counted. It is reached only where callers can choose any name.
const USERS_MAX: usize = 50_000;
const NAME_BYTES_MAX: usize = moso_queue::base::limits::NAME_BYTES_MAX;

/// Jobs of a user admitted recently.
#[derive(Clone, Copy, Debug, Default)]
struct Recent {
    /// The latest window in which any were admitted, and how many.
    window: u64,
    jobs: u64,
    /// Admitted in the window before that.
    before: u64,
}

impl Recent {
    fn at(self, window: u64) -> Recent {
        match window.saturating_sub(self.window) {
            0 => self,
            1 => Recent { window, jobs: 0, before: self.jobs },
            _ => Recent { window, jobs: 0, before: 0 },
        }
    }
}

/// Live jobs reported by other nodes, and jobs recently admitted by this one.
#[derive(Debug, Default)]
pub struct LiveJobs {
    told: Mutex<BTreeMap<u32, ByUser>>,
    recent: Mutex<BTreeMap<String, Recent>>,
}

/// Why a submission is over the cap.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Over {
    /// There may be room later. The value is the user's current number of live jobs.
    Now(u64),
    /// The submission alone exceeds the cap.
    Ever,
}

impl LiveJobs {
    /// Takes another node's figures.
    pub fn heard(&self, from: u32, mut jobs: ByUser) {
        jobs.retain(|user, _| user.len() <= NAME_BYTES_MAX);
        self.told.lock().insert(from, jobs);
    }

    /// Adds the figures of nodes that are up. The shards of the others have new leaders by now, which count their jobs.
    pub fn add_told(&self, sum: &mut ByUser, is_up: impl Fn(u32) -> bool) {
        for (_, jobs) in self.told.lock().iter().filter(|(node, _)| is_up(**node)) {
            for (user, n) in jobs {
                let all = sum.entry(user.clone()).or_default();
                *all = all.saturating_add(*n);
            }
        }
    }

    /// Takes back jobs that were just admitted, because another cap has refused them.
    pub fn withdraw(&self, user: &str, jobs: u64) {
        if let Some(recent) = self.recent.lock().get_mut(user) {
            recent.jobs = recent.jobs.saturating_sub(jobs);
        }
    }

    /// Admits `jobs` more jobs of a user who may have `cap` live ones (0: any number) and has `live` according to the
    /// figures.
    pub fn admit(&self, user: &str, cap: u64, live: u64, jobs: u64, now_ms: u64) -> Result<(), Over> {
        if cap == 0 {
            return Ok(());
        }
        if jobs > cap {
            return Err(Over::Ever);
        }
        let window = now_ms / WINDOW_MS;
        let mut all = self.recent.lock();
        if all.len() >= USERS_MAX && !all.contains_key(user) {
            all.retain(|_, recent| window.saturating_sub(recent.window) < 2);
            if all.len() >= USERS_MAX {
                return Err(Over::Now(live));
            }
        }
        let recent = all.entry(user.to_owned()).or_default();
        *recent = recent.at(window);
        let has = live.saturating_add(recent.jobs).saturating_add(recent.before);
        if has.saturating_add(jobs) > cap {
            return Err(Over::Now(has));
        }
        recent.jobs += jobs;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_was_let_in_counts_until_the_figures_have_it() {
        let live = LiveJobs::default();
        assert_eq!(live.admit("ann", 10, 0, 6, 1_000), Ok(()));
        assert_eq!(live.admit("ann", 10, 0, 5, 1_100), Err(Over::Now(6)), "the figures do not have them yet");
        assert_eq!(live.admit("ann", 10, 0, 4, 1_100), Ok(()));
        assert_eq!(live.admit("ann", 10, 0, 1, 1_999), Err(Over::Now(10)));
        assert_eq!(live.admit("bob", 10, 0, 10, 1_999), Ok(()), "each user has their own cap");
        // After that only the figures count. Some jobs have ended.
        assert_eq!(live.admit("ann", 10, 7, 4, 2_500), Err(Over::Now(7)));
        assert_eq!(live.admit("ann", 10, 7, 3, 2_500), Ok(()));
    }

    #[test]
    fn no_cap_is_no_bound_and_more_than_the_cap_never_fits() {
        let live = LiveJobs::default();
        assert_eq!(live.admit("ann", 0, u64::MAX, u64::MAX, 0), Ok(()));
        assert_eq!(live.admit("ann", 10, 0, 11, 0), Err(Over::Ever));
        assert_eq!(live.admit("ann", 10, u64::MAX, 1, 0), Err(Over::Now(u64::MAX)));
    }

    #[test]
    fn nodes_that_are_down_do_not_count() {
        let live = LiveJobs::default();
        live.heard(2, [("ann".to_owned(), 5)].into());
        live.heard(3, [("ann".to_owned(), u64::MAX), ("x".repeat(10_000), 1)].into());
        let mut sum = ByUser::from([("ann".to_owned(), 1)]);
        live.add_told(&mut sum, |node| node == 2);
        assert_eq!(sum, [("ann".to_owned(), 6)].into());
        live.add_told(&mut sum, |node| node == 3);
        assert_eq!(sum, [("ann".to_owned(), u64::MAX)].into());
    }
}
