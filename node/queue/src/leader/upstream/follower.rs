//! Decides what to ask the shards of upstream tasks, and what their responses mean.

use super::locate;
use crate::leader::duties::{Following, Found};
use crate::records::command::Update;
use crate::records::workflow::Outputs;
use moso_proto::TaskState;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Maximum number of tasks in a query for ends. A shard looks them up in about a millisecond.
pub(super) const ENDS_MAX: usize = 5_000;
/// Maximum number of tasks in a query for outputs, each of which costs reads from the disk.
const OUTPUTS_MAX: usize = 500;

/// A dependency of one task on another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Wait {
    /// Id of the awaited task, which may be in any shard.
    pub after: u64,
    /// Number of the waiting task.
    pub task: u64,
    /// Whether any final state of the awaited task satisfies the dependency.
    pub any: bool,
    /// Whether the dependency was satisfied when the awaited task was last seen.
    pub is_met: bool,
    /// Number of all dependencies of the waiting task.
    pub of: u32,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Ended {
    /// [`crate::Machine::rounds`]. While it is unchanged, none of these tasks has been rerun.
    pub rounds: u64,
    /// Final states; `None`: the task has left the archive. A task that has reached its goal counts as done.
    pub tasks: BTreeMap<u64, Option<TaskState>>,
}

/// The upstream tasks of one shard's tasks.
#[derive(Default)]
pub struct Dependencies {
    pub shard: u16,
    /// A shard reports the same `Arc` for as long as nothing changes.
    pub waits: Arc<Vec<Wait>>,
    pub readers: Vec<Following>,
}

#[derive(Debug, PartialEq)]
pub enum Query {
    /// Asks which of these tasks have ended.
    Ends(Vec<u64>),
    /// Asks how far these tasks have come since they were last seen.
    Outputs(Vec<(u64, Outputs)>),
}

pub enum Response {
    Ends(Ended),
    Outputs(Vec<Option<Found>>),
}

/// A query for a shard. If it fails, drop it: the next round asks again.
pub struct Poll {
    pub shard: u16,
    pub query: Query,
    /// The awaited tasks that this poll decides on, including those whose end is cached.
    awaited: Vec<u64>,
    readers: Vec<(u16, Following)>,
}

/// What the shard of downstream tasks must record.
#[derive(Debug, PartialEq)]
pub enum News {
    /// All dependencies of some tasks, as they were seen in one round. Each task has one that differs from its record.
    Seen(Vec<Wait>),
    Update(Box<Update>),
}

#[derive(Default)]
pub struct Follower {
    reported: Vec<(u16, Arc<Vec<Wait>>)>,
    /// The same waits with their shards, by the shard and number of the awaited task.
    waits: BTreeMap<u16, BTreeMap<u64, Vec<(u16, Wait)>>>,
    /// A task that has failed may be awaited for days. Its end is cached until jobs of its shard are rerun.
    ended: BTreeMap<u16, Ended>,
    /// The dependencies that this round has seen of tasks that have more, by shard and number, and whether any has changed.
    partial: BTreeMap<(u16, u64), (Vec<Wait>, bool)>,
    /// A task with several dependencies lacks one in this round, because its cached end had become invalid.
    is_incomplete: bool,
}

impl Follower {
    /// Begins a round. Its polls may be sent concurrently.
    pub fn polls(&mut self, shards: &[Dependencies]) -> Vec<Poll> {
        self.index_waits(shards);
        self.partial.clear();
        // Otherwise the caches of two shards could become invalid in turns, and no round would see both.
        if std::mem::take(&mut self.is_incomplete) {
            self.ended.clear();
        }
        let mut polls = Vec::new();
        for (&shard, waits) in &self.waits {
            let cached = &self.ended.entry(shard).or_default().tasks;
            for awaited in Vec::from_iter(waits.keys().copied()).chunks(ENDS_MAX) {
                // Even an empty query is sent, because its response shows whether the cache is still valid.
                let query = Query::Ends(awaited.iter().copied().filter(|task| !cached.contains_key(task)).collect());
                polls.push(Poll { shard, query, awaited: awaited.to_vec(), readers: Vec::new() });
            }
        }
        let mut by_parent_shard: BTreeMap<u16, Vec<(u16, Following)>> = BTreeMap::new();
        for Dependencies { shard, readers, .. } in shards {
            for reader in readers {
                by_parent_shard.entry(locate(reader.parent).0).or_default().push((*shard, *reader));
            }
        }
        for (shard, readers) in by_parent_shard {
            for readers in readers.chunks(OUTPUTS_MAX) {
                let seen = readers.iter().map(|(_, reader)| (locate(reader.parent).1, reader.seen));
                polls.push(Poll {
                    shard,
                    query: Query::Outputs(seen.collect()),
                    awaited: Vec::new(),
                    readers: readers.to_vec(),
                });
            }
        }
        polls
    }

