//! A cluster with ann's jobs in every stage of life, and a marker in each private field.

use crate::common::{
    Cluster, Program, failure, heartbeat, nowhere, report, result, retry, take, take_one, task, until,
};
use crate::security::{raw, token, user};
use crate::web::moso;
use moso_client::proto::object::Queue;
use moso_client::schedules::ScheduleSpec;
use moso_client::v1::{self, JobResult, Lease, Outcome, TaskSpec};
use moso_client::{Client, Command, Session, Submission};
use moso_local::LocalOptions;
use serde_json::json;
use tempfile::TempDir;

/// It has no digits, which the history would replace.
pub const MARKER: &str = "PRIVATE";
/// The marked fields that the owner can read with gRPC.
pub const FIELDS: &[&str] = &[
    "argument",
    "variable",
    "directory",
    "key",
    "merge",
    "hook",
    "template",
    "error",
    "earlier",
    "obstacle",
    "output",
    "details",
    "url",
    "value",
    "progress",
    "delay",
    "live",
];
pub const GROUP: &str = "higgs";
pub const SCHEDULE: &str = "leap-day";
/// No lease expires and no job is retried during the test.
const LONG_MS: u32 = 600_000;

pub fn marked(field: &str) -> String {
    format!("{MARKER}{field}")
}

pub struct Scene {
    pub cluster: Cluster,
    pub tasks: Vec<u64>,
    pub jobs: Vec<u64>,
    /// The name of an uploaded file.
    pub file: String,
    _workers: (Session, Program),
    _logs: TempDir,
}

impl Scene {
    /// What no call of an outsider may change.
    pub async fn state(&self) -> Vec<String> {
        let client = &self.cluster.client;
        let mut state =
            vec![format!("{:?} {:?}", client.schedules(Some("ann")).await, client.get_file(&self.file, 0, 0).await)];
        for &id in &self.tasks {
            let v1::TaskView { jobs, priority, queue, max_running, .. } = client.task(id).await.unwrap();
            state.push(format!(
                "{id} {jobs} {priority} {queue} {max_running} {:?}",
                client.task(id).await.map(|task| task.rank)
            ));
        }
        for &id in &self.jobs {
            let v1::JobView { attempt, max_attempts, ended_ms, priority, queue, reason, .. } =
                self.cluster.job(id).await;
            state.push(format!("{id} {attempt} {max_attempts} {ended_ms} {priority} {queue} {reason}"));
        }
        state
    }

    pub async fn create() -> Scene {
        let (hook, logs) = (format!("http://{}", nowhere()), tempfile::tempdir().unwrap());
        let env = vec![("MOSO_NODE_NOTIFY".to_owned(), hook.clone())];
        let options = LocalOptions { nodes: 1, shards: 1, secure: true, env, ..LocalOptions::default() };
        let cluster = Cluster::start_with(options).await;
        let tags = vec![format!("logs:file:{}", logs.path().display())];
        cluster.queue_with("Q", Queue { tags, lease_ttl_ms: LONG_MS, ..Queue::default() }).await;
        cluster.queue("R").await;
        cluster.queue("LIVE").await;
        let worker =
            Program::start(moso(&cluster).args(["worker", "--queue=LIVE", "--no-isolate"]).current_dir(logs.path()));
        let (ann, mut session) = (user(&cluster, "ann", &[GROUP], &["submitter"]).await, cluster.session("wn").await);

        let file = ann.put_file(marked("file").into()).await.unwrap().name;
        let mut leases = with_steps(&ann, &mut session, &file, &hook).await;
        let merge = leases[1].clone();
        leases.extend(plain(&ann, &mut session, merge).await);
        for Lease { task_id, job_id, .. } in &leases {
            std::fs::create_dir_all(logs.path().join(task_id.to_string())).unwrap();
            std::fs::write(logs.path().join(format!("{task_id}/{job_id}.1.log")), marked("log")).unwrap();
        }
        let template = Submission::new(spec("Q", Command::new([marked("template")]))).array(1);
        ann.put_schedule(ScheduleSpec::new(SCHEDULE, "0 0 29 2 *"), template).await.unwrap();
        let (ca, panda) = (&cluster.nodes.credentials().unwrap().ca, &cluster.nodes.panda_addrs()[0]);
        let secret = json!({"key": "password", "value": marked("secret")}).to_string();
        let anns = token(&cluster, "ann", &[GROUP], &["submitter"]);
        raw::post(ca, panda, "/api/v1/creds/set_user_secrets", &secret, Some(&anns)).await;

        let printing = printing(&ann).await;
        cluster.queue("GRID").await;
        let parameters = json!({"task_parameters": {
            "taskName": "user.ann.grid/", "site": "GRID", "noInput": true, "nEvents": 1, "nEventsPerJob": 1,
            "prodSourceLabel": "user", "workingGroup": GROUP, "jobParameters": [],
        }});
        let reply = raw::post(ca, panda, "/api/v1/task/submit", &parameters.to_string(), Some(&anns)).await.body;
        let digits = reply.split("jediTaskID=").nth(1).expect(&reply).split(|c: char| !c.is_ascii_digit()).next();
        let grid = ann.task(digits.unwrap().parse().unwrap()).await.unwrap();
        until("the PanDA task has its job", async || ann.job(grid.first_job_id).await.is_ok()).await;
        let mut tasks: Vec<u64> =
            leases.iter().map(|lease| lease.task_id).chain([printing.task_id, grid.task_id]).collect();
        tasks.dedup();
        let jobs = leases.iter().map(|lease| lease.job_id).chain([printing.first_job_id, grid.first_job_id]).collect();
        Scene { cluster, tasks, jobs, file, _workers: (session, worker), _logs: logs }
    }
}

