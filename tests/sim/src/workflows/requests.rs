//! Runs retries, amendments and the resumption of downstream tasks concurrently, one step at a time. While there are
//! faults, requests stall, are repeated, and are abandoned halfway, as when their node dies.

use super::host::{Operation, Receipt, SimHost};
use super::upstream::downstream;
use crate::Env;
use crate::calls::{Answer, Ask, Calls, Client};
use crate::submitter::pick;
use crate::violation::Check;
use crate::watch::Watch;
use moso_proto::step::Role;
use moso_proto::{ShardId, v1};
use moso_queue::leader::control::retry::{Retry, Selection};
use moso_queue::leader::control::{Control, Host, Tally};
use moso_queue::leader::duties;
use moso_queue::leader::rights::Principal;
use moso_queue::leader::upstream::resume;
use moso_queue::records::workflow::Steps;
use moso_queue::{Fault, Reply};
use rand::RngExt;
use rand::seq::IteratorRandom;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};

/// Time between two steps of a request, ms.
const STEP_MS: (u64, u64) = (10, 120);
/// How long a request stalls, or a client waits before it repeats one, ms.
const DELAY_MS: (u64, u64) = (0, 6_000);

#[derive(Clone, Copy, PartialEq)]
enum Kind {
    Retry,
    Amend,
    /// A leader's duty for the reopened task with this ID.
    Resume(u64),
    /// A leader's duty for the stale jobs of the step with this ID.
    Remake(u64),
}

struct Request {
    kind: Kind,
    host: Rc<SimHost>,
    future: Pin<Box<dyn Future<Output = Result<(), Fault>>>>,
    not_before_ms: u64,
}

pub struct Requests {
    client: usize,
    calls: Calls<Receipt>,
    running: Vec<Request>,
}

impl Requests {
    pub fn new(client: usize) -> Requests {
        Requests { client, calls: Calls::new(client), running: Vec::new() }
    }

    fn start(
        &mut self,
        kind: Kind,
        now_ms: u64,
        run: impl AsyncFnOnce(&SimHost) -> Result<(), Fault> + 'static,
    ) -> &mut Request {
        let host = Rc::new(SimHost { now_ms, ..SimHost::default() });
        let own = host.clone();
        self.running.push_mut(Request {
            kind,
            host,
            future: Box::pin(async move { run(&own).await }),
            not_before_ms: 0,
        })
    }

    fn start_for_user(&mut self, env: &mut Env, watch: &Watch) -> Option<()> {
        let shard = ShardId(env.shard());
        let oracle = watch.oracle(shard.0);
        // Most races need a task whose outputs another one has read.
        let is_read = |task: &u64| {
            let mut readers = watch
                .oracles
                .values()
                .flat_map(|other| downstream(other, shard.id(*task)).filter_map(|reader| other.workflow(reader)));
            readers.any(|reader| reader.task.jobs > 0)
        };
        let read = oracle.ledger.kept().filter(is_read).choose(&mut env.rng).filter(|_| !env.once_in(3));
        let task = oracle.workflow(read.or_else(|| oracle.ledger.kept().choose(&mut env.rng))?)?;
        let (id, now_ms, who) = (shard.id(task.task.seq), oracle.machine().now_ms(), Principal::anyone());
        if env.once_in(2) {
            let action = v1::act_request::Action::Retry(v1::Retry { attempts: 0, finished: env.once_in(2) });
            let request = v1::ActRequest::new(v1::Selector::of_tasks([id]), action);
            self.start(Kind::Retry, now_ms, async move |host| {
                let retry = Retry::new(request, &who)?;
                let task = Selection::Task(host.summary(id).await?);
                Control { host, who: &who }.retry(&retry, &task, &mut Tally::default()).await
            });
            return Some(());
        }
        let (request, request_id) = (draw_amendment(env, id, task.steps()?), env.number());
        let amend = async move |host: &SimHost| {
            Control { host, who: &who }.amend(host.summary(id).await?, request, request_id, false).await.map(drop)
        };
        if env.once_in(2) {
            env.cover.count("requests: amendments repeated");
            self.start(Kind::Amend, now_ms, amend.clone()).not_before_ms = env.now_ms + env.within(DELAY_MS);
        }
        self.start(Kind::Amend, now_ms, amend);
        Some(())
    }