    /// Returns the news in a response, each with the shard that it is for. News that is lost comes again in a later round.
    pub fn receive(&mut self, poll: Poll, response: Response) -> Vec<(u16, News)> {
        match response {
            Response::Ends(ended) => {
                self.seen(&poll, ended).into_iter().map(|(shard, seen)| (shard, News::Seen(seen))).collect()
            }
            Response::Outputs(outputs) => {
                let readers = poll.readers.into_iter().zip(outputs);
                readers
                    .filter_map(|((shard, reader), now)| Some((shard, News::Update(reader.learn(now)?.into()))))
                    .collect()
            }
        }
    }

    fn seen(&mut self, poll: &Poll, ended: Ended) -> BTreeMap<u16, Vec<Wait>> {
        let cached = self.ended.entry(poll.shard).or_default();
        if cached.rounds == ended.rounds {
            cached.tasks.extend(ended.tasks);
        } else {
            *cached = ended;
        }
        let asked = if let Query::Ends(asked) = &poll.query { &asked[..] } else { &[] };
        let mut news: BTreeMap<u16, Vec<Wait>> = BTreeMap::new();
        for task in &poll.awaited {
            let end = cached.tasks.get(task);
            let is_known = end.is_some() || asked.binary_search(task).is_ok();
            for &(shard, wait) in self.waits.get(&poll.shard).and_then(|waits| waits.get(task)).into_iter().flatten() {
                let now = Wait { is_met: end.is_some_and(|&state| is_met(wait, state)), ..wait };
                if !is_known {
                    self.is_incomplete |= wait.of > 1;
                } else if wait.of > 1 {
                    let (seen, has_changed) = self.partial.entry((shard, wait.task)).or_default();
                    seen.push(now);
                    *has_changed |= now != wait;
                    if *has_changed && seen.len() == wait.of as usize {
                        news.entry(shard).or_default().append(seen);
                    }
                } else if now.is_met {
                    news.entry(shard).or_default().push(now);
                }
            }
        }
        news
    }

    fn index_waits(&mut self, shards: &[Dependencies]) {
        let waiting = || shards.iter().filter(|shard| !shard.waits.is_empty());
        let before = self.reported.iter().map(|(shard, waits)| (*shard, Arc::as_ptr(waits)));
        if before.eq(waiting().map(|now| (now.shard, Arc::as_ptr(&now.waits)))) {
            return;
        }
        self.reported = waiting().map(|now| (now.shard, now.waits.clone())).collect();
        self.waits.clear();
        for (shard, waits) in &self.reported {
            for wait in waits.iter() {
                let (other, task) = locate(wait.after);
                self.waits.entry(other).or_default().entry(task).or_default().push((*shard, *wait));
            }
        }
        for (shard, cached) in &mut self.ended {
            cached.tasks.retain(|task, _| self.waits.get(shard).is_some_and(|waits| waits.contains_key(task)));
        }
    }
}

/// Whether a task that ended in this state satisfies a dependency. `None`: the task has expired after its success, or was
/// deleted just as the wait began. Then its successors may lack its output, so they wait for a user's decision.
fn is_met(wait: Wait, state: Option<TaskState>) -> bool {
    wait.any || state.map_or(wait.is_met, |state| state == TaskState::Done)
}
