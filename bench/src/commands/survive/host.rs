//! A child process with workers. One process could not open enough connections for all of them.
//!
//! The parent writes a line of JSON with the setup, and then lines with its orders. The child answers each order with
//! what has happened to its jobs, which the parent enters in the ledger. The child exits when its input is closed.

use crate::cluster::access::Access;
use crate::driver::draw::Noise;
use crate::driver::ledger::End;
use crate::driver::run::Run;
use crate::driver::work::{Leased, Started, occupy, worker};
use crate::workloads::body::Bodies;
use anyhow::{Context, Result, bail};
use moso_client::{Job, JobOutcome};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::collections::HashMap;
use std::ops::Range;
use std::process::Stdio;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::process::Command;
use tokio::sync::watch;
use tokio::task::JoinSet;

/// With a connection from each to three nodes, this many fit the old hard limit of 4,096 open files.
pub const WORKERS_MAX: u32 = 1_000;
pub const BODY_BYTES: usize = crate::args::BODY_BYTES_MIN;
const POLL: Duration = Duration::from_millis(500);

#[derive(Clone, Serialize, Deserialize)]
pub struct Setup {
    pub access: Access,
    pub queue: String,
    pub numbers: Range<u32>,
    pub slots: u32,
    pub seed: u64,
}

#[derive(Serialize, Deserialize)]
struct Order {
    finish: bool,
    confirmed_within: Option<Duration>,
}

#[derive(Serialize, Deserialize)]
enum Event {
    Started(Leased),
    Ended { id: u64, was_stopped: bool },
}

/// The events since the last answer, and the number of running jobs whose leases were confirmed as the order asks.
type Answer = (Vec<Event>, u64);

/// The parent's side. The child ends with the run's workers.
#[derive(Default)]
pub struct Host {
    /// Once this is true, the jobs finish at once.
    pub finish: watch::Sender<bool>,
    /// A time, and the number of running jobs whose leases were confirmed since.
    pub confirmed: Mutex<Option<(Instant, u64)>>,
    pub running: Mutex<HashMap<u64, Started>>,
    is_killed: watch::Sender<bool>,
}

impl Host {
    pub fn start(run: &Arc<Run>, setup: Setup) -> Arc<Host> {
        let host = Arc::<Host>::default();
        run.spawn_until_stopped(host.clone().follow(run.clone(), setup));
        host
    }

    /// The jobs of killed workers are expected to run again.
    pub fn kill(&self) {
        self.is_killed.send_replace(true);
    }

    async fn follow(self: Arc<Self>, run: Arc<Run>, setup: Setup) -> Result<()> {
        let mut command = Command::new(std::env::current_exe()?);
        command.args(["worker-host", "--threads", "1"]).stdin(Stdio::piped()).stdout(Stdio::piped());
        // Otherwise thousands of workers would warn that they reconnect.
        command.env("RUST_LOG", std::env::var("RUST_LOG").unwrap_or("error".into()));
        let mut child = command.process_group(0).kill_on_drop(true).spawn().context("cannot start a worker process")?;
        let (mut orders, answers) = child.stdin.take().zip(child.stdout.take()).expect("both are pipes");
        let (mut answers, exited) = (BufReader::new(answers).lines(), "a worker process has exited");
        orders.write_all((serde_json::to_string(&setup)? + "\n").as_bytes()).await.context(exited)?;
        while !*self.is_killed.borrow() {
            let since = self.confirmed.lock().map(|confirmed| confirmed.0);
            let finish = *self.finish.borrow() || *run.release.borrow();
            let order = Order { finish, confirmed_within: since.map(|since| since.elapsed()) };
            orders.write_all((serde_json::to_string(&order)? + "\n").as_bytes()).await.context(exited)?;
            let (events, count): Answer = serde_json::from_str(&answers.next_line().await?.context(exited)?)?;
            events.into_iter().for_each(|event| self.enter(&run, event));
            self.confirmed.lock().iter_mut().filter(|it| Some(it.0) == since).for_each(|it| it.1 = count);
            tokio::time::sleep(POLL).await;
        }
        child.kill().await?;
        self.running.lock().drain().for_each(|(_, job)| run.end_job(job, End::AttemptFailed));
        Ok(())
    }

    fn enter(&self, run: &Run, event: Event) {
        match event {
            Event::Started(job) => self.running.lock().extend(run.start_job(job).map(|started| (job.id, started))),
            Event::Ended { id, was_stopped } => {
                let end = if was_stopped { End::Stopped } else { End::Finished };
                self.running.lock().remove(&id).into_iter().for_each(|job| run.end_job(job, end));
                // The cluster's own count confirms these results in the end.
                run.recorded([id]);
            }
        }
    }
}

/// What the child's handlers share.
struct Jobs {
    noise: Noise,
    finish: watch::Sender<bool>,
    events: Mutex<Vec<Event>>,
    running: Mutex<HashMap<u64, Job>>,
}

impl Jobs {
    async fn hold(self: Arc<Self>, job: Job) -> JobOutcome {
        let (id, read) = (job.id, Bodies(BODY_BYTES..=BODY_BYTES).read(&self.noise, &job.body, job.index));
        self.events.lock().push(Event::Started(Leased { id, ..read }));
        self.running.lock().insert(id, job.clone());
        let was_stopped = occupy(&job, &self.finish, std::future::pending()).await.is_some();
        self.running.lock().remove(&id);
        self.events.lock().push(Event::Ended { id, was_stopped });
        if was_stopped { JobOutcome::cancelled() } else { JobOutcome::finished() }
    }
}

/// The child's side.
pub async fn serve() -> Result<bool> {
    // This blocks only the main thread, on which no task runs.
    let (mut lines, mut workers) = (std::io::stdin().lines(), JoinSet::new());
    let Setup { access, queue, numbers, slots, seed } = serde_json::from_str(&lines.next().context("no setup")??)?;
    let (finish, events, running) = Default::default();
    let jobs = Arc::new(Jobs { noise: Noise::new(seed), finish, events, running });
    for number in numbers {
        let (worker, jobs) = (worker(&access.client().await?, number, slots).queue(&queue), jobs.clone());
        workers.spawn(worker.run(move |job| jobs.clone().hold(job)));
    }
    for line in lines {
        let Order { finish, confirmed_within } = serde_json::from_str(&line?)?;
        // Every notification would wake all jobs.
        jobs.finish.send_if_modified(|known| std::mem::replace(known, finish) != finish);
        if let Some(ended) = workers.try_join_next() {
            bail!("a worker exited early: {:?}", ended??);
        }
        let count = |since| jobs.running.lock().values().filter(|job| job.confirmed_at() >= since).count() as u64;
        let confirmed = confirmed_within.map_or(0, |time| count(Instant::now() - time));
        let answer: Answer = (std::mem::take(&mut jobs.events.lock()), confirmed);
        println!("{}", serde_json::to_string(&answer)?);
    }
    Ok(true)
}
