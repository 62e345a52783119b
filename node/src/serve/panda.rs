//! What PanDA's API (`moso-panda`) needs of this node.

use crate::coordination::demand;
use crate::coordination::dispatch::{Dispatcher, Leases, WorkRequest};
use crate::coordination::successors::locate;
use crate::local_shards::calls::{Batch, MetaQueryCall};
use crate::local_shards::calls::{FindWriters, ReadInput};
use crate::local_shards::query::{peek, pending_outputs};
use crate::model::calls::{HeartbeatAnswer, HeartbeatCall};
use crate::net::tls::Caller;
use crate::serve::api::jobs::PAGE_MAX;
use crate::serve::host::ThisNode;
use crate::shared_state::Counters;
use axum::extract::ConnectInfo;
use axum::http::header::AUTHORIZATION;
use axum::http::request::Parts;
use moso_panda::{Heartbeat, KnownWorker, LeaseRequest, Node, QueueJobs, TaskExtras, Undelivered, Unregistered};
use moso_proto::ListOrder;
use moso_proto::object::kind;
use moso_proto::step::Role;
use moso_proto::v1::Resources;
use moso_proto::{Code, JobId, TaskId, TaskState, v1};
use moso_queue::Command;
use moso_queue::leader::duties::Facts;
use moso_queue::leader::feeding::{self, InputQuery, InputReply};
use moso_queue::leader::rights::Principal;
use moso_queue::meta::{MetaCommand, MetaView, Object};
use moso_queue::records::command::{JobResult, Reply, ResultStatus, Update};
use moso_queue::records::job::Used;
use moso_queue::records::near::Transfer;
use moso_queue::records::plan::NameSeries;
use moso_queue::records::plan::feed::Fed;
use moso_queue::records::rows::PendingOutputs;
use moso_queue::records::rows::batch;
use moso_queue::records::workflow::groups::{Group, Grouped};
use moso_queue::records::workflow::slices::{Slice, Sliced, Unsliced};
use moso_queue::records::workflow::{Registration, Steps};
use moso_queue::{Fault, Machine, Task};
use moso_uploads::Host as _;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

/// Leases jobs from as many shards as needed: one lease request returns jobs of a single shard.
async fn lease(dispatcher: &Dispatcher, request: LeaseRequest) -> Result<Leases, Fault> {
    dispatcher.offered(&[request.queue], &request.worker, &request.offer);
    let mut ask = WorkRequest {
        queues: vec![request.queue],
        max: request.max,
        offer: request.offer,
        total: Resources::default(),
        task: request.task,
        session: rand::random_range(1..=u64::MAX),
        request: 1,
        worker: request.worker,
        wait: Duration::ZERO,
        capacity: None,
        wide: Arc::default(),
    };
    let mut leases = Leases::default();
    while leases.len() < request.max {
        ask.max = request.max - leases.len();
        match dispatcher.lease(&ask, std::future::pending()).await {
            Ok(more) if more.leases.is_empty() => break,
            Ok(more) => leases.append(more.leases),
            Err(fault) if leases.is_empty() => return Err(fault),
            Err(_) => break,
        }
        ask.request += 1;
    }
    Ok(leases)
}

fn unregistered(machine: &Machine) -> Vec<Unregistered> {
    let due = machine.due_workflows().filter(Steps::needs_registration).map(|steps| {
        let range = |step: &Task| Some((step.role?, steps.registered(step)..step.finished()));
        let task = TaskId::new(machine.shard(), steps.work.seq);
        let has_refusal = steps.workflow.registration.as_ref().is_some_and(|done| !done.refused.is_empty());
        Unregistered { task, steps: steps.iter().filter_map(range).collect(), is_over: steps.is_over(), has_refusal }
    });
    due.collect()
}

fn unsliced(machine: &Machine) -> Vec<(TaskId, Unsliced)> {
    let due = |steps: Steps<'_>| Some((TaskId::new(machine.shard(), steps.work.seq), steps.unsliced()?));
    machine.due_workflows().filter_map(due).collect()
}

fn undelivered(machine: &Machine, now_ms: u64) -> Vec<Undelivered> {
    let due = machine.due_workflows().filter(Steps::needs_transfer).filter_map(|Steps { work, .. }| {
        let idle = Duration::from_millis(machine.jumps().passed_ms(work.transfer()?.since_ms, now_ms));
        let (task, queue) = (TaskId::new(machine.shard(), work.seq), machine.classes().get(work.class).key.queue);
        Some(Undelivered { task, queue, near: work.near()?.clone(), idle })
    });
    due.collect()
}

