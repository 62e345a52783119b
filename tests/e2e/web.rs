//! `moso web`, as a browser and as a script use it.

use crate::common::http::{Reply, request};
use crate::common::{self, Cluster, Program, eventually, failure, program, report, retry, take, task, until};
use crate::security::{raw, secure, token};
use moso_client::Submission;
use moso_client::proto::object::Queue;
use moso_client::v1::act_request::Action;
use moso_client::v1::{ExtendRequest, Plan, Release, Selector, TaskSpec};
use serde_json::Value;
use tokio::process::Command;

const NASTY: &str = "<script>alert('me')</script>";

pub struct Site {
    _program: Program,
    pub address: String,
    /// The access key, or the token of the cluster's creator if the cluster has tokens.
    pub key: String,
}

/// `moso` with the rights of the cluster's creator.
pub fn moso(cluster: &Cluster) -> Command {
    let mut command = Command::new(program("moso"));
    command.args(["--connect", &cluster.nodes.addrs().join(",")]);
    if let Some(credentials) = cluster.nodes.credentials() {
        command.arg("--ca").arg(&credentials.ca).arg("--token-file").arg(&credentials.token);
    }
    command
}

impl Site {
    pub async fn start(cluster: &Cluster) -> Site {
        Site::start_with(cluster, &[]).await
    }

    pub async fn start_with(cluster: &Cluster, more: &[&str]) -> Site {
        let mut program = Program::start(moso(cluster).args(["web", "--listen", "127.0.0.1:0"]).args(more));
        let Some(credentials) = cluster.nodes.credentials() else { return Site::new(program).await };
        let line = program.line().await;
        let address = line.trim().split_once("://").unwrap().1.strip_suffix('/').expect("no key is printed");
        let key = std::fs::read_to_string(&credentials.token).unwrap().trim().to_owned();
        Site { address: address.to_owned(), key, _program: program }
    }

    /// A personal web UI, which has an access key. It needs Python.
    pub async fn on_terminal(cluster: &Cluster) -> Site {
        let (mut python, moso) = (Command::new("python3"), moso(cluster).into_std());
        python.args(["-c", ON_TERMINAL]).arg(moso.get_program()).args(moso.get_args());
        Site::new(Program::start(python.args(["web", "--listen", "127.0.0.1:0"]))).await
    }

    pub async fn new(mut program: Program) -> Site {
        let line = program.line().await;
        let (address, key) = line.trim().split_once("://").unwrap().1.split_once("/?key=").unwrap();
        Site { address: address.to_owned(), key: key.to_owned(), _program: program }
    }

    pub async fn ask(&self, verb: &str, path: &str, lines: &[&str], form: &str) -> Reply {
        request(&self.address, verb, path, lines, form.as_bytes()).await
    }

    pub async fn page(&self, path: &str) -> Reply {
        let name = self.address.rsplit_once(':').unwrap().1;
        self.ask("GET", path, &[&format!("Cookie: other=1; moso-{name}={}", self.key)], "").await
    }

    pub async fn page_as(&self, path: &str, token: &str) -> Reply {
        self.ask("GET", path, &[&format!("Authorization: Bearer {token}")], "").await
    }

    /// Makes the dry run of an action, such as `q=job:5&action=kill`.
    pub async fn propose(&self, secret: &str, query: &str) -> Value {
        self.page_as(&format!("/act?json&{query}"), secret).await.json()
    }

    /// Confirms a proposal, and waits for the page with its result.
    pub async fn confirm(&self, secret: &str, proposal: &Value) -> Reply {
        let form = format!("id={}", proposal["id"].as_str().unwrap());
        assert_eq!(self.ask("POST", "/act", &[&format!("Authorization: Bearer {secret}")], &form).await.code, 303);
        let result = async || self.page_as(&format!("/act?json&{form}"), secret).await;
        eventually("the action ends", async || Some(result().await).filter(|page| page.json()["step"] != "running"))
            .await
    }
}

