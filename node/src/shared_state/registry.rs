//! The workers with a session at this node, and those that fell silent. Only for display: leases expire independently.

use super::sessions::{Push, Sessions};
use moso_proto::v1::{Leave, Resources, WorkerStatus};
use moso_proto::worker::machine_of;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering::Relaxed};

/// A worker with jobs is silent if it has sent nothing for this long, ms: four heartbeats of most queues.
const SILENT_MS: u64 = 60_000;
/// How long a worker that disconnected without closing its session is remembered, ms.
const KEEP_MS: u64 = 3_600_000;
/// Maximum number of such workers.
const LEFT_MAX: usize = 1_000;

/// A worker, as seen by the node to which it is or was connected.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Member {
    pub session: u64,
    pub name: String,
    pub node: u32,
    pub silent: bool,
    pub since_ms: u64,
    pub heard_ms: u64,
    /// Number of jobs that the worker holds.
    pub jobs: u32,
    pub last_request: LastRequest,
    #[serde(with = "crate::model::rpc::optional_message")]
    pub status: Option<WorkerStatus>,
}

/// Asks the workers of this name or machine to end.
#[derive(Debug, Serialize, Deserialize)]
pub struct StopCall {
    pub name: String,
    pub at_once: bool,
    /// Only the workers of this user.
    pub user: Option<String>,
}

/// A worker that a [`StopCall`] has named.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub enum Stopped {
    Told(String),
    /// It is another user's.
    Forbidden(String),
    /// It sends no status, so it would not understand.
    TooOld(String),
}

/// A worker's last request for jobs.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct LastRequest {
    pub queues: Vec<u32>,
    /// The resources that the worker offers while it runs no jobs.
    pub capacity: Resources,
}

/// The activity of one stream of a session.
pub struct Seen {
    session: u64,
    name: Arc<str>,
    since_ms: u64,
    heard_ms: AtomicU64,
    jobs: AtomicU32,
    said_goodbye: AtomicBool,
    last_request: Mutex<LastRequest>,
    /// With the time at which it came.
    status: Mutex<Option<(WorkerStatus, u64)>>,
}

impl Seen {
    pub fn heard(&self, now_ms: u64) {
        self.heard_ms.store(now_ms, Relaxed);
    }

    pub fn holds(&self, jobs: usize) {
        self.jobs.store(jobs as u32, Relaxed);
    }

    pub fn takes(&self, jobs: usize) {
        self.jobs.fetch_add(jobs as u32, Relaxed);
    }

    /// If the worker reports a job twice, its next heartbeat corrects the count.
    pub fn ends(&self, jobs: usize) {
        let less = |held: u32| Some(held.saturating_sub(jobs as u32));
        let _ = self.jobs.try_update(Relaxed, Relaxed, less);
    }

    pub fn says_goodbye(&self) {
        self.said_goodbye.store(true, Relaxed);
    }

    pub fn requests(&self, queues: &[u32], capacity: Resources) {
        let mut last_request = self.last_request.lock();
        if last_request.queues != queues {
            last_request.queues = queues.to_vec();
        }
        last_request.capacity = capacity;
    }

    pub fn says(&self, status: WorkerStatus, now_ms: u64) {
        *self.status.lock() = Some((status, now_ms));
    }

    fn status(&self, now_ms: u64) -> Option<WorkerStatus> {
        let (status, at_ms) = self.status.lock().clone()?;
        let since_s = u32::try_from(now_ms.saturating_sub(at_ms) / 1_000).unwrap_or(u32::MAX);
        Some(WorkerStatus { remaining_s: status.remaining_s.map(|left| left.saturating_sub(since_s)), ..status })
    }

    fn member(&self, node: u32, here: bool, now_ms: u64) -> Member {
        let (heard_ms, jobs) = (self.heard_ms.load(Relaxed), self.jobs.load(Relaxed));
        Member {
            session: self.session,
            name: self.name.to_string(),
            node,
            silent: !here || jobs > 0 && heard_ms + SILENT_MS < now_ms,
            since_ms: self.since_ms,
            heard_ms,
            jobs,
            last_request: self.last_request.lock().clone(),
            status: self.status(now_ms),
        }
    }
}

#[derive(Default)]
pub struct WorkerRegistry {
    /// Connected workers, by session.
    here: Mutex<BTreeMap<u64, Arc<Seen>>>,
    left: Mutex<VecDeque<Arc<Seen>>>,
}

/// A page of workers, and the total counts.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct WorkerPage {
    pub members: Vec<Member>,
    pub present: u64,
    pub silent: u64,
}

impl WorkerRegistry {
    pub fn comes(&self, session: u64, name: Arc<str>, now_ms: u64) -> Arc<Seen> {
        let seen = Arc::new(Seen {
            session,
            name,
            since_ms: now_ms,
            heard_ms: now_ms.into(),
            jobs: Default::default(),
            said_goodbye: Default::default(),
            last_request: Default::default(),
            status: Default::default(),
        });
        self.left.lock().retain(|left| left.session != session);
        self.here.lock().insert(session, seen.clone());
        seen
    }

    pub fn goes(&self, seen: &Arc<Seen>) {
        let mut here = self.here.lock();
        // The worker may have reconnected on another stream before this one ended.
        if !here.get(&seen.session).is_some_and(|current| Arc::ptr_eq(current, seen)) {
            return;
        }
        here.remove(&seen.session);
        if !seen.said_goodbye.load(Relaxed) {
            let mut left = self.left.lock();
            if left.len() == LEFT_MAX {
                left.pop_front();
            }
            left.push_back(seen.clone());
        }
    }