#[moso_async_impl::async_impl]
impl Node for ThisNode {
    fn number(&self) -> u32 {
        self.node_state().node
    }

    fn view(&self) -> Arc<MetaView> {
        self.node_state().meta.load_full()
    }

    fn asks_callers(&self) -> bool {
        self.guard.asks()
    }

    fn identify(&self, head: &Parts) -> Result<Arc<Principal>, Fault> {
        // An unreadable header counts as a bad token, not as none.
        let authorization = head.headers.get(AUTHORIZATION).map(|value| value.to_str().unwrap_or_default());
        let caller = head.extensions.get::<ConnectInfo<Caller>>().map(|ConnectInfo(caller)| caller);
        let who = self.guard.identify_as_member(authorization, caller)?;
        match who.sponsor {
            Some(_) => Err(self.guard.forbid(
                &who,
                "worker",
                "tokens issued by `moso provision` are not valid for PanDA's API",
            )),
            None => Ok(who),
        }
    }

    fn login_providers(&self) -> Vec<v1::LoginProvider> {
        self.guard.login_offer().providers
    }

    fn count_rejected(&self, reason: &'static str, user: &str) {
        self.guard.rejections().count(reason, user);
    }

    fn shards(&self) -> u16 {
        self.node_state().shards.known()
    }

    async fn submit(&self, caller: &Principal, mut request: v1::SubmitRequest) -> Result<v1::SubmitReply, Fault> {
        self.jobs.choose_shard(&mut request)?;
        self.jobs.submit_request(caller, request).await
    }

    async fn submit_task(
        &self,
        caller: &Principal,
        task: v1::SubmitRequest,
        extras: TaskExtras,
    ) -> Result<v1::SubmitReply, Fault> {
        self.jobs.submit_workflow(caller, task, extras).await
    }

    async fn amend(&self, caller: &Principal, request: v1::UpdateTaskRequest) -> Result<v1::ActReply, Fault> {
        self.jobs.amend_request(caller, request, true).await
    }

    async fn extend(
        &self,
        caller: &Principal,
        request: v1::ExtendRequest,
        more: moso_panda::Extension,
    ) -> Result<v1::SubmitReply, Fault> {
        self.jobs.extend_request(caller, request, Some(more)).await
    }

    async fn why_waiting(&self, task: &v1::TaskView) -> Option<String> {
        crate::coordination::explain::why_waiting(task, &self.dispatcher).await
    }

    async fn find_tasks(&self, request: v1::ListRequest) -> Result<v1::TaskList, Fault> {
        self.jobs.unredacted_tasks(request).await
    }

    async fn inputs(&self, request: v1::InputsRequest) -> Result<(v1::Inputs, Option<Slice>), Fault> {
        self.jobs.inputs(request).await
    }

    async fn finished(&self, task: TaskId, role: Role, jobs: Range<u32>) -> Result<v1::Inputs, Fault> {
        self.jobs.finished(Batch::new(task.0, Some(role), jobs)).await
    }

    async fn final_outputs(&self, task: TaskId, jobs: Range<u32>) -> Result<v1::Inputs, Fault> {
        self.jobs.finished(Batch::new(task.0, None, jobs)).await
    }

    async fn unfed(&self) -> Vec<TaskId> {
        let (meta, usage, now_ms) = (self.view(), self.node_state().accounting.usage().clone(), self.now_ms());
        let asked = self.node_state().with_effects().map(|shard| {
            let (meta, usage) = (meta.clone(), usage.clone());
            peek(&self.router.local, shard, move |s| {
                let due = feeding::due(s.machine, Facts { meta: &meta, usage: &usage }, now_ms);
                due.into_iter().map(|task| TaskId::new(s.machine.shard(), task)).collect::<Vec<_>>()
            })
        });
        futures::future::join_all(asked).await.into_iter().flatten().flatten().collect()
    }

    async fn feed(&self, task: TaskId, fed: Fed) -> Result<(), Fault> {
        let (shard, task) = locate(task.0);
        // A long list waits for space. Small turns go on, so that chains can end on a full disk.
        if let Some(why) = self.node_state().space_refusal(shard).filter(|_| fed.commit.is_none()) {
            return Err(Fault::new(Code::Busy, why));
        }
        self.router.update(shard, Update::Fed { task, fed: fed.into() }).await
    }

