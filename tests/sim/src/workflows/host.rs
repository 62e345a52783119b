//! A simulated node, as a request that it serves sees it. Each read and each command suspends the request, so anything
//! can happen between two of them.

use super::upstream;
use crate::objects::USUAL;
use crate::oracle::Oracle;
use crate::watch::Watch;
use moso_proto::{Code, ShardId};
use moso_queue::leader::control::{Host, Ownership, TaskSummary};
use moso_queue::leader::retry::{Amendment, Priorities, RetryCall, RetryReply, StepPriorities, Window};
use moso_queue::leader::rights::Principal;
use moso_queue::leader::upstream::locate;
use moso_queue::leader::upstream::resume::{self, Leaders};
use moso_queue::leader::{duties, task_views};
use moso_queue::meta::MetaView;
use moso_queue::records::command::Update;
use moso_queue::records::remake::Remade;
use moso_queue::records::workflow::Outputs;
use moso_queue::{Command, Fault};
use std::cell::Cell;
use std::future::poll_fn;
use std::rc::Rc;
use std::sync::{Arc, LazyLock};
use std::task::Poll;

/// How often a change is attempted before its request fails.
const ATTEMPTS: usize = 6;

/// Where the result of a command is left for its request.
pub type Receipt = Rc<Cell<Option<Result<(), Fault>>>>;

pub enum Operation {
    Read(Box<dyn FnOnce(&Watch)>),
    Propose(u16, Command, Receipt),
}

#[derive(Default)]
pub struct SimHost {
    /// What the request waits for, until it has been started.
    pub next: Cell<Option<Operation>>,
    pub now_ms: u64,
}

fn not_found() -> Fault {
    Fault::new(Code::NotFound, "the task was deleted")
}

impl SimHost {
    async fn wait<T>(&self, operation: impl FnOnce(Rc<Cell<Option<T>>>) -> Operation) -> T {
        let result = Rc::new(Cell::new(None));
        self.next.set(Some(operation(result.clone())));
        poll_fn(|_| result.take().map_or(Poll::Pending, Poll::Ready)).await
    }

    pub async fn read<T: 'static>(&self, read: impl FnOnce(&Watch) -> T + 'static) -> T {
        self.wait(|result| Operation::Read(Box::new(move |watch| result.set(Some(read(watch)))))).await
    }

    /// Decides on a command and proposes it. After a conflict or a lost reply, it decides again, as a node does.
    async fn write<T: 'static>(
        &self,
        shard: u16,
        decide: impl FnOnce(&Oracle) -> Result<(T, Option<Command>), Fault> + Clone + 'static,
    ) -> Result<(T, bool), Fault> {
        for attempt in 0..ATTEMPTS {
            let decide = decide.clone();
            let (reply, command) = self.read(move |watch| decide(watch.oracle(shard))).await?;
            let Some(command) = command else { return Ok((reply, attempt > 0)) };
            match self.wait(|receipt| Operation::Propose(shard, command, receipt)).await {
                Err(fault) if matches!(fault.code, Code::VersionMismatch | Code::NotLeader) => {}
                result => return result.map(|()| (reply, attempt > 0)),
            }
        }
        Err(Fault::not_leader(shard))
    }
}

/// The limits that depend on a node's own counters are not simulated.
impl Host for SimHost {
    fn meta(&self) -> Arc<MetaView> {
        static META: LazyLock<Arc<MetaView>> = LazyLock::new(|| Arc::new(USUAL.clone()));
        META.clone()
    }

    fn now_ms(&self) -> u64 {
        self.now_ms
    }

    fn charge(&self, _: &Principal, _: &Ownership, _: u32) -> Result<(), Fault> {
        Ok(())
    }

    fn charge_group(&self, _: &str, _: u64) -> Result<(), Fault> {
        Ok(())
    }

    fn check_capacity(&self, _: ShardId) -> Result<(), Fault> {
        Ok(())
    }