#[tokio::test]
async fn pages_show_what_happens_and_text_stays_text() {
    let cluster = Cluster::start().await;
    cluster.queue("Q").await;
    let site = Site::start(&cluster).await;
    for path in [
        "/",
        "/tasks",
        "/jobs",
        "/errors",
        "/failures",
        "/queues",
        "/queue?name=Q",
        "/workers",
        "/users",
        "/user?name=ann",
        "/shares",
        "/schedules",
        "/history",
        "/cluster",
        "/audit",
    ] {
        assert_eq!(site.page(path).await.code, 200, "{path} of an empty cluster");
    }
    let spec = TaskSpec { name: NASTY.into(), retry: retry(1, 0), ..task("Q") };
    let reply = cluster.submit_array(spec, 3).await;
    let mut session = cluster.session(NASTY).await;
    let leases = take(&mut session, "Q", 2).await;
    report(&mut session, leases.iter().map(|lease| failure(lease, 7, &format!("{NASTY} 1e5"))).collect()).await;

    let (task, job) = (reply.task_id, leases[0].job_id);
    let counted = async || site.page("/?json").await.json()["failures"][0]["jobs"] == 2;
    until("the history has the failed jobs", counted).await;
    assert_eq!(site.page("/?json").await.json()["failures"][0]["error"], format!("exe 7: {NASTY} 1e5"));
    for path in [
        "/",
        "/tasks?q=queue:Q",
        &format!("/task/{task}"),
        "/jobs?q=state:failed+queue:Q",
        "/jobs?q=error:7",
        &format!("/job/{job}"),
        "/errors",
        "/queue?name=Q",
        "/workers",
        "/user?name=ann",
        "/history?by=error&and=worker",
    ] {
        let page = site.page(path).await;
        assert!(page.code == 200 && page.body.contains("&#60;script&#62;alert"), "{path}: {page:?}");
        assert!(!page.body.contains(NASTY), "{path}");
    }
    let plan = Plan { after: vec![task], ..Plan::default() };
    let next = cluster.client.submit(Submission::new(common::task("Q")).array(1).plan(plan)).await.unwrap().task_id;
    let page = site.page(&format!("/task/{next}")).await;
    assert!(page.body.contains(&format!("it waits for task {task} (running). Click Start to run it now")), "{page:?}");
    let json = site.page("/jobs?json&q=state:failed").await.json();
    assert_eq!(json["jobs"].as_array().unwrap().len(), 2, "{json}");
    // Nodes tell each other of their queues after a moment.
    let ready = async || site.page("/?json").await.json()["queues"][0]["ready"].as_u64() == Some(1);
    until("the page shows the ready job", ready).await;
    let csv = site.page("/history?by=error&csv").await.body;
    assert!(csv.starts_with("hour,error,jobs") || csv.starts_with("day,error,jobs"), "{csv}");
    assert!(site.page("/history?by=error&parquet").await.body.starts_with("PAR1"));
    for (path, code, reason) in [
        ("/jobs?q=site:Q", 400, "queue"),
        ("/history?by=colour", 400, "colour"),
        ("/job/1", 404, "no job"),
        ("/queue?name=R", 404, "R"),
        ("/nowhere", 404, "/nowhere"),
    ] {
        let page = site.page(path).await;
        assert!(page.code == code && page.body.contains(reason), "{path}: {page:?}");
    }
}

#[tokio::test]
async fn people_see_what_they_change_and_may_only_what_their_token_allows() {
    let cluster = secure().await;
    cluster.queue("Q").await;
    let site = Site::start(&cluster).await;
    let job = cluster.submit_one(task("Q")).await;
    let hold = format!("q=job:{job}&action=hold");
    let anna = token(&cluster, "anna", &[], &["submitter"]);

    let proposal = site.propose(&site.key, &hold).await;
    assert_eq!(proposal["reply"]["changed"], 1);
    assert_eq!(cluster.job(job).await.state, "activated", "nothing happens before it is confirmed");
    let refused = site.confirm(&anna, &proposal).await.json();
    assert_eq!((&refused["reply"]["changed"], cluster.job(job).await.state.as_str()), (&0.into(), "activated"));
    let proposal = site.propose(&site.key, &hold).await;
    assert_eq!(site.confirm(&site.key, &proposal).await.json()["step"], "done");
    assert_eq!(cluster.job(job).await.state, "throttled");
    assert!(site.propose(&site.key, "action=kill").await["error"].as_str().unwrap().contains("every job"));

    cluster.queue("F").await;
    let failed = cluster.submit_array(TaskSpec { retry: retry(1, 0), ..task("F") }, 2).await;
    let mut session = cluster.session("wn1").await;
    let leases = take(&mut session, "F", 2).await;
    report(&mut session, leases.iter().map(|lease| failure(lease, 7, "no calibration")).collect()).await;
    let (first, second) = (failed.first_job_id, failed.first_job_id + 1);
    for (line, example) in [(format!("job:{second}"), second), (format!("task:{}", failed.task_id), first)] {
        let refused = site.propose(&anna, &format!("q={line}&action=retry")).await;
        assert_eq!(refused["reply"]["refused"][0]["example"], example, "a refusal names a job: {refused}");
    }
    let ann = token(&cluster, "ann", &[], &["submitter"]);
    let found = async |secret| site.page_as("/history?json&q=error:calibration", secret).await.json()["groups"].clone();
    until("the owner finds her messages", async || found(&ann).await[0]["jobs"] == 2).await;
    assert_eq!(found(&anna).await, serde_json::json!([]), "a filter does not reveal them to others");

    let form = format!("id={}", proposal["id"].as_str().unwrap());
    let own = format!("Authorization: Bearer {}", site.key);
    for (lines, code) in [
        (&["Authorization: Bearer wrong"][..], 401),
        (&[], 401),
        (&[&own, "Origin: http://elsewhere.example"], 403),
        (&[&own, &format!("Origin: http://{}", site.address)], 303),
    ] {
        assert_eq!(site.ask("POST", "/act", lines, &form).await.code, code, "{lines:?}");
    }
    let anna = format!("Authorization: Bearer {anna}");
    for (path, code) in [("/errors", 200), ("/history?by=error_code", 200), ("/history?by=error", 403)] {
        assert_eq!(site.ask("GET", path, &[&anna], "").await.code, code, "{path}: texts are for the jobs' owners");
    }
}

