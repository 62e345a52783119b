//! A client's calls: where they are sent, which are pending, and when they time out.

use super::Env;
use super::network::client_delay;
use super::violation::Check;
use super::watch::Watch;
use bytes::Bytes;
use moso_queue::records::command::Reply;
use moso_shard::jobs::HeartbeatReply;
use std::collections::BTreeMap;

/// Client timeout of a call.
const TIMEOUT_MS: (u64, u64) = (1_000, 4_000);

/// A program that uses the shards.
pub trait Client {
    /// Takes the next step, and schedules another.
    fn wake(&mut self, env: &mut Env, watch: &mut Watch);

    fn answer(&mut self, env: &mut Env, watch: &Watch, request: u64, answer: Answer) -> Check;

    /// Whether it knows the outcome of all its requests.
    fn is_done(&self) -> bool {
        true
    }

    /// Workers die without a word.
    fn fall_silent(&mut self, _: &mut Env) {}
}

/// A client's request to a shard.
#[derive(Clone, Debug)]
pub enum Ask {
    Command(Bytes),
    Lease {
        session: u64,
        worker: Box<str>,
        ttl_ms: u32,
        queue: u32,
        max: usize,
        /// Maximum cores of a job; 0: any.
        cores: u32,
        /// Number of the session's request; wraps around.
        request: u32,
    },
    /// Heartbeat: job, attempt, phase.
    Beat {
        session: u64,
        beats: Vec<(u64, u32, u8)>,
        /// All requests up to this number are settled: `beats` lists every job that the session holds from them.
        settled: Option<u32>,
    },
    /// A linearizable read: it must see everything acknowledged before.
    Read,
}

#[derive(Clone, Debug)]
pub enum Answer {
    /// The reply to a command or a lease request.
    Reply(Reply),
    Beaten(HeartbeatReply),
    Read,
    /// Nothing was done. Holds the node that may lead.
    NotLeader(Option<usize>),
    /// Overloaded. Nothing was done.
    Busy,
    /// The leader lost its leadership: the request may or may not take effect.
    Unknown,
    /// The node is down. Nothing was done.
    Down,
}

/// The request and client to answer.
#[derive(Clone, Copy, Debug)]
pub struct Owed {
    pub request: u64,
    pub client: usize,
}

/// Answers a client.
pub fn answer(env: &mut Env, node: usize, owed: Owed, answer: Answer) {
    if let Some(delay_ms) = client_delay(env, node) {
        env.after(delay_ms, move |world| world.answer(owed, answer));
    }
}

/// A pending call. `K` is the client's own context.
struct Open<K> {
    kept: K,
    shard: u16,
    node: usize,
    deadline_ms: u64,
}

pub struct Calls<K> {
    client: usize,
    leaders: BTreeMap<u16, usize>,
    open: BTreeMap<u64, Open<K>>,
}

impl<K> Calls<K> {
    pub fn new(client: usize) -> Calls<K> {
        Calls { client, leaders: BTreeMap::new(), open: BTreeMap::new() }
    }

    pub fn open(&self) -> usize {
        self.open.len()
    }

    /// Contexts of the pending calls, with their shards.
    pub fn kept(&self) -> impl Iterator<Item = (u16, &K)> {
        self.open.values().map(|open| (open.shard, &open.kept))
    }

    /// Sends a call to the shard's leader, or to a random node if the leader is unknown.
    pub fn send(&mut self, env: &mut Env, shard: u16, ask: Ask, kept: K) {
        let any = env.within((0, env.plan.nodes as u64 - 1)) as usize;
        let node = self.leaders.get(&shard).copied().unwrap_or(any);
        let owed = Owed { request: env.number(), client: self.client };
        env.detail(format!("client {} asks node {node}, shard {shard}: request {}", owed.client, owed.request));
        let deadline_ms = env.now_ms + env.within(TIMEOUT_MS);
        self.open.insert(owed.request, Open { kept, shard, node, deadline_ms });
        if let Some(delay_ms) = client_delay(env, node) {
            env.after(delay_ms, move |world| world.nodes[node].request(&mut world.env, shard, owed, ask));
        }
    }

    /// Handles an answer. `None`: the call is no longer pending.
    pub fn answered(&mut self, env: &mut Env, id: u64, answer: &Answer) -> Option<(K, u16)> {
        let open = self.open.remove(&id)?;
        let (outcome, leader) = match answer {
            Answer::NotLeader(leader) => ("refused", leader.filter(|leader| *leader != open.node)),
            Answer::Down => ("refused", None),
            Answer::Unknown => ("unknown", None),
            Answer::Busy => ("refused", self.leaders.get(&open.shard).copied()),
            Answer::Reply(_) | Answer::Beaten(_) | Answer::Read => ("ok", Some(open.node)),
        };
        match leader {
            Some(leader) => drop(self.leaders.insert(open.shard, leader)),
            None => drop(self.leaders.remove(&open.shard)),
        }
        env.cover.count(&format!("calls {outcome}"));
        Some((open.kept, open.shard))
    }

    /// Removes and returns the calls that timed out.
    pub fn timed_out(&mut self, env: &mut Env) -> Vec<(K, u16)> {
        let late: Vec<Open<K>> =
            self.open.extract_if(.., |_, open| open.deadline_ms <= env.now_ms).map(|(_, open)| open).collect();
        env.cover.count_n("calls unknown", late.len() as u64);
        for open in &late {
            self.leaders.remove(&open.shard);
        }
        late.into_iter().map(|open| (open.kept, open.shard)).collect()
    }
}
