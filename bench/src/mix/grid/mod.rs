//! The `grid` workload: the batch work of an experiment, which keeps all slots of many sites busy.

mod slots;
mod tasks;

use super::checks::Check;
use super::load::{Load, run_command};
use super::operator::{Operator, eventually};
use super::shared::{KILLED_GROUP, SETTLING, Shared, unix_ms};
use crate::harness::cluster::access::Access;
use crate::harness::workers::fleet;
use anyhow::{Context, Result, anyhow, bail, ensure};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use moso_client::Client;
use moso_client::v1::act_request::Action;
use moso_client::v1::{self, ActRequest, AgainRequest, Kill, LeaseRequest, ListRequest, Selector};
use moso_local::LocalCluster;
use moso_proto::JobState;
use moso_proto::grant::{Grants, Role};
use moso_proto::object::{Queue, QueueState, Share, kind};
use parking_lot::Mutex;
use slots::Slots;
use std::sync::Arc;
use std::time::Duration;
use tasks::{Broker, FIRST_MISTAKE, GROUP, Order, TaskPlan, share_name};
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};

/// Users who run a command at the same time, and workers that start at the same time.
const CONCURRENCY: usize = 32;
/// Running jobs learn of a kill with their next heartbeat.
const KILLING: Duration = SETTLING.saturating_mul(3);
/// The share of the slots that may be idle when the load ends.
const IDLE_PERCENT_MAX: u64 = 5;

pub struct Grid {
    shared: Arc<Shared>,
    slots: Arc<Slots>,
    broker: Mutex<Broker>,
    queues: Vec<String>,
    /// Each connects anew for every command, as the CLI does. The last one makes the mistake.
    users: Vec<Access>,
    /// Limits concurrent kills and retries.
    commands: Semaphore,
}

fn user_name(number: u32) -> String {
    format!("user-{number}")
}

fn select(task: u64) -> Option<Selector> {
    Some(Selector { tasks: vec![task], ..Selector::default() })
}

impl Load for Grid {
    async fn start(
        shared: Arc<Shared>,
        cluster: &LocalCluster,
        operator: &Client,
        queues: Vec<String>,
    ) -> Result<Arc<Self>> {
        let plan = &shared.plan;
        for share in 0..plan.mix.grid.shares {
            operator.put_object(kind::SHARE, &share_name(share), &Share { target: f64::from(share + 1) }, None).await?;
        }
        let user = |number| {
            let groups = vec![GROUP.into(), KILLED_GROUP.into()];
            Access::with(cluster, Grants { user: user_name(number), groups, roles: vec![Role::Submitter] })
        };
        let grid = Arc::new(Grid {
            shared: shared.clone(),
            slots: Slots::new(shared.clone()),
            broker: Mutex::new(Broker::new(plan)),
            queues,
            users: (0..=plan.mix.users).map(user).collect::<Result<_>>()?,
            commands: Semaphore::new(CONCURRENCY),
        });
        eprintln!("submitting the backlog, and starting {} workers", plan.mix.workers);
        let backlog = std::iter::from_fn(|| {
            let mut broker = grid.broker.lock();
            (!broker.has_filled_all_sites(plan)).then(|| Ok(broker.next(plan)))
        });
        stream::iter(backlog).try_for_each_concurrent(CONCURRENCY, |order| grid.clone().place(order)).await?;
        grid.start_workers(&Access::worker(cluster)?).await?;
        Ok(grid)
    }