    async fn read_input(&self, task: TaskId, query: InputQuery) -> Result<InputReply, Fault> {
        let (shard, task) = locate(task.0);
        self.router.query(shard, &ReadInput { task, query }).await
    }

    async fn writers(&self, names: Vec<NameSeries>, jobs: u32) -> Result<Vec<u64>, Fault> {
        let call = FindWriters { names, jobs };
        let asked = self.node_state().shards.iter().map(|slot| self.router.query(slot.shard, &call));
        Ok(futures::future::try_join_all(asked).await?.concat())
    }

    async fn keep_outputs(&self, shard: u16, outputs: PendingOutputs) -> Result<(), Fault> {
        let command = Command::Update(Update::PendingOutputs(outputs).into());
        self.router.command(shard, command.to_bytes().into()).await.map(drop)
    }

    async fn pending_outputs(&self) -> Vec<(u16, Vec<PendingOutputs>)> {
        let shards = self.node_state().led_here().map(|slot| slot.shard).collect();
        pending_outputs(&self.router.local, shards).await.unwrap_or_default()
    }

    async fn settle_outputs(&self, shard: u16, attempts: Vec<(u64, u32)>) -> Result<(), Fault> {
        self.router.update(shard, Update::SettledOutputs(attempts)).await
    }

    async fn unsliced(&self) -> Vec<(TaskId, Unsliced)> {
        let shards = self.node_state().with_effects();
        let asked = shards.map(|shard| peek(&self.router.local, shard, |s| unsliced(s.machine)));
        futures::future::join_all(asked).await.into_iter().flatten().flatten().collect()
    }

    async fn sliced(&self, task: TaskId, role: Role, sliced: Sliced) -> Result<(), Fault> {
        let (shard, task) = locate(task.0);
        self.router.update(shard, Update::Sliced { task, role, sliced }).await
    }

    async fn group(&self, job: JobId) -> Result<Group, Fault> {
        let Batch { jobs, writer, .. } = self.jobs.batch_of(job.0).await?;
        Ok(Group { outputs: jobs, writer, disk_mib: 0 })
    }

    async fn grouped(&self, task: TaskId, grouped: Grouped) -> Result<(), Fault> {
        let (shard, task) = locate(task.0);
        self.router.update(shard, Update::Grouped { task, grouped }).await
    }

    async fn unregistered(&self) -> Vec<Unregistered> {
        let asked =
            self.node_state().with_effects().map(|shard| peek(&self.router.local, shard, |s| unregistered(s.machine)));
        futures::future::join_all(asked).await.into_iter().flatten().flatten().collect()
    }

    async fn registered(&self, task: TaskId, done: Registration) -> Result<(), Fault> {
        let ((shard, task), Registration { jobs, closed, error, refused, .. }) = (locate(task.0), done);
        self.router.update(shard, Update::Registered { task, jobs, closed, error, refused }).await
    }

    async fn undelivered(&self) -> Vec<Undelivered> {
        let (shards, now_ms) = (self.node_state().with_effects(), self.now_ms());
        let asked = shards.map(|shard| peek(&self.router.local, shard, move |s| undelivered(s.machine, now_ms)));
        futures::future::join_all(asked).await.into_iter().flatten().flatten().collect()
    }

    async fn delivered(&self, task: TaskId, done: Transfer) -> Result<(), Fault> {
        let ((shard, task), Transfer { waits_from, files, note, .. }) = (locate(task.0), done);
        self.router.update(shard, Update::Arrived { task, waits_from, files, note }).await
    }

    async fn delivered_ahead(&self, task: TaskId, jobs: Vec<(u32, u32)>) -> Result<(), Fault> {
        let (shard, task) = locate(task.0);
        self.router.update(shard, Update::ArrivedAhead { task, jobs }).await
    }

    async fn act(&self, caller: &Principal, request: v1::ActRequest) -> Result<v1::ActReply, Fault> {
        self.jobs.act_for_panda(caller, request).await
    }

    async fn job(&self, id: JobId, with_body: bool) -> Result<v1::JobView, Fault> {
        self.jobs.job(id.0, with_body).await
    }

    async fn task(&self, id: TaskId) -> Result<v1::TaskView, Fault> {
        self.jobs.task(id.0).await
    }