#[tokio::test]
async fn a_confirmation_changes_only_the_jobs_that_were_shown_and_only_once() {
    let cluster = Cluster::single().await;
    cluster.queue("Q").await;
    let site = Site::start(&cluster).await;
    let propose = async |query: &str| site.propose(&site.key, query).await;
    let confirm = async |proposal: &Value| site.confirm(&site.key, proposal).await.json();
    let of_task = |task| Selector { tasks: vec![task], ..Selector::default() };

    for line in ["queue:Q", "queue:Q+state:ready", "queue:Q+since:1h"] {
        // One job leaves the selection and another joins it, so its size stays the same.
        let (leaves, stays) = (cluster.submit_array(task("Q"), 1).await, cluster.submit_array(task("Q"), 2).await);
        let proposal = eventually("the page has all jobs", async || {
            Some(propose(&format!("q={line}&action=kill")).await).filter(|proposal| proposal["shown"] == 3)
        })
        .await;
        cluster.act(of_task(leaves.task_id), Action::Kill(Default::default())).await;
        let joins = cluster.submit_array(task("Q"), 1).await;
        assert_eq!(confirm(&proposal).await["reply"]["changed"], 2, "{line}");
        assert_eq!(cluster.task(stays.task_id).await.state, "aborted", "{line}");
        assert_eq!(cluster.act(of_task(joins.task_id), Action::Kill(Default::default())).await.changed, 1, "{line}");
    }

    let grows = cluster.submit_array(task("Q"), 3).await;
    let (hold, state) =
        (format!("q=task:{}&action=hold", grows.task_id), async || cluster.job(grows.first_job_id).await.state);
    let proposal = propose(&hold).await;
    cluster.client.extend(ExtendRequest { task_id: grows.task_id, jobs: 2, ..Default::default() }).await.unwrap();
    assert_eq!((&confirm(&proposal).await["step"], &*state().await), (&"outgrown".into(), "activated"));
    let proposal = propose(&hold).await;
    assert_eq!((&confirm(&proposal).await["reply"]["changed"], &*state().await), (&5.into(), "throttled"));
    cluster.act(of_task(grows.task_id), Action::Release(Release::default())).await;
    assert_eq!((&confirm(&proposal).await["reply"]["changed"], &*state().await), (&5.into(), "activated"));
}

