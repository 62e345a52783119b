//! The defaults that all kinds of worker share.

use super::outages::is_suspended;
use super::python::with_package;
use super::{shell, waits_in, worker};
use crate::common::{Cluster, DEADLINE, Program, retry, task, until};
use futures::FutureExt as _;
use futures::future::{LocalBoxFuture, join_all};
use moso_client::v1::{Needs, TaskSpec};
use moso_client::{Context, Error, Job, JobError, JobKind, JobOutcome, Worker, WorkerReport};
use moso_needs::needs;
use moso_proto::pilot::error::WALL_TIME;
use std::path::{Path, PathBuf};
use std::time::Duration;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Kind {
    Async,
    Blocking,
    LowLevel,
    Runner,
    PythonQueue,
    PythonAsync,
    PythonFunction,
}

/// Each kind, and whether its worker must end to get rid of a job that hangs.
const TABLE: [(Kind, bool); 7] = [
    (Kind::Async, false),
    (Kind::Blocking, true),
    (Kind::LowLevel, false),
    (Kind::Runner, false),
    (Kind::PythonQueue, true),
    (Kind::PythonAsync, false),
    (Kind::PythonFunction, true),
];

const MOMENT: Duration = Duration::from_millis(100);

/// With a directory, the job waits for an outage, writes the file `outlasted` there and ends. Without one, it hangs.
#[derive(serde::Serialize, serde::Deserialize)]
struct Step(Option<PathBuf>);

impl JobKind for Step {
    const NAME: &str = "step";
    type Output = ();
}

const PYTHON: &str = r#"
import asyncio, json, pathlib, pickle, sys, threading, time, types

# The standard library is enough here, so cloudpickle need not be installed.
sys.modules["moso.pickles"] = types.SimpleNamespace(dumps=pickle.dumps, PROTOCOL=4)
import moso.workers

client, queue = moso.Client(sys.argv[1]), sys.argv[2]

def step(directory, job):
    if directory is None:
        threading.Event().wait()
    pathlib.Path(directory, "began-1").touch()
    while job.is_confirmed:
        time.sleep(0.1)
    time.sleep(0.1)
    pathlib.Path(directory, "outlasted").touch()

async def step_async(directory, job):
    await (asyncio.Event().wait() if directory is None else asyncio.to_thread(step, directory, job))

if queue == "PythonAsync":
    worker = moso.Queue(queue, client=client).worker()
    worker.handle("step")(step_async)
elif queue == "PythonQueue":
    worker = moso.Queue(queue, client=client).worker(stop_timeout=1)
    worker.handle("step")(step)
else:
    decorate = moso.workers.worker(queue, body_type="step", stop_timeout=1, client=client)
    worker = decorate(lambda job: step(json.loads(job.body), job))
worker.run()
"#;

async fn step(Step(directory): Step, is_confirmed: impl Fn() -> bool) {
    let Some(directory) = directory else { return std::future::pending().await };
    std::fs::write(directory.join("began-1"), "").unwrap();
    while is_confirmed() {
        tokio::time::sleep(MOMENT).await;
    }
    tokio::time::sleep(MOMENT).await;
    std::fs::write(directory.join("outlasted"), "").unwrap();
}

async fn typed(job: Step, ctx: Context) -> Result<(), JobError> {
    step(job, || ctx.is_confirmed()).await;
    ctx.check_cancelled()
}

async fn low_level(job: Job) -> JobOutcome {
    let Ok(body) = serde_json::from_slice(&job.body) else { return JobOutcome::failed("test", 1, "cannot decode") };
    step(body, || job.is_confirmed()).await;
    job.stop().map_or_else(JobOutcome::finished, |_| JobOutcome::cancelled())
}

/// Starts a worker for the queue that has the name of its kind. The future returns the error with which it ends.
fn start(cluster: &Cluster, kind: Kind, package: &Path) -> LocalBoxFuture<'static, String> {
    fn task(
        run: impl Future<Output = Result<WorkerReport, Error>> + Send + 'static,
    ) -> LocalBoxFuture<'static, String> {
        tokio::spawn(run).map(|ended| ended.unwrap().unwrap_err().to_string()).boxed_local()
    }
    let process = |program: Program| {
        let ended = program.end().map(|run| if run.code == Some(1) { run.stderr } else { panic!("{run:?}") });
        ended.boxed_local()
    };
    let name = format!("{kind:?}");
    let queue = cluster.client.queue(name.as_str());
    match kind {
        Kind::Async => task(queue.worker().handle(typed).run()),
        Kind::Blocking => {
            let block = |job: Step, ctx: Context| tokio::runtime::Handle::current().block_on(typed(job, ctx));
            task(queue.worker().cancel_grace(MOMENT).stop_timeout(MOMENT).handle_blocking(block).run())
        }
        Kind::LowLevel => task(Worker::new(&cluster.client).queue(name).run(low_level)),
        Kind::Runner => process(worker(cluster, &name, "1")),
        Kind::PythonQueue | Kind::PythonAsync | Kind::PythonFunction => {
            let mut python = tokio::process::Command::new("python3");
            process(Program::start(
                python.args(["-B", "-c", PYTHON, &cluster.nodes.addrs()[0], &name]).current_dir(package),
            ))
        }
    }
}