    async fn submit_all(self: Arc<Self>) {
        let (shared, permits) = (&self.shared, Arc::new(Semaphore::new(CONCURRENCY)));
        self.slots.has_load.send_replace(true);
        let (mut due, mut idle_max) = (Duration::ZERO, 0);
        while shared.is_due(due).await {
            if !shared.has_had_incident(shared.edges()) {
                idle_max = idle_max.max(self.slots.idle());
            }
            let permit = permits.clone().acquire_owned().await;
            let (grid, order) = (self.clone(), self.broker.lock().next(&shared.plan));
            let jobs: u32 = order.tasks.iter().map(|task| task.jobs).sum();
            shared.spawn_errand(async move {
                match grid.clone().place(order).await {
                    Ok(()) => grid.shared.starts.submitted(due, grid.shared.now()),
                    Err(error) => grid.shared.overloaded(error),
                }
                drop(permit);
            });
            due += Duration::from_secs_f64(f64::from(jobs) / shared.plan.rate);
        }
        // The slots that became free in the last two seconds may still be waiting for a reply.
        let (idle, all) = (self.slots.idle(), u64::from(shared.plan.mix.all_slots()));
        shared.running_min.get_or_init(|| all - idle_max);
        if idle > all * IDLE_PERCENT_MAX / 100 + 2 * shared.plan.rate as u64 {
            shared.overloaded(anyhow!("{idle} of {all} slots were idle at the end of the load"));
        }
        self.slots.has_load.send_replace(false);
    }

    async fn go_through_incidents(&self, operator: &Operator) {
        let [first, second] = self.shared.plan.incident_starts();
        self.shared.incident(first, "the largest site closes", self.close_site(&operator.client)).await;
        self.shared
            .incident(second, "a user submits jobs by mistake, and kills them", self.make_mistake(operator))
            .await;
    }

    /// The jobs have stood still since the load ended.
    async fn come_to_rest(&self) {}

    async fn finish(&self) {
        eprintln!("ending the remaining {} jobs", self.shared.tally().live);
        self.slots.finish_all().await;
        self.shared.await_all_jobs().await;
    }
}

impl Grid {
    /// Returns once all slots are busy.
    async fn start_workers(&self, access: &Access) -> Result<()> {
        let (shared, mix, sizes) = (&self.shared, &self.shared.plan.mix, self.broker.lock().workers.clone());
        let queues = self.queues.iter().zip(sizes).flat_map(|(queue, size)| std::iter::repeat_n(queue, size as usize));
        let mut workers =
            stream::iter(0..).map(|_: u32| access.client()).take(mix.workers as usize).buffered(CONCURRENCY);
        for (number, queue) in (0..).zip(queues) {
            let client = workers.try_next().await?.expect("there is a client for each worker");
            let worker = fleet::worker(&client, number, mix.slots).offer(LeaseRequest::default()).queue(queue);
            let slots = self.slots.clone();
            shared.spawn_worker(worker.handle(), worker.run(move |job| slots.clone().run(number as usize, job)));
        }
        if !shared.count_down(shared.patience, |_| self.slots.idle()).await {
            shared.overloaded(anyhow!("{} of {} slots got no job", self.slots.idle(), mix.all_slots()));
        }
        Ok(())
    }

    /// Submits the tasks of an order, and leaves to errands what their owner does later.
    async fn place(self: Arc<Self>, order: Order) -> Result<()> {
        let client = self.users[order.tasks[0].user as usize].client().await?;
        let mut upstream = None;
        for task in order.tasks {
            let id = self.submit(&client, &task, order.site, upstream).await?;
            upstream = Some(id);
            let grid = self.clone();
            self.shared.spawn_errand(async move {
                let outcome = match task.killed_after {
                    Some(time) => grid.kill(task, id, time).await.with_context(|| format!("killing task {id}")),
                    None if task.is_retried => {
                        grid.retry(task, id).await.with_context(|| format!("retrying task {id}"))
                    }
                    None => Ok(()),
                };
                grid.shared.note(Check::Recovery, outcome);
            });
        }
        Ok(())
    }

    async fn submit(&self, client: &Client, task: &TaskPlan, site: usize, upstream: Option<u64>) -> Result<u64> {
        let shared = &self.shared;
        // Most large tasks have a failed job, and would block a task that requires their success.
        let after =
            v1::Plan { after: upstream.into_iter().collect(), after_any: upstream.is_some(), ..v1::Plan::default() };
        let submission = task.submission(&shared.plan, &shared.noise, &self.queues[site]).plan(after);
        shared.record.lock().submit(task.number, task.jobs, task.destiny(), unix_ms());
        let reply = shared.submit(client, submission).await.context("a submission failed")?;
        shared.record.lock().acknowledge(task.number);
        Ok(reply.task_id)
    }

