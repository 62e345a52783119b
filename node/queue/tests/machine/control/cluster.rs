//! A cluster of one shard that answers every call at once.

use crate::language::Fields;
use crate::phrases::Context;
use crate::scripts::START_MS;
use crate::store::{SHARD, Store};
use bytes::Bytes;
use moso_proto::step::Role;
use moso_proto::{JobState, ShardId, level, v1};
use moso_queue::leader::admission::Facts;
use moso_queue::leader::control::retry::{Retry, Selection};
use moso_queue::leader::control::{Control, Host, Ownership, Tally, TaskSummary};
use moso_queue::leader::retry::{Amendment, Priorities, RetryCall, RetryReply, StepPriorities, Storage, Window};
use moso_queue::leader::rights::Principal;
use moso_queue::leader::{duties, task_views};
use moso_queue::machine::check;
use moso_queue::meta::{MetaView, example};
use moso_queue::records::command::{EntryBuilder, JobResult, Outcome};
use moso_queue::records::job::Report;
use moso_queue::{Command, Effects, Fault, Machine, Reply, Task};
use std::cell::{Cell, RefCell};
use std::ops::Range;
use std::sync::Arc;
use std::task::{self, Poll, Waker};

/// The number of the only task.
pub const TASK: u64 = 1;

pub struct Cluster {
    /// The machine is loaded from here for each use, so every field must survive being stored.
    pub store: RefCell<Store>,
    meta: Arc<MetaView>,
    pub charged: Cell<u64>,
    pub resumed: Cell<u32>,
}

pub fn user(name: &str) -> Principal {
    Principal { user: name.into(), groups: ["top".into()].into(), submitter: true, ..Principal::default() }
}

/// A request to retry the whole task.
pub fn whole() -> v1::ActRequest {
    retry_of(whole_task(), 0, false)
}

pub fn whole_task() -> v1::Selector {
    v1::Selector::of_tasks([SHARD.id(TASK)])
}

pub fn retry_of(selector: v1::Selector, attempts: u32, finished: bool) -> v1::ActRequest {
    v1::ActRequest::new(selector, v1::act_request::Action::Retry(v1::Retry { attempts, finished }))
}

fn finish<T>(future: impl Future<Output = T>) -> T {
    match std::pin::pin!(future).poll(&mut task::Context::from_waker(Waker::noop())) {
        Poll::Ready(result) => result,
        Poll::Pending => panic!("this cluster never waits"),
    }
}

impl Cluster {
    /// A cluster with a workflow of Ann's, which has the fields of the scripts' `task submit`.
    pub fn new(fields: &str) -> Cluster {
        Cluster::at_level(level::LEVEL, fields)
    }

    pub fn at_level(level: u32, fields: &str) -> Cluster {
        let cluster = Cluster::empty_at(level);
        cluster.script("submit", fields);
        cluster
    }

    pub fn empty() -> Cluster {
        Cluster::empty_at(level::LEVEL)
    }

    fn empty_at(level: u32) -> Cluster {
        let (mut store, charged, resumed) = <(Store, _, _)>::default();
        store.write(&Machine::new(SHARD), &Effects::default());
        let cluster = Cluster { store: store.into(), meta: Arc::default(), charged, resumed }.with_user("ann", "{}");
        cluster.apply(&Command::Level(level));
        cluster
    }

    pub fn with_user(self, name: &str, json: &str) -> Cluster {
        Cluster { meta: example::view(1, &[("queue", "Q", "{}"), ("user", name, json)]).into(), ..self }
    }

    pub fn machine(&self) -> Machine {
        self.store.borrow().load()
    }

    /// Each command takes a second.
    pub fn apply(&self, command: &Command) -> Reply {
        let (mut machine, mut entry) = (self.machine(), EntryBuilder::default());
        let (mut effects, mut replies) = (Effects::default(), Vec::new());
        entry.push_command(command);
        machine.apply(entry.finish(self.now_ms()), &mut effects, &mut replies).unwrap();
        check::check(&machine).unwrap();
        self.store.borrow_mut().write(&machine, &effects);
        replies.remove(0)
    }

    /// Runs the scripts' `task VERB 1 FIELDS`.
    pub fn script(&self, verb: &str, fields: &str) {
        let fields = fields.split(' ').filter_map(|field| field.split_once('='));
        let fields = Fields(fields.map(|(name, value)| (name.into(), value.into())).collect());
        let store = self.store.borrow().clone();
        let context = Context { machine: &self.machine(), store: &store, now_ms: self.now_ms(), number: 1 };
        let reply = self.apply(&context.build(verb, TASK, fields).unwrap());
        assert!(!matches!(reply, Reply::Refused(_)), "{reply:?}");
    }

    pub fn step(&self, role: Role) -> Task {
        let task = self.store.borrow().archived(&self.machine(), TASK).unwrap().task;
        task.parts().find(|(step, _)| step.role == Some(role)).unwrap().0.clone()
    }

    /// The positions of a step's jobs that have not ended.
    pub fn live(&self, role: Role) -> Vec<u32> {
        let (machine, step) = (self.machine(), self.step(role));
        (0..step.jobs).filter(|&at| step.is_unmade(at) || machine.job(step.first() + u64::from(at)).is_some()).collect()
    }

    /// Ends the first live jobs of a step with these exit codes.
    pub fn run(&self, role: Role, exit_codes: &[i32]) {
        for &exit_code in exit_codes {
            self.attempt(role, if exit_code == 0 { Outcome::Finished } else { Outcome::FailedForGood }, exit_code);
        }
    }

