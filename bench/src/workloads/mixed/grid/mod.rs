//! The `grid` workload: the batch work of an experiment, which keeps all slots of many sites busy.

mod slots;
mod tasks;

use super::operator::Operator;
use super::{Load, Site, Spec, run_command};
use crate::args::Plant;
use crate::cluster::access::Access;
use crate::driver::ledger::KILLED_GROUP;
use crate::driver::plan::Check;
use crate::driver::report::Report;
use crate::driver::run::{Run, SETTLING, eventually, unix_ms};
use crate::driver::submit::Pacer;
use crate::driver::work::worker;
use anyhow::{Context, Result, anyhow, bail, ensure};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use moso_client::Client;
use moso_client::v1::act_request::Action;
use moso_client::v1::{self, ActRequest, Kill, LeaseRequest, ListRequest, Selector};
use moso_proto::JobState;
use moso_proto::grant::{Grants, Role};
use moso_proto::object::{Queue, QueueState, Share, kind};
use parking_lot::Mutex;
use slots::Slots;
use std::sync::{Arc, OnceLock};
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
    run: Arc<Run>,
    spec: Arc<Spec>,
    slots: Arc<Slots>,
    broker: Mutex<Broker>,
    queues: Vec<String>,
    /// Each connects anew for every command, as the CLI does. The last one makes the mistake.
    users: Vec<Access>,
    /// Limits concurrent kills and retries.
    commands: Semaphore,
    /// The fewest jobs that ran at once outside incidents.
    running_min: OnceLock<u64>,
}

fn user_name(number: u32) -> String {
    format!("user-{number}")
}

fn select(task: u64) -> Option<Selector> {
    Some(Selector { tasks: vec![task], ..Selector::default() })
}

impl Load for Grid {
    async fn start(run: Arc<Run>, spec: Arc<Spec>, Site { cluster, operator, queues }: Site<'_>) -> Result<Arc<Self>> {
        for share in 0..spec.mix.grid.shares {
            operator.put_object(kind::SHARE, &share_name(share), &Share { target: f64::from(share + 1) }, None).await?;
        }
        let user = |number| {
            let groups = vec![GROUP.into(), KILLED_GROUP.into()];
            Access::with(cluster, Grants { user: user_name(number), groups, roles: vec![Role::Submitter] })
        };
        let grid = Arc::new(Grid {
            slots: Slots::new(run.clone(), spec.clone()),
            run,
            spec: spec.clone(),
            running_min: OnceLock::new(),
            broker: Mutex::new(Broker::new(&spec)),
            queues,
            users: (0..=spec.mix.users).map(user).collect::<Result<_>>()?,
            commands: Semaphore::new(CONCURRENCY),
        });
        eprintln!("submitting the backlog, and starting {} workers", spec.mix.workers);
        let backlog = std::iter::from_fn(|| {
            let mut broker = grid.broker.lock();
            (!broker.has_filled_all_sites(&spec)).then(|| Ok(broker.next(&spec)))
        });
        stream::iter(backlog).try_for_each_concurrent(CONCURRENCY, |order| grid.clone().place(order)).await?;
        grid.start_workers(&Access::worker(cluster)?).await?;
        Ok(grid)
    }

    async fn submit_all(self: Arc<Self>) {
        let (run, pacer) = (&self.run, Pacer::new(&self.run, CONCURRENCY as u32));
        self.slots.has_load.send_replace(true);
        let (mut due, mut idle_max) = (Duration::ZERO, 0);
        while let Some(turn) = pacer.at(due).await {
            if !run.has_had_incident(run.edges()) {
                idle_max = idle_max.max(self.slots.idle());
            }
            let (grid, order) = (self.clone(), self.broker.lock().next(&self.spec));
            let jobs: u32 = order.tasks.iter().map(|task| task.jobs).sum();
            run.spawn_errand(async move { _ = turn.end(grid.place(order).await) });
            due += Duration::from_secs_f64(f64::from(jobs) / self.spec.rate);
        }
        // The slots that became free in the last two seconds may still be waiting for a reply.
        let (idle, all) = (self.slots.idle(), u64::from(self.spec.mix.all_slots()));
        self.running_min.get_or_init(|| all - idle_max);
        if idle > all * IDLE_PERCENT_MAX / 100 + 2 * self.spec.rate as u64 {
            run.overloaded(anyhow!("{idle} of {all} slots were idle at the end of the load"));
        }
        self.slots.has_load.send_replace(false);
    }

    async fn go_through_incidents(&self, operator: &Operator<'_>) {
        let [first, second] = self.spec.incident_starts();
        self.run.incident(first, "the largest site closes", self.close_site(operator.client)).await;
        self.run.incident(second, "a user submits jobs by mistake, and kills them", self.make_mistake(operator)).await;
    }

    /// The jobs have stood still since the load ended.
    async fn come_to_rest(&self) {}

    async fn finish(&self) {
        eprintln!("ending the remaining {} jobs", self.run.tally().live);
        self.slots.finish_all().await;
    }

    fn add_figures(&self, report: &mut Report) {
        report.add("running_min", self.running_min.get());
        report.show("fewest running jobs", format!("{} outside incidents", self.running_min.get().unwrap_or(&0)));
    }
}