    async fn kill(&self, task: TaskPlan, id: u64, after: Duration) -> Result<()> {
        let mut finish = self.slots.finish.subscribe();
        tokio::select! {
            () = self.slots.spend(after) => {}
            _ = finish.wait_for(|finish| *finish) => {}
        }
        let permit = self.commands.acquire().await?;
        let client = self.users[task.user as usize].client().await?;
        self.shared.record.lock().kill(task.number);
        let action = Some(Action::Kill(Kill::default()));
        client.act(ActRequest { selector: select(id), action, ..ActRequest::default() }).await?;
        drop(permit);
        let killed_ms = unix_ms();
        if let Ok(ended) = timeout(KILLING, client.wait_for_task(id)).await {
            ended?;
            return Ok(());
        }
        // The cluster is removed after the run, so the report must have what is needed to find the cause.
        let states =
            JobState::ALL.into_iter().filter(|state| !state.is_final()).map(|state| state.to_string()).collect();
        let selector = Some(Selector { tasks: vec![id], states, ..Selector::default() });
        let jobs = client.list_jobs(ListRequest { selector, ..ListRequest::default() }).await?.jobs;
        bail!("it is live {KILLING:?} after a kill at {killed_ms}, with {} jobs such as {:?}", jobs.len(), jobs.first())
    }

    async fn retry(&self, task: TaskPlan, id: u64) -> Result<()> {
        let rest = self.shared.record.lock().on_rest(task.number);
        let _ = rest.await;
        let _permit = self.commands.acquire().await?;
        let client = self.users[task.user as usize].client().await?;
        client.wait_for_task(id).await?;
        let failed = self.shared.record.lock().allow_retry(task.number);
        let reply = client.again(AgainRequest { selector: select(id), ..AgainRequest::default() }).await?;
        let reasons = reply.refused.iter().map(|refusal| &refusal.reason).collect::<Vec<_>>();
        ensure!(
            reply.changed == failed || reply.interrupted,
            "{} of {failed} jobs were retried: {reasons:?}",
            reply.changed
        );
        Ok(())
    }

    async fn close_site(&self, operator: &Client) -> Result<()> {
        let set = async |state| {
            operator.put_object(kind::QUEUE, &self.queues[0], &Queue { state, ..Queue::default() }, None).await
        };
        let usual = self.slots.idle() + self.shared.plan.rate as u64 / 2;
        set(QueueState::Paused).await?;
        sleep(self.shared.plan.incident_length()).await;
        set(QueueState::Online).await?;
        let has_refilled = self.shared.count_down(SETTLING, |_| self.slots.idle().saturating_sub(usual)).await;
        ensure!(has_refilled, "{} slots stayed idle after the site had reopened", self.slots.idle());
        Ok(())
    }

    async fn make_mistake(&self, operator: &Operator) -> Result<()> {
        let (shared, plan) = (&self.shared, &self.shared.plan);
        let (user, owner) = (&self.users[plan.mix.users as usize], user_name(plan.mix.users));
        let tasks = (FIRST_MISTAKE..).map(|number| TaskPlan::new(plan, number)).take_while(|task| task.jobs > 0);
        let client = user.client().await?;
        // If a task is refused, the earlier ones must be killed all the same.
        let submit_all = async {
            for (nth, task) in tasks.clone().enumerate() {
                self.submit(&client, &task, nth % self.queues.len(), None).await?;
            }
            anyhow::Ok(())
        };
        let submitted = submit_all.await;
        sleep(plan.incident_length()).await;
        tasks.for_each(|task| shared.record.lock().kill(task.number));
        run_command(user, &format!("kill --owner {owner}"), shared.patience).await?;
        let are_gone = async || {
            let left = operator.count_live(Selector { owner: owner.clone(), ..Selector::default() }).await?;
            ensure!(left == 0, "{left} of {} jobs are left after `moso kill`", plan.mix.grid.mistake);
            Ok(())
        };
        submitted.and(eventually(KILLING, are_gone).await)
    }
}
