//! A client that submits tasks, and repeats a submission under its id until it knows the outcome.

use super::Env;
use super::calls::{Answer, Ask, Calls, Client};
use super::history::{Acked, committed};
use super::objects::{QUEUE_NAMES, SHARE_NAMES, USUAL};
use super::time::FAR_MS;
use super::violation::Check;
use super::watch::Watch;
use crate::ensure_that;
use bytes::Bytes;
use moso_proto::{Code, ShardId, v1};
use moso_queue::leader::admission::{Facts, admit};
use moso_queue::leader::rights::Principal;
use moso_queue::records::command::{Command, Extend, Reply, Submit};
use rand::RngExt;
use rand::seq::IteratorRandom;
use std::collections::BTreeMap;

/// Body bytes of a job in a flood: two of these do not fit in one entry.
const FLOOD_BYTES: usize = 140 << 10;
/// Submissions in a flood: more than a shard will queue.
const FLOOD_TASKS: usize = 110;
/// Maximum floods per submitter.
const FLOODS_MAX: usize = 1;
/// Maximum pending submissions, floods aside.
const OPEN_MAX: usize = 4;

struct Submission {
    shard: u16,
    encoded: Bytes,
    jobs: u32,
    task: Option<u64>,
    /// Number of pending calls.
    open: usize,
    given_up: bool,
    /// Whether these are jobs for an earlier task.
    extends: bool,
}

#[derive(Clone, Copy)]
enum Sent {
    Submission([u8; 16]),
    /// The id of an earlier submission with other content.
    Conflict,
    Read,
}

pub struct Submitter {
    client: usize,
    calls: Calls<Sent>,
    submissions: BTreeMap<[u8; 16], Submission>,
    left: usize,
    floods: usize,
    /// Whether the last submission was made.
    last: bool,
}

impl Submitter {
    pub fn new(client: usize, tasks: usize) -> Submitter {
        Submitter {
            client,
            calls: Calls::new(client),
            submissions: BTreeMap::new(),
            left: tasks,
            floods: 0,
            last: false,
        }
    }

    fn submission(&mut self, sent: Sent) -> Option<&mut Submission> {
        match sent {
            Sent::Submission(id) => self.submissions.get_mut(&id),
            Sent::Conflict | Sent::Read => None,
        }
    }

    fn submit(&mut self, env: &mut Env, watch: &mut Watch, bytes: usize) {
        let shard = env.shard();
        let submit = draw_submit(env, bytes);
        let jobs = submit.array.max(submit.jobs.len() as u32);
        let (id, content) = (submit.submission, submit.content);
        watch.oracle_mut(shard).invoked.insert((id, content));
        let encoded = Command::Submit(Box::new(submit)).to_bytes().into();
        self.submissions
            .insert(id, Submission { shard, encoded, jobs, task: None, open: 0, given_up: false, extends: false });
        self.send(env, id);
    }

    /// Adds jobs to an earlier task.
    fn extend(&mut self, env: &mut Env, watch: &mut Watch) {
        let known = self.submissions.values().filter(|submission| !submission.extends);
        let known = known.filter_map(|submission| Some((submission.shard, submission.task?)));
        let Some((shard, task)) = known.choose(&mut env.rng) else { return };
        let Some(extension) = watch.oracle(shard).extension(task) else { return };
        let (id, content, jobs) = (draw_id(env), env.rng.random(), env.rng.random_range(1..=5));
        watch.oracle_mut(shard).invoked.insert((id, content));
        let extend = Extend { submission: id, content, jobs, ..extension };
        let encoded = Command::Extend(Box::new(extend)).to_bytes().into();
        self.submissions
            .insert(id, Submission { shard, encoded, jobs, task: None, open: 0, given_up: false, extends: true });
        self.send(env, id);
    }

    fn send(&mut self, env: &mut Env, id: [u8; 16]) {
        let Some(submission) = self.submissions.get_mut(&id) else {
            return;
        };
        submission.open += 1;
        let ask = Ask::Command(submission.encoded.clone());
        let shard = submission.shard;
        self.calls.send(env, shard, ask, Sent::Submission(id));
    }

    /// Repeats submissions without an answer.
    fn repeat(&mut self, env: &mut Env) {
        let again: Vec<[u8; 16]> = self
            .submissions
            .iter()
            .filter(|(_, s)| s.task.is_none() && !s.given_up && s.open == 0)
            .map(|(id, _)| *id)
            .collect();
        for id in again {
            env.cover.count("clients: submissions repeated");
            self.send(env, id);
        }
    }