impl Grid {
    /// Returns once all slots are busy.
    async fn start_workers(&self, access: &Access) -> Result<()> {
        let (run, mix, sizes) = (&self.run, &self.spec.mix, self.broker.lock().workers.clone());
        let queues = self.queues.iter().zip(sizes).flat_map(|(queue, size)| std::iter::repeat_n(queue, size as usize));
        let mut workers =
            stream::iter(0..).map(|_: u32| access.client()).take(mix.workers as usize).buffered(CONCURRENCY);
        for (number, queue) in (0..).zip(queues) {
            let client = workers.try_next().await?.expect("there is a client for each worker");
            let worker = run.observe(worker(&client, number, mix.slots).offer(LeaseRequest::default()).queue(queue));
            let slots = self.slots.clone();
            run.spawn_worker(worker.handle(), worker.run(move |job| slots.clone().run(number as usize, job)));
        }
        if !run.count_down(run.patience, |_| self.slots.idle()).await {
            run.overloaded(anyhow!("{} of {} slots got no job", self.slots.idle(), mix.all_slots()));
        }
        Ok(())
    }

    /// Submits the tasks of an order, and leaves to errands what their owner does later.
    async fn place(self: Arc<Self>, order: Order) -> Result<()> {
        let client = self.users[order.tasks[0].user as usize].client().await?;
        let mut upstream = None;
        for task in order.tasks {
            let Some(id) = self.submit(&client, &task, order.site, upstream).await? else { continue };
            upstream = Some(id);
            let grid = self.clone();
            self.run.spawn_errand(async move {
                let outcome = match task.killed_after {
                    Some(time) => grid.kill(task, id, time).await.with_context(|| format!("killing task {id}")),
                    None if task.is_retried => {
                        grid.retry(task, id).await.with_context(|| format!("retrying task {id}"))
                    }
                    None => Ok(()),
                };
                grid.run.note(Check::Recovery, outcome);
            });
        }
        Ok(())
    }

    /// Returns the ID of the task.
    async fn submit(
        &self,
        client: &Client,
        task: &TaskPlan,
        site: usize,
        upstream: Option<u64>,
    ) -> Result<Option<u64>> {
        let send = |plant| async move {
            let submission =
                task.submission(&self.spec, &self.run.noise, &self.queues[site], plant == Some(Plant::Payload));
            // Most large tasks have a failed job, and would block a task that requires their success.
            let after = v1::Plan {
                after: upstream.into_iter().collect(),
                after_any: upstream.is_some(),
                ..v1::Plan::default()
            };
            self.run.send(client, submission.plan(after)).await.map(|reply| (reply.first_job_id, reply.task_id))
        };
        self.run.submit((task.number, task.jobs), task.destiny(), send).await
    }

    async fn kill(&self, task: TaskPlan, id: u64, after: Duration) -> Result<()> {
        let mut finish = self.slots.finish.subscribe();
        tokio::select! {
            () = self.slots.spend(after) => {}
            _ = finish.wait_for(|finish| *finish) => {}
        }
        let permit = self.commands.acquire().await?;
        let client = self.users[task.user as usize].client().await?;
        self.run.ledger.lock().kill(task.number);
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
        let rest = self.run.ledger.lock().on_rest(task.number);
        let _ = rest.await;
        let _permit = self.commands.acquire().await?;
        let client = self.users[task.user as usize].client().await?;
        client.wait_for_task(id).await?;
        let failed = self.run.ledger.lock().allow_retry(task.number);
        let reply = client.retry(Selector::of_tasks([id])).await?;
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
        let usual = self.slots.idle() + self.spec.rate as u64 / 2;
        set(QueueState::Paused).await?;
        sleep(self.spec.incident_length()).await;
        set(QueueState::Online).await?;
        let has_refilled = self.run.count_down(SETTLING, |_| self.slots.idle().saturating_sub(usual)).await;
        ensure!(has_refilled, "{} slots stayed idle after the site had reopened", self.slots.idle());
        Ok(())
    }

    async fn make_mistake(&self, operator: &Operator<'_>) -> Result<()> {
        let (run, spec) = (&self.run, &*self.spec);
        let (user, owner) = (&self.users[spec.mix.users as usize], user_name(spec.mix.users));
        let tasks = (FIRST_MISTAKE..).map(|number| TaskPlan::new(spec, number)).take_while(|task| task.jobs > 0);
        let client = user.client().await?;
        // If a task is refused, the earlier ones must be killed all the same.
        let submit_all = async {
            for (nth, task) in tasks.clone().enumerate() {
                self.submit(&client, &task, nth % self.queues.len(), None).await?;
            }
            anyhow::Ok(())
        };
        let submitted = submit_all.await;
        sleep(spec.incident_length()).await;
        tasks.for_each(|task| run.ledger.lock().kill(task.number));
        run_command(run, user, &format!("kill --owner {owner}")).await?;
        let are_gone = async || {
            let left = operator.census.count_live(Selector { owner: owner.clone(), ..Selector::default() }).await?;
            ensure!(left == 0, "{left} of {} jobs are left after `moso kill`", spec.mix.grid.mistake);
            Ok(())
        };
        submitted.and(eventually(KILLING, are_gone).await)
    }
}
