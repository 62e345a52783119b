//! A client that decides from what it reads in a shard, and proposes the decision. While there are faults, that may
//! arrive long after the read, or twice, as it does from a node that was paused or has lost its leadership.

use crate::Env;
use crate::calls::{Answer, Ask, Calls, Client};
use crate::ensure_that;
use crate::violation::Check;
use crate::watch::Watch;
use bytes::Bytes;
use moso_proto::Code;
use moso_queue::records::command::{Command, Reply};

/// Time between two decisions, ms.
const STEP_MS: (u64, u64) = (200, 1_200);
/// Delay of a late command, ms.
const LATE_MS: (u64, u64) = (0, 6_000);

type Decide = fn(&mut Env, &mut Watch, u16) -> Vec<Command>;

pub struct Proposer {
    client: usize,
    decide: Decide,
    calls: Calls<()>,
    /// When to send, to which shard, and what.
    waiting: Vec<(u64, u16, Bytes)>,
}

impl Proposer {
    pub fn new(client: usize, decide: Decide) -> Proposer {
        Proposer { client, decide, calls: Calls::new(client), waiting: Vec::new() }
    }
}

impl Client for Proposer {
    fn wake(&mut self, env: &mut Env, watch: &mut Watch) {
        let (client, step_ms, shard) = (self.client, env.within(STEP_MS), env.shard());
        env.after(step_ms, move |world| world.wake(client));
        self.calls.timed_out(env);
        for command in (self.decide)(env, watch, shard) {
            let bytes = Bytes::from(command.to_bytes());
            let is_late = !env.calm && env.once_in(4);
            if !is_late || env.once_in(2) {
                self.waiting.push((0, shard, bytes.clone()));
            }
            if is_late {
                self.waiting.push((env.now_ms + env.within(LATE_MS), shard, bytes));
            }
        }
        let now_ms = env.now_ms;
        for (_, shard, bytes) in self.waiting.extract_if(.., |(due_ms, ..)| *due_ms <= now_ms) {
            self.calls.send(env, shard, Ask::Command(bytes), ());
        }
    }

    fn answer(&mut self, env: &mut Env, _: &Watch, id: u64, answer: Answer) -> Check {
        self.calls.answered(env, id, &answer);
        let Answer::Reply(Reply::Refused(refusal)) = answer else { return Ok(()) };
        env.cover.count(&format!("workflows: refused, {}", refusal.code));
        // A stale read, a quota, a task that takes no more jobs, or a leader's clock that is far from the client's.
        let codes = [
            Code::VersionMismatch,
            Code::TooLarge,
            Code::FileQuota,
            Code::WrongState,
            Code::SubmissionExpired,
            Code::WrongTime,
            Code::Invalid,
        ];
        // A late command may name a schedule that was removed.
        let is_removed = env.plan.schedules && refusal.code == Code::NotFound;
        ensure_that!("submission refused for a reason", is_removed || codes.contains(&refusal.code), "{refusal:?}");
        Ok(())
    }

    fn is_done(&self) -> bool {
        self.waiting.is_empty()
    }
}