    /// Repeats an answered submission, sends one twice at once, or reuses an id for other content.
    fn disturb(&mut self, env: &mut Env, watch: &mut Watch) {
        if self.submissions.is_empty() {
            return;
        }
        let at = env.within((0, self.submissions.len() as u64 - 1)) as usize;
        let Some((&id, submission)) = self.submissions.iter().nth(at) else {
            return;
        };
        // Only once the first content is acknowledged: until then, either may win.
        if env.once_in(4) && submission.task.is_some() {
            let shard = submission.shard;
            let other = Submit { submission: id, ..draw_submit(env, 0) };
            watch.oracle_mut(shard).invoked.insert((id, other.content));
            let ask = Ask::Command(Command::Submit(Box::new(other)).to_bytes().into());
            env.cover.count("clients: ids used twice");
            self.calls.send(env, shard, ask, Sent::Conflict);
        } else {
            env.cover.count("clients: submissions sent twice");
            self.send(env, id);
        }
    }

    fn told(&mut self, env: &mut Env, watch: &Watch, shard: u16, id: [u8; 16], reply: Reply) -> Check {
        let Some(submission) = self.submissions.get_mut(&id) else {
            return Ok(());
        };
        submission.open -= 1;
        match reply {
            Reply::Submitted { task, jobs, .. } => {
                ensure_that!(
                    "I2 one task per submission",
                    jobs == submission.jobs && submission.task.is_none_or(|known| known == task),
                    "shard {shard}: task {:?} with {} jobs was acknowledged again as {task} with {jobs}",
                    submission.task,
                    submission.jobs
                );
                if submission.task.replace(task).is_none() {
                    let acked = Acked { shard, submission: id, task, jobs };
                    if submission.extends {
                        env.cover.count("clients: tasks extended");
                        return committed(watch, &acked);
                    }
                    env.cover.count("clients: submissions acknowledged");
                    env.history.submitted(watch, acked)?;
                }
                Ok(())
            }
            Reply::Refused(refusal) => {
                // The submission has expired, or the leader's clock is far from the client's.
                let expected = matches!(refusal.code, Code::SubmissionExpired | Code::WrongTime | Code::Busy)
                    // The task has ended or lives again since.
                    || submission.extends && matches!(refusal.code, Code::VersionMismatch | Code::TooLarge);
                ensure_that!("submission refused for a reason", expected, "shard {shard}: {refusal:?}");
                env.cover.count("clients: submissions refused");
                submission.given_up = submission.task.is_none();
                // Make another one after the faults.
                self.last = false;
                Ok(())
            }
            other => {
                ensure_that!("reply fits command", false, "{other:?}");
                Ok(())
            }
        }
    }
}

impl Client for Submitter {
    fn wake(&mut self, env: &mut Env, watch: &mut Watch) {
        for (sent, _) in self.calls.timed_out(env) {
            if let Some(submission) = self.submission(sent) {
                submission.open -= 1;
            }
        }
        self.repeat(env);
        if env.plan.floods && self.floods < FLOODS_MAX && env.once_in(10) && !env.calm {
            self.floods += 1;
            env.cover.count("clients: floods");
            for _ in 0..FLOOD_TASKS {
                self.submit(env, watch, FLOOD_BYTES);
            }
        }
        // One more after the faults, so that a cluster that accepts nothing fails the run.
        let last = env.calm && !std::mem::replace(&mut self.last, env.calm);
        if last || (self.left > 0 && !env.calm && self.calls.open() < OPEN_MAX) {
            self.left = self.left.saturating_sub(1);
            self.submit(env, watch, 0);
        }
        if !env.calm && env.chance(env.plan.repeats) {
            self.disturb(env, watch);
        }
        if !env.calm && env.once_in(6) {
            self.extend(env, watch);
        }
        if env.once_in(3) {
            let shard = env.shard();
            self.calls.send(env, shard, Ask::Read, Sent::Read);
        }
        let (client, pause_ms) = (self.client, env.within(env.plan.think_ms));
        env.after(pause_ms, move |world| world.wake(client));
    }

    fn answer(&mut self, env: &mut Env, watch: &Watch, id: u64, answer: Answer) -> Check {
        let Some((sent, shard)) = self.calls.answered(env, id, &answer) else {
            return Ok(());
        };
        match (sent, answer) {
            (Sent::Submission(submission), Answer::Reply(reply)) => self.told(env, watch, shard, submission, reply),
            (sent, answer) => {
                let taken = matches!((sent, answer), (Sent::Conflict, Answer::Reply(Reply::Submitted { .. })));
                ensure_that!(
                    "I2 one task per submission",
                    !taken,
                    "shard {shard}: a known id was taken for other content"
                );
                self.submission(sent).into_iter().for_each(|submission| submission.open -= 1);
                Ok(())
            }
        }
    }

    /// Whether every submission was acknowledged or given up.
    fn is_done(&self) -> bool {
        self.last && self.submissions.values().all(|s| s.task.is_some() || s.given_up)
    }
}

pub fn draw_id(env: &mut Env) -> [u8; 16] {
    let mut id: [u8; 16] = env.rng.random();
    id[..6].copy_from_slice(&env.client_wall_ms().saturating_add_signed(env.id_offset_ms).to_be_bytes()[2..]);
    id
}