    fn start_for_leaders(&mut self, watch: &Watch) {
        for machine in watch.oracles.values().map(|oracle| oracle.machine()) {
            for step in duties::stale_steps(machine).into_iter().map(|step| machine.shard().id(step)) {
                if self.running.iter().all(|request| request.kind != Kind::Remake(step)) {
                    self.start(Kind::Remake(step), machine.now_ms(), async move |host| {
                        resume::remake(host, step, true).await
                    });
                }
            }
            for reopened in machine.reopened() {
                let (shard, kind) = (machine.shard(), Kind::Resume(machine.shard().id(reopened.task)));
                if self.running.iter().all(|request| request.kind != kind) {
                    self.start(kind, machine.now_ms(), async move |host| resume::complete(host, shard, reopened).await);
                }
            }
        }
    }
}

fn draw_amendment(env: &mut Env, task_id: u64, steps: Steps<'_>) -> v1::UpdateTaskRequest {
    let work = v1::StepChange {
        body: (*pick(env, &["", "step", "corrected"])).into(),
        priority: env.once_in(3).then_some(300),
        ..Default::default()
    };
    let build = steps.build.filter(|_| !env.once_in(3));
    let build = build.map(|_| v1::StepChange { step: Role::Build.name().into(), again: true, ..Default::default() });
    let retry = !env.once_in(3);
    let is_corrected = retry && steps.work.jobs > 0 && env.once_in(3);
    let finished_jobs =
        Vec::from_iter(is_corrected.then(|| task_id + u64::from(env.rng.random_range(1..=steps.work.jobs))));
    v1::UpdateTaskRequest {
        task_id,
        steps: build.into_iter().chain([work]).collect(),
        retry,
        finished_jobs,
        ..Default::default()
    }
}

impl Request {
    /// Returns whether it is still running.
    fn step(&mut self, env: &mut Env, watch: &Watch, calls: &mut Calls<Receipt>) -> bool {
        if let Poll::Ready(result) = self.future.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
            env.cover.count(match self.kind {
                _ if result.is_err() => "requests: failed",
                Kind::Retry => "requests: retries",
                Kind::Amend => "requests: amendments",
                Kind::Resume(_) => "requests: downstream tasks resumed",
                Kind::Remake(_) => "requests: stale jobs remade",
            });
            return false;
        }
        match self.host.next.take() {
            Some(Operation::Read(read)) => read(watch),
            Some(Operation::Propose(shard, command, receipt)) => {
                calls.send(env, shard, Ask::Command(command.to_bytes().into()), receipt)
            }
            None => return true,
        }
        if !env.calm && env.once_in(30) {
            self.not_before_ms = env.now_ms + env.within(DELAY_MS);
        }
        env.calm || !env.once_in(60)
    }
}

impl Client for Requests {
    fn wake(&mut self, env: &mut Env, watch: &mut Watch) {
        let (client, step_ms) = (self.client, env.within(STEP_MS));
        env.after(step_ms, move |world| world.wake(client));
        for (receipt, shard) in self.calls.timed_out(env) {
            receipt.set(Some(Err(Fault::not_leader(shard))));
        }
        if !env.calm && env.once_in(20) {
            self.start_for_user(env, watch);
        }
        if env.once_in(5) {
            self.start_for_leaders(watch);
        }
        self.running
            .retain_mut(|request| env.now_ms < request.not_before_ms || request.step(env, watch, &mut self.calls));
    }

    fn answer(&mut self, env: &mut Env, _: &Watch, id: u64, answer: Answer) -> Check {
        if let Some((receipt, shard)) = self.calls.answered(env, id, &answer) {
            receipt.set(Some(match answer {
                Answer::Reply(Reply::Refused(refusal)) => Err(refusal.into()),
                Answer::Reply(_) => Ok(()),
                _ => Err(Fault::not_leader(shard)),
            }));
        }
        Ok(())
    }

    fn is_done(&self) -> bool {
        self.running.is_empty()
    }
}