    pub fn stop(&self, call: &StopCall, sessions: &Sessions) -> Vec<Stopped> {
        let is_named = |seen: &&Arc<Seen>| *seen.name == call.name || machine_of(&seen.name) == call.name;
        let named: Vec<_> = self.here.lock().values().filter(is_named).cloned().collect();
        let tell = |seen: Arc<Seen>| {
            let name = seen.name.to_string();
            if call.user.as_ref().is_some_and(|user| !name.starts_with(&format!("{user}:"))) {
                Some(Stopped::Forbidden(name))
            } else if seen.status.lock().is_none() {
                Some(Stopped::TooOld(name))
            } else {
                sessions.push(seen.session, Push::Leave(Leave { at_once: call.at_once })).then_some(Stopped::Told(name))
            }
        };
        named.into_iter().filter_map(tell).collect()
    }

    /// The workers of a queue, or all. `node` is this one.
    pub fn worker_page(&self, node: u32, queue: Option<u32>, limit: usize, now_ms: u64) -> WorkerPage {
        let here: Vec<_> = self.here.lock().values().cloned().collect();
        let mut left: Vec<_> = self.left.lock().iter().cloned().collect();
        left.retain(|seen| seen.heard_ms.load(Relaxed) + KEEP_MS > now_ms);
        let all = here.into_iter().map(|seen| (seen, true)).chain(left.into_iter().map(|seen| (seen, false)));
        let wanted = |seen: &Seen| queue.is_none_or(|queue| seen.last_request.lock().queues.contains(&queue));
        WorkerPage::of(all.filter(|(seen, _)| wanted(seen)).map(|(seen, here)| seen.member(node, here, now_ms)), limit)
    }
}

impl WorkerPage {
    fn of(members: impl Iterator<Item = Member>, limit: usize) -> WorkerPage {
        let mut members: Vec<Member> = members.collect();
        let silent = members.iter().filter(|member| member.silent).count() as u64;
        let present = members.len() as u64 - silent;
        let weight = |member: &Member| if member.silent { member.heard_ms } else { member.jobs.into() };
        members.sort_by_cached_key(|member| (!member.silent, Reverse(weight(member)), member.name.clone()));
        members.truncate(limit);
        WorkerPage { members, present, silent }
    }

    /// Merges the pages of several nodes. A worker that left one node may be connected to another.
    pub fn merge(pages: Vec<WorkerPage>, limit: usize) -> WorkerPage {
        let (mut present, mut silent) = (0, 0);
        let mut latest: BTreeMap<u64, Member> = BTreeMap::new();
        for page in pages {
            (present, silent) = (present + page.present, silent + page.silent);
            for member in page.members {
                let precedence = |member: &Member| (!member.silent, member.heard_ms);
                let (kept, other) = match latest.remove(&member.session) {
                    Some(known) if precedence(&known) >= precedence(&member) => (known, Some(member)),
                    known => (member, known),
                };
                match other {
                    Some(other) if other.silent => silent -= 1,
                    Some(_) => present -= 1,
                    None => {}
                }
                latest.insert(kept.session, kept);
            }
        }
        WorkerPage { present, silent, ..WorkerPage::of(latest.into_values(), limit) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(page: &WorkerPage) -> Vec<&str> {
        page.members.iter().map(|member| member.name.as_str()).collect()
    }

    #[test]
    fn those_who_leave_without_a_word_are_silent_until_they_come_back() {
        let registry = WorkerRegistry::default();
        let seen: Vec<_> = ["busy", "idle", "lost", "done"]
            .iter()
            .zip(1..)
            .map(|(name, session)| registry.comes(session, (*name).into(), 1_000))
            .collect();
        seen[0].takes(7);
        seen[0].ends(2);
        seen[0].requests(&[7], Resources::default());
        seen[3].says_goodbye();
        registry.goes(&seen[2]);
        registry.goes(&seen[3]);
        let page = registry.worker_page(1, None, 9, 2_000);
        assert_eq!((names(&page), page.present, page.silent), (vec!["lost", "busy", "idle"], 2, 1));
        assert_eq!(names(&registry.worker_page(1, Some(7), 9, 2_000)), ["busy"]);
        assert_eq!(names(&registry.worker_page(1, None, 1, 2_000)), ["lost"]);
        // A minute without a heartbeat, although it has jobs.
        assert_eq!(registry.worker_page(1, None, 9, 62_000).silent, 2);
        assert_eq!(registry.worker_page(1, None, 9, 1_000 + KEEP_MS).members.len(), 2, "it is forgotten");

        // Another stream of the session opens before the old one ends.
        let again = registry.comes(1, "busy".into(), 3_000);
        registry.goes(&seen[0]);
        assert_eq!(registry.worker_page(1, None, 9, 3_000).present, 2);
        registry.goes(&again);

        let elsewhere = WorkerRegistry::default();
        elsewhere.comes(3, "lost".into(), 4_000);
        let pages = vec![registry.worker_page(1, None, 9, 4_000), elsewhere.worker_page(1, None, 9, 4_000)];
        let all = WorkerPage::merge(pages, 9);
        assert_eq!((names(&all), all.present, all.silent), (vec!["busy", "idle", "lost"], 2, 1));
    }
}
