//! Announces new work in waves: first to one or two peers at which requests wait, and then, while the work stays untaken,
//! to twice as many after twice the pause.
//!
//! The waves end only when every peer knows. What a node knows of waiting requests therefore affects only how soon a job
//! starts, and nodes whose workers are busy still learn of a job that should be their next.

use super::FANOUT;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// The pause after the first wave, ms. It is enough for a peer in the same data centre to take the work.
const FIRST_PAUSE_MS: u64 = 5;

/// A shard, and a queue or pool in it.
pub type Source = (u16, u32);

struct Announcement {
    ready: u64,
    told: BTreeSet<u32>,
    /// The number of peers in the current wave; 0 before the first.
    width: usize,
    /// How many of them are still to be told.
    left: usize,
    due_ms: u64,
    pause_ms: u64,
}

#[derive(Default)]
pub struct Announcer {
    /// The sources that have work, and the peers that know it.
    informed: BTreeMap<Source, BTreeSet<u32>>,
    /// By source, and whether it began while another was in progress. New work restarts only such a second announcement,
    /// so that a steady stream cannot keep the first from reaching every peer.
    open: BTreeMap<(Source, bool), Announcement>,
    /// Peers that must be told that work is gone, in the order in which they will be.
    retractions: VecDeque<(u32, BTreeSet<Source>)>,
    /// The number of the turn in which each peer was last chosen.
    chosen: BTreeMap<u32, u64>,
    turns: u64,
}

impl Announcer {
    /// Records that a source has new work, or none left.
    pub fn changed(&mut self, source: Source, ready: u64, now_ms: u64) {
        if ready == 0 {
            return self.retract(source);
        }
        self.informed.entry(source).or_default();
        let (is_second, told) = (self.open.contains_key(&(source, false)), BTreeSet::new());
        let announcement = Announcement { ready, told, width: 0, left: 0, due_ms: now_ms, pause_ms: FIRST_PAUSE_MS };
        self.open.insert((source, is_second), announcement);
    }

    fn retract(&mut self, source: Source) {
        self.open.remove(&(source, false));
        self.open.remove(&(source, true));
        for peer in self.informed.remove(&source).unwrap_or_default() {
            match self.retractions.iter().position(|(other, _)| *other == peer) {
                Some(at) => {
                    self.retractions[at].1.insert(source);
                }
                None => self.retractions.push_back((peer, BTreeSet::from([source]))),
            }
        }
    }

    /// Records that a full report went `to` some peers. `work` has the number of ready jobs of every source that has
    /// any. The other peers will be told of the sources that have appeared or disappeared.
    pub fn reported(&mut self, work: &BTreeMap<Source, u64>, to: &[u32], now_ms: u64) {
        let gone: Vec<Source> = self.informed.keys().copied().filter(|source| !work.contains_key(source)).collect();
        gone.into_iter().for_each(|source| self.retract(source));
        for (&source, &ready) in work {
            if !self.informed.contains_key(&source) {
                self.changed(source, ready, now_ms);
            }
        }
        self.informed.values_mut().for_each(|peers| peers.extend(to));
        self.open.values_mut().for_each(|announcement| announcement.told.extend(to));
        self.retractions.retain(|(peer, _)| !to.contains(peer));
    }

    /// When [`Announcer::step`] has something to send next.
    pub fn due_ms(&self) -> Option<u64> {
        if self.retractions.is_empty() { self.open.values().map(|open| open.due_ms).min() } else { Some(0) }
    }

    /// The sources whose current hints must be sent now, by peer. There are at most three peers.
    ///
    /// `waiting(peer, queue)` is the number of requests that wait at a peer, or `None` if it has had none recently.
    pub fn step(
        &mut self,
        peers: &[u32],
        waiting: impl Fn(u32, u32) -> Option<u64>,
        now_ms: u64,
    ) -> BTreeMap<u32, BTreeSet<Source>> {
        // One frame is set aside for retractions, so that announcements cannot starve them.
        let mut frames: BTreeMap<u32, BTreeSet<Source>> = self.retractions.pop_front().into_iter().collect();
        let mut due: Vec<_> = self.open.iter_mut().filter(|(_, open)| open.due_ms <= now_ms).collect();
        due.sort_by_key(|(_, open)| open.due_ms);
        let mut ended = Vec::new();
        for (&(source, is_second), open) in due {
            let untold = peers.iter().filter(|&peer| !open.told.contains(peer));
            let mut untold: Vec<(u32, Option<u64>)> = untold.map(|&peer| (peer, waiting(peer, source.1))).collect();
            // Among equally promising peers, those that get a frame anyway come first, and the others take turns.
            untold.sort_by_cached_key(|(peer, requests)| {
                (Reverse(requests.map(|count| count > 0)), !frames.contains_key(peer), self.chosen.get(peer).copied())
            });
            if open.width == 0 {
                // One request may take many jobs, so even a large batch begins with only two peers.
                let one_is_enough = untold.first().is_some_and(|(_, requests)| *requests >= Some(open.ready));
                open.width = if one_is_enough { 1 } else { 2 };
                open.left = open.width;
            }
            for &(peer, _) in &untold {
                if open.left == 0 || (frames.len() >= FANOUT && !frames.contains_key(&peer)) {
                    break;
                }
                frames.entry(peer).or_default().insert(source);
                open.told.insert(peer);
                open.left -= 1;
                self.turns += 1;
                self.chosen.insert(peer, self.turns);
            }
            if untold.last().is_none_or(|(peer, _)| open.told.contains(peer)) {
                ended.push((source, is_second));
            } else if open.left == 0 {
                open.due_ms = now_ms + open.pause_ms;
                open.pause_ms *= 2;
                open.width *= 2;
                open.left = open.width;
            }
        }
        for key in ended {
            self.open.remove(&key);
        }
        self.complete(&mut frames);
        frames
    }

    /// Adds the retractions for which there is room, and records what the recipients will know.
    fn complete(&mut self, frames: &mut BTreeMap<u32, BTreeSet<Source>>) {
        self.retractions.retain_mut(|(peer, sources)| {
            let has_room = frames.len() < FANOUT || frames.contains_key(&*peer);
            if has_room {
                frames.entry(*peer).or_default().append(sources);
            }
            !has_room
        });
        for (&peer, sources) in frames.iter() {
            for source in sources {
                if let Some(informed) = self.informed.get_mut(source) {
                    informed.insert(peer);
                }
            }
        }
    }
}