#[tokio::test]
async fn pages_answer_while_the_only_node_is_frozen() {
    let mut cluster = Cluster::single().await;
    cluster.queue("Q").await;
    let (site, job) = (Site::start(&cluster).await, cluster.submit_one(task("Q")).await);
    let proposal = site.propose(&site.key, &format!("q=job:{job}&action=hold")).await;
    let form = format!("id={}", proposal["id"].as_str().unwrap());
    cluster.nodes.pause(1).unwrap();
    let own = format!("Authorization: Bearer {}", site.key);
    let lines = [&*own];
    let (confirmed, nodes, now) =
        tokio::join!(site.ask("POST", "/act", &lines, &form), site.page("/cluster"), site.page("/"));
    assert!(nodes.code == 200 && nodes.body.contains(">down<"), "{nodes:?}");
    assert!(now.code == 200 && now.body.contains("Node 1 does not answer"), "{now:?}");
    let progress = site.page(&format!("/act?{form}")).await.body;
    assert!(confirmed.code == 303 && progress.contains("0 of 1 job changed so far"), "{progress}");

    cluster.nodes.resume(1).unwrap();
    cluster.job_in(job, "throttled").await;
    until("the node is shown as up", async || site.page("/cluster").await.body.contains(">up<")).await;
}

/// Becomes its arguments, with a terminal as standard output. A child passes on the first line.
const ON_TERMINAL: &str = r#"
import os, sys
screen, terminal = os.openpty()
if os.fork() == 0:
    os.close(terminal)
    print(open(screen).readline(), end="", flush=True)
else:
    os.set_inheritable(screen, True)
    os.dup2(terminal, 1)
    os.execv(sys.argv[1], sys.argv[1:])
"#;

#[moso_needs::needs(python)]
#[tokio::test]
async fn only_a_terminal_gets_an_access_key() {
    let cluster = secure().await;
    assert_eq!(Site::on_terminal(&cluster).await.page("/history?by=error").await.code, 200);

    let service = Site::start(&cluster).await;
    assert_eq!(service.page_as("/queues", "").await.code, 401);
    let admitted = service.ask("POST", "/", &[], &format!("key={}", service.key)).await;
    assert_eq!((admitted.code, service.page("/queues").await.code), (303, 200));
}

#[tokio::test]
async fn those_who_may_read_whole_logs_and_close_queues() {
    let (cluster, folder) = (secure().await, tempfile::tempdir().unwrap());
    let tags = vec![format!("logs:file:{}", folder.path().display())];
    cluster.queue_with("Q", Queue { tags, ..Queue::default() }).await;
    let authority = cluster.nodes.credentials().unwrap().authority().unwrap();
    let pair = authority.web(&["127.0.0.1".to_owned()], 1).unwrap();
    let site = Site::start_with(
        &cluster,
        &["--tls-cert", pair.cert.to_str().unwrap(), "--tls-key", pair.key.to_str().unwrap()],
    )
    .await;
    let ca = authority.ca();
    let get = async |path: &str, secret: &str| raw::get(&ca, &site.address, path, Some(secret)).await;
    let post = async |form: &str, secret: &str| raw::post(&ca, &site.address, "/queue", form, Some(secret)).await;
    let _worker = Program::start(moso(&cluster).args(["worker", "--queue", "Q"]).current_dir(folder.path()));
    let script = "seq 100000; echo end >&2";
    let mut submit = moso(&cluster);
    submit.args(["submit", "--queue", "Q", "--output", "json", "--", "sh", "-c", script]);
    let job = common::run(&mut submit).await.json()["first_job_id"].as_u64().unwrap();
    cluster.job_in(job, "finished").await;
    let whole: String = (1..=100_000).map(|number| format!("{number}\n")).collect::<String>() + "end\n";
    assert_eq!(common::run(moso(&cluster).args(["logs", &job.to_string()])).await.stdout, whole);
    let path = format!("/job/{job}/log");
    let log = get(&path, &site.key).await;
    assert_eq!((log.code, log.body == whole), (200, true));
    let anna = token(&cluster, "anna", &[], &["submitter"]);
    assert_eq!(get(&path, &anna).await.code, 403);

    common::run(moso(&cluster).args(["queue", "downtime", "Q", "--for=1h", "--reason=<b>router"])).await;
    let shown = get("/queue?name=Q", &site.key).await.body;
    assert!(shown.contains("Downtime from") && shown.contains("router") && !shown.contains("<b>router"), "{shown}");

    let close = "name=Q&action=pause&reason=flood";
    assert_eq!(post(close, &anna).await.code, 403);
    assert_eq!(post(close, &site.key).await.code, 303);
    let closed = get("/queue?name=Q&json", &site.key).await.json();
    assert_eq!((&closed["state"], &closed["settings"]["reason"]), (&"paused".into(), &"flood".into()));
    assert_eq!(post("name=Q&action=resume", &site.key).await.code, 303);
    assert_eq!(get("/queue?name=Q&json", &site.key).await.json()["state"], "online");
}