/// A [`Step`] in the form that this kind of worker runs.
fn job_for(kind: Kind, directory: Option<&Path>, attempts: u32) -> TaskSpec {
    let queue = format!("{kind:?}");
    let spec = match kind {
        Kind::Runner => shell(&queue, &directory.map_or("exec sleep 600".into(), waits_in)),
        _ => {
            let body = serde_json::to_vec(&directory).unwrap().into();
            TaskSpec { body_type: Step::NAME.into(), body, ..task(&queue) }
        }
    };
    TaskSpec { retry: retry(attempts, 0), ..spec }
}

/// The blocking handler never returns, so this test ends only if its runtime does not wait for that thread.
#[needs(python, time)]
#[tokio::test]
async fn every_kind_of_worker_has_the_same_defaults() {
    let (mut cluster, package) = (Cluster::single().await, with_package());
    let rows = join_all(TABLE.map(async |(kind, ends)| {
        let (queue, directory) = (format!("{kind:?}"), tempfile::tempdir().unwrap());
        cluster.short_lease_queue(&queue).await;
        let foreign = if kind == Kind::Runner { task(&queue) } else { shell(&queue, "true") };
        let foreign = cluster.submit_array(TaskSpec { priority: 2_000, ..foreign }, 1).await.first_job_id;
        let ended = start(&cluster, kind, package.path());

        let undecodable = TaskSpec { body: "{".into(), ..job_for(kind, None, 2) };
        let undecodable = cluster.submit_array(undecodable, 1).await.first_job_id;
        assert_eq!(cluster.job_in(undecodable, "failed").await.attempt, 2, "{kind:?} retries what it cannot decode");
        assert_eq!(cluster.job(foreign).await.attempt, 0, "{kind:?} leaves what it cannot run");
        let lacks = if kind == Kind::Runner { "supports the job body type" } else { "runs commands" };
        let says_why = async || format!("{:?}", cluster.client.explain(foreign).await).contains(lacks);
        until("the explanation names the body type", says_why).await;

        let long = cluster.submit_array(job_for(kind, Some(directory.path()), 3), 1).await.first_job_id;
        until("the job runs", async || directory.path().join("began-1").exists()).await;
        (kind, ends, ended, directory, long)
    }))
    .await;

    cluster.nodes.kill(1).unwrap();
    for (.., directory, _) in &rows {
        let read = |file: &str| std::fs::read_to_string(directory.path().join(file));
        let waits = || read("began-1").unwrap().trim().parse().is_ok_and(is_suspended);
        until("the job has outlasted its lease", async || read("outlasted").is_ok() || waits()).await;
        std::fs::write(directory.path().join("go"), "").unwrap();
    }
    cluster.nodes.start_node(1).unwrap();
    cluster.nodes.wait_ready().await.unwrap();

    let cluster = &cluster;
    join_all(rows.into_iter().map(|(kind, ends, mut ended, directory, long)| async move {
        assert_eq!(cluster.job_in(long, "finished").await.attempt, 1, "{kind:?} keeps its job in an outage");

        let needs = Some(Needs { wall_time_s: 1, ..Needs::default() });
        let hangs = cluster.submit_array(TaskSpec { needs, ..job_for(kind, None, 1) }, 1).await.first_job_id;
        assert_eq!(cluster.job_in(hangs, "failed").await.errors[0].code, WALL_TIME, "{kind:?} ends a late attempt");
        if ends {
            let error = tokio::time::timeout(DEADLINE, ended).await.unwrap();
            assert!(error.contains(&format!("the handler of job {hangs} did not return")), "{kind:?}: {error}");
        } else {
            assert_eq!((&mut ended).now_or_never(), None, "{kind:?} goes on");
        }
        drop(directory);
    }))
    .await;
}