    async fn live_tasks(&self, user: &str) -> Result<Vec<v1::TaskView>, Fault> {
        let states = TaskState::LIVE.map(|state| state.name().to_owned()).to_vec();
        let selector = v1::Selector { owner: user.to_owned(), states, ..v1::Selector::default() };
        let request = v1::ListRequest::first_page(selector, ListOrder::Newest, PAGE_MAX);
        let (tasks, cursor) = self.jobs.list::<v1::TaskView>(request.clone()).await?;
        if cursor.is_empty() {
            return Ok(tasks);
        }
        Ok(self.jobs.list::<v1::TaskView>(v1::ListRequest { cursor, ..request }).await?.0)
    }

    async fn list_jobs(&self, request: v1::ListRequest) -> Result<v1::JobList, Fault> {
        let (jobs, cursor) = self.jobs.list::<v1::JobView>(request).await?;
        Ok(v1::JobList { jobs, cursor, missing_shards: Vec::new() })
    }

    async fn counts(&self) -> Result<Vec<QueueJobs>, Fault> {
        let (classes, usage) = (self.router.live_classes().await?, self.router.node_state.accounting.usage().clone());
        Ok(demand::by_queue(&classes, &self.view(), &usage, self.now_ms()))
    }

    async fn batch_workers(&self, names: BTreeSet<String>) -> Result<BTreeMap<String, KnownWorker>, Fault> {
        self.router.batch_workers(names).await
    }

    async fn put_batch_jobs(&self, rows: Vec<(batch::Key, v1::BatchJob)>) -> Result<(), Fault> {
        self.router.put_batch_jobs(rows).await
    }

    async fn lease(&self, request: LeaseRequest) -> Result<Vec<v1::Lease>, Fault> {
        // Most requests find an empty queue, so this case must be cheap.
        if request.task.is_none() && !self.dispatcher.has_work(request.queue) {
            self.dispatcher.offered(&[request.queue], &request.worker, &request.offer);
            return Ok(Vec::new());
        }
        Ok(lease(&self.dispatcher, request).await?.delivered())
    }

    async fn heartbeat(&self, job: JobId, attempt: u32, phase: u8, used: Used, log_url: &str) -> Option<Heartbeat> {
        let measured = vec![(job.seq(), attempt, used)];
        let call = HeartbeatCall {
            session: 0,
            beats: vec![(job.seq(), attempt, phase)],
            settled: None,
            measured,
            waits: Vec::new(),
            work_done: Vec::new(),
            log_url: log_url.to_owned(),
        };
        let HeartbeatAnswer { lost, kill, .. } = self.router.heartbeat(job.shard()?.0, call).await?;
        Some(match (lost.is_empty(), kill.is_empty()) {
            (true, true) => Heartbeat::Held,
            (true, false) => Heartbeat::Kill,
            (false, _) => Heartbeat::Lost,
        })
    }

    async fn result(&self, shard: u16, result: JobResult) -> Result<bool, Fault> {
        let accepted = match self.router.result(shard, result).await? {
            Reply::Results(statuses) => statuses == [ResultStatus::Accepted],
            other => {
                return Err(Fault::new(
                    Code::Internal,
                    format!("unexpected response when reporting a job result: {other:?}"),
                ));
            }
        };
        let counters = &self.node_state().counters;
        Counters::add(if accepted { &counters.accepted } else { &counters.refused }, 1);
        Ok(accepted)
    }

    async fn object(&self, kind: &str, name: &str) -> Result<Option<Object>, Fault> {
        self.router.object(kind, name).await
    }

    async fn change(&self, command: MetaCommand) -> Result<(), Fault> {
        self.router.meta_command(command.encode().into()).await.map(drop)
    }

    async fn objects(&self, kind: &str) -> Result<Vec<Object>, Fault> {
        self.router.meta_query(&MetaQueryCall::List { kind: kind.into() }).await
    }

    async fn know_queues(&self, names: &[&str]) -> Result<(), Fault> {
        for name in names {
            self.router.make_pool(name).await?;
        }
        let named: Vec<_> = names.iter().map(|&name| (kind::QUEUE, name)).collect();
        self.router.meta_with(&named).await.map(drop)
    }

    fn leads_objects(&self) -> bool {
        self.node_state().meta.leader() == self.node_state().node
    }
}