fn spec(queue: &str, mut command: Command) -> TaskSpec {
    command.env.insert("PASSWORD".into(), marked("variable"));
    TaskSpec {
        name: "scan".into(),
        group: GROUP.into(),
        body_type: Command::BODY_TYPE.into(),
        body: command.encode(),
        ..task(queue)
    }
}

fn command() -> Command {
    Command { cwd: Some(format!("/{}", marked("directory"))), ..Command::new(["echo".to_owned(), marked("argument")]) }
}

fn with_output(result: JobResult) -> JobResult {
    let details =
        json!({"meta_data": marked("details"), "pilot_id": format!("https://logs.invalid/{}", marked("url"))});
    JobResult { output: marked("output").into(), details: details.to_string().into(), ..result }
}

/// A task whose work has finished and whose merge is running.
async fn with_steps(ann: &Client, session: &mut Session, file: &str, hook: &str) -> Vec<Lease> {
    let step = Some(v1::StepSpec { body: Command::new([marked("merge")]).encode(), ..Default::default() });
    let submission = Submission::new(spec("Q", command())).array(1).steps(v1::Steps {
        merge: Some(v1::Merge { step, ..Default::default() }),
        files: vec![file.to_owned()],
        notify: vec![format!("{hook}/{}", marked("hook"))],
        ..Default::default()
    });
    ann.submit(submission).await.unwrap();
    let work = take_one(session, "Q").await;
    report(session, vec![with_output(result(&work, Outcome::Finished))]).await;
    vec![work, take_one(session, "Q").await]
}

/// A task whose jobs have failed, wait for a retry, have finished, could not start, and are running.
/// `held`: the session's other lease, which its heartbeats must list too.
async fn plain(ann: &Client, session: &mut Session, held: Lease) -> Vec<Lease> {
    let trace_context = Some(v1::TraceContext {
        traceparent: "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01".into(),
        tracestate: format!("vendor={}", marked("trace")),
    });
    let spec = TaskSpec { unique_key: marked("key"), retry: retry(2, LONG_MS), trace_context, ..spec("Q", command()) };
    ann.submit(Submission::new(spec).array(5)).await.unwrap();
    let mut leases = take(session, "Q", 5).await;
    leases.sort_by_key(|lease| lease.job_id);
    let value = Some(v1::Data { bytes: marked("value").into(), file: String::new() });
    let (outcome, release_cause) = (Outcome::Released.into(), v1::ReleaseCause::NotStarted.into());
    let results = [
        JobResult { no_retry: true, ..failure(&leases[1], 7, &marked("error")) },
        failure(&leases[2], 7, &marked("earlier")),
        JobResult { value, ..result(&leases[3], Outcome::Finished) },
        JobResult { outcome, release_cause, ..failure(&leases[4], 7, &marked("obstacle")) },
    ];
    report(session, results.map(with_output).into()).await;
    let (job_id, attempt) = (leases[0].job_id, leases[0].attempt);
    let progress = Some(v1::JobProgress { done: 1, total: 2, message: marked("progress") });
    let measures = v1::Measures {
        waits: vec![v1::Wait { job_id, attempt, text: marked("delay") }],
        progress: vec![v1::ProgressReport { job_id, attempt, progress }],
        ..Default::default()
    };
    let running = [leases[0].clone(), held];
    until("the job shows its progress and its delay", async || {
        heartbeat(session, &running, &measures).await;
        ann.job(job_id).await.is_ok_and(|job| job.progress.is_some() && !job.waits.is_empty())
    })
    .await;
    leases
}

/// A job that is running on a real worker and has printed something.
async fn printing(ann: &Client) -> v1::SubmitReply {
    let command = Command::shell(format!("echo {MARKER}'live'; sleep 600"));
    let reply = ann.submit(Submission::new(spec("LIVE", command)).array(1)).await.unwrap();
    let request = || v1::OutputRequest { job_id: reply.first_job_id, ..Default::default() };
    until("the job has printed", async || ann.read_output(request()).await.is_ok_and(|chunk| chunk.size > 0)).await;
    reply
}