/// A random submission, as a node admits it; with `bytes`, a single large job.
pub fn draw_submit(env: &mut Env, bytes: usize) -> Submit {
    let (submission_id, task) = (draw_id(env).to_vec().into(), Some(draw_task(env)));
    let mut request = v1::SubmitRequest { submission_id, task, ..Default::default() };
    if bytes > 0 {
        request.jobs.push(v1::JobSpec { body: vec![7; bytes].into(), ..v1::JobSpec::default() });
    } else if env.once_in(3) {
        request.array = env.rng.random_range(1..=env.plan.array_max);
        request.task.get_or_insert_default().body = Bytes::from_static(b"array");
    } else {
        let (count, linked) = (env.rng.random_range(1..=env.plan.jobs_max), env.once_in(3));
        request.jobs = (0..count).map(|at| draw_job(env, at as u32, linked)).collect();
    }
    request.plan = (bytes == 0 && env.once_in(4)).then(|| draw_plan(env));
    let who = &Principal { user: (*pick(env, &["ann", "bob"])).into(), submitter: true, ..Principal::default() };
    let admitted = admit(request, Facts { who, meta: &USUAL, now_ms: env.client_wall_ms() });
    Submit { content: env.rng.random(), ..admitted.expect("the request is valid") }
}

fn draw_task(env: &mut Env) -> v1::TaskSpec {
    let wall_ms = env.client_wall_ms();
    let policy = if env.once_in(3) { v1::FailurePolicy::RunDependents } else { v1::FailurePolicy::CloseDependents };
    let task = v1::TaskSpec {
        name: "task".into(),
        queue: (*pick(env, &QUEUE_NAMES)).into(),
        share: (*pick(env, &SHARE_NAMES)).into(),
        needs: Some(draw_needs(env)),
        priority: env.rng.random_range(0..4) * 100,
        body_type: "text".into(),
        retry: Some(v1::RetryPolicy {
            max_attempts: env.rng.random_range(1..=6),
            backoff_initial_ms: Some(*pick(env, &[0, 0, 200, 2_000])),
            backoff_factor: 2.0,
            backoff_ceiling_ms: 8_000,
        }),
        not_before_ms: if !env.calm && env.once_in(8) { wall_ms + env.within((0, 15_000)) } else { 0 },
        expires_at_ms: if !env.calm && env.once_in(10) { wall_ms + env.within((1_000, 30_000)) } else { 0 },
        failure_policy: policy as i32,
        max_failed: if env.once_in(4) { env.rng.random_range(1..=3) } else { 0 },
        ..v1::TaskSpec::default()
    };
    // A date that passes while clocks are wrong is in doubt for longer than a run lasts.
    let expires_late = env.plan.wrong_clocks && (task.expires_at_ms > 0 || env.once_in(4));
    if expires_late { v1::TaskSpec { expires_at_ms: wall_ms + FAR_MS, ..task } } else { task }
}

/// Scouts, a goal, limits on failures, and tasks of any shard that must end first.
fn draw_plan(env: &mut Env) -> v1::Plan {
    let mut after = Vec::new();
    if env.once_in(2) {
        let count = env.rng.random_range(1..=2);
        after = env.history.acked.iter().map(|acked| ShardId(acked.shard).id(acked.task)).sample(&mut env.rng, count);
    }
    let elsewhere = v1::RetryRule { code: None, text: "".into(), then: Some(v1::retry_rule::Then::Elsewhere(true)) };
    v1::Plan {
        after,
        after_any: env.plan.operators == 0 || env.once_in(3),
        scouts: env.rng.random_range(0..=3),
        rules: if env.once_in(3) { vec![elsewhere] } else { Vec::new() },
        goal_permille: *pick(env, &[0, 0, 0, 500, 900]),
        // Somebody must release the task.
        pause_permille: if env.plan.operators > 0 { *pick(env, &[0, 1, 300]) } else { 0 },
        pause_after: env.rng.random_range(1..=3),
        ..v1::Plan::default()
    }
}

fn draw_job(env: &mut Env, at: u32, linked: bool) -> v1::JobSpec {
    let mut depends_on = Vec::new();
    if linked && at > 0 {
        for _ in 0..env.rng.random_range(0..=2) {
            depends_on.push(env.rng.random_range(0..at));
        }
        depends_on.sort_unstable();
        depends_on.dedup();
    }
    v1::JobSpec {
        body: Bytes::copy_from_slice(&env.rng.random::<[u8; 8]>()),
        priority: env.once_in(4).then(|| env.rng.random_range(0..4) * 100),
        needs: env.once_in(6).then(|| draw_needs(env)),
        depends_on,
    }
}

fn draw_needs(env: &mut Env) -> v1::Needs {
    v1::Needs { cores: *pick(env, &[1, 1, 1, 8]), ..v1::Needs::default() }
}

pub fn pick<'a, T>(env: &mut Env, from: &'a [T]) -> &'a T {
    &from[env.rng.random_range(0..from.len())]
}