    fn count_rejection(&self, _: &Principal, _: &'static str) {}

    async fn meta_with(&self, _: &str, _: &str) -> Result<Arc<MetaView>, Fault> {
        Ok(self.meta())
    }

    async fn summary(&self, task: u64) -> Result<TaskSummary, Fault> {
        let (shard, seq) = locate(task);
        let record = self.read(move |watch| watch.oracle(shard).record(seq)).await.ok_or_else(not_found)?;
        Ok((&task_views::ended_task(ShardId(shard), &record, &USUAL)).into())
    }

    async fn priorities(&self, shard: ShardId, step: u64) -> Result<StepPriorities, Fault> {
        let read = move |watch: &Watch| {
            let oracle = watch.oracle(shard.0);
            let own = oracle.record(step)?.parts().find(|(part, _)| part.seq == step)?.0.priority;
            Some(StepPriorities { own, jobs: Priorities::of_live_jobs(oracle.machine(), step) })
        };
        self.read(read).await.ok_or_else(not_found)
    }

    async fn keep_files(&self, names: Vec<String>, _: ShardId, _: Option<&str>) -> Result<Vec<Box<str>>, Fault> {
        Ok(names.into_iter().map(Into::into).collect())
    }

    async fn send_retry(
        &self,
        shard: ShardId,
        call: RetryCall,
        amendment: Option<Amendment>,
    ) -> Result<(RetryReply, bool), Fault> {
        let decide = move |oracle: &Oracle| {
            let archived = oracle.record(call.task).and_then(|task| oracle.archived(task, call.task));
            let machine = oracle.machine();
            let window = Window { end: u32::MAX, now_ms: machine.now_ms(), era_ms: machine.jumps().era_start_ms() };
            let (reply, retry) = archived.ok_or_else(not_found)?.plan(&call, amendment, window, oracle)?;
            Ok((reply, retry.map(|retry| Command::Retry(retry.into()))))
        };
        self.write(shard.0, decide).await
    }

    async fn resume_downstream(&self, task: u64) {
        let _ = resume::readers_of(self, task).await;
    }
}

impl Leaders for SimHost {
    async fn remade(&self, task: u64) -> Result<Option<Remade>, Fault> {
        let (shard, task) = locate(task);
        Ok(self.read(move |watch| watch.oracle(shard).machine().remade(task).cloned()).await)
    }

    async fn readers(&self, task: u64) -> Result<Vec<u64>, Fault> {
        let read = move |watch: &Watch| {
            let in_shard = |(&shard, oracle)| upstream::downstream(oracle, task).map(move |seq| ShardId(shard).id(seq));
            watch.oracles.iter().flat_map(in_shard).collect()
        };
        Ok(self.read(read).await)
    }

    async fn outputs(&self, task: u64) -> Result<Outputs, Fault> {
        Ok(self.read(move |watch| upstream::outputs(watch, task, Outputs::default())).await.unwrap_or_default().outputs)
    }

    async fn resume(&self, task: u64, parent: Outputs, remade: Option<Remade>) -> Result<(), Fault> {
        let (shard, task) = locate(task);
        let resume = move |oracle: &Oracle| {
            let retry = duties::resume(oracle.workflow(task)?, parent, oracle.machine().rounds(), &USUAL);
            Some(Command::Retry(retry?.into()))
        };
        let mark = move |oracle: &Oracle| {
            let update = duties::mark_stale(&oracle.workflow(task)?, remade?, oracle.machine().rounds());
            Some(Command::Update(update?.into()))
        };
        self.write(shard, move |oracle| Ok(((), resume(oracle)))).await?;
        self.write(shard, move |oracle| Ok(((), mark(oracle)))).await.map(drop)
    }

    async fn record(&self, shard: u16, update: Update) -> Result<(), Fault> {
        self.wait(|receipt| Operation::Propose(shard, Command::Update(update.into()), receipt)).await
    }

    async fn retry_stale(&self, shard: u16, call: RetryCall) -> Result<RetryReply, Fault> {
        Ok(self.send_retry(ShardId(shard), call, None).await?.0)
    }
}