    pub fn attempt(&self, role: Role, outcome: Outcome, exit_code: i32) {
        self.report(self.lease(role, self.live(role)[0]).unwrap(), outcome, exit_code);
    }

    /// Returns the number of the job at this position and its attempt, if it is ready.
    pub fn lease(&self, role: Role, position: u32) -> Option<(u64, u32)> {
        let seq = self.step(role).first() + u64::from(position);
        self.apply(&Command::Lease {
            session: 7,
            worker: "w".into(),
            ttl_ms: 60_000,
            request: 1,
            queue: 0,
            jobs: vec![seq],
        });
        self.machine().job(seq).filter(|job| job.state == JobState::Sent).map(|job| (seq, job.attempt))
    }

    /// Does what the leader owes to stale jobs.
    pub fn remake(&self) {
        for step in duties::stale_steps(&self.machine()) {
            finish(self.send_retry(SHARD, RetryCall::remake(step), None)).unwrap();
        }
    }

    pub fn report(&self, (seq, attempt): (u64, u32), outcome: Outcome, exit_code: i32) {
        let report = Some(Box::new(Report { exit_code, ..Report::default() }));
        self.apply(&Command::Results {
            session: 7,
            results: vec![JobResult { seq, attempt, outcome, report, then: None }],
        });
    }

    pub fn task(&self) -> TaskSummary {
        let task = self.store.borrow().archived(&self.machine(), TASK).unwrap().task;
        (&task_views::ended_task(SHARD, &task, &self.meta)).into()
    }

    pub fn facts<'a>(&'a self, who: &'a Principal) -> Facts<'a> {
        Facts { who, meta: &self.meta, now_ms: self.now_ms() }
    }

    pub fn retry(&self, request: v1::ActRequest) -> Result<Tally, Fault> {
        self.retry_as(&user("ann"), request, &Selection::Task(self.task()))
    }

    pub fn retry_as(&self, who: &Principal, request: v1::ActRequest, selection: &Selection) -> Result<Tally, Fault> {
        let (retry, mut tally) = (Retry::new(request, who)?, Tally::default());
        finish(Control { host: self, who }.retry(&retry, selection, &mut tally))?;
        tally.check().map(|()| tally)
    }

    pub fn amend(&self, request: v1::UpdateTaskRequest) -> Result<Tally, Fault> {
        self.amend_as(&user("ann"), request, self.now_ms())
    }

    pub fn amend_as(&self, who: &Principal, request: v1::UpdateTaskRequest, request_id: u64) -> Result<Tally, Fault> {
        finish(Control { host: self, who }.amend(self.task(), request, request_id, false))
    }
}

impl Storage for Store {
    fn body(&self, seq: u64) -> Result<Option<Bytes>, Fault> {
        Ok(self.bodies.get(&seq).cloned())
    }

    fn values(&self, keys: Range<Vec<u8>>) -> Result<Vec<Bytes>, Fault> {
        Ok(self.rows.range(keys).map(|(_, value)| value.clone()).collect())
    }
}

impl Host for Cluster {
    fn meta(&self) -> Arc<MetaView> {
        self.meta.clone()
    }

    fn now_ms(&self) -> u64 {
        self.machine().now_ms().max(START_MS) + 1_000
    }

    fn charge(&self, _: &Principal, ownership: &Ownership, jobs: u32) -> Result<(), Fault> {
        self.charge_group(&ownership.group, jobs.into())
    }

    fn charge_group(&self, _: &str, jobs: u64) -> Result<(), Fault> {
        self.charged.update(|sum| sum + jobs);
        Ok(())
    }

    fn check_capacity(&self, _: ShardId) -> Result<(), Fault> {
        Ok(())
    }

    fn count_rejection(&self, _: &Principal, _: &'static str) {}

    async fn meta_with(&self, _: &str, _: &str) -> Result<Arc<MetaView>, Fault> {
        Ok(self.meta())
    }

    async fn summary(&self, _: u64) -> Result<TaskSummary, Fault> {
        Ok(self.task())
    }

    async fn priorities(&self, _: ShardId, step: u64) -> Result<StepPriorities, Fault> {
        let own = self.store.borrow().archived(&self.machine(), step).unwrap().step().priority;
        Ok(StepPriorities { own, jobs: Priorities::of_live_jobs(&self.machine(), step) })
    }

    async fn keep_files(&self, names: Vec<String>, _: ShardId, _: Option<&str>) -> Result<Vec<Box<str>>, Fault> {
        Ok(names.into_iter().map(Into::into).collect())
    }

    async fn send_retry(
        &self,
        _: ShardId,
        call: RetryCall,
        amendment: Option<Amendment>,
    ) -> Result<(RetryReply, bool), Fault> {
        let machine = self.machine();
        let archived = self.store.borrow().archived(&machine, call.task).unwrap();
        let window = Window { end: u32::MAX, now_ms: machine.now_ms(), era_ms: 0 };
        let (reply, retry) = archived.plan(&call, amendment, window, &*self.store.borrow())?;
        match retry.map(|retry| self.apply(&Command::Retry(retry.into()))) {
            Some(Reply::Refused(refusal)) => Err(refusal.into()),
            _ => Ok((reply, false)),
        }
    }

    async fn resume_downstream(&self, _: u64) {
        self.resumed.update(|count| count + 1);
    }
}
