//! The tokens of provisioned workers, whose jobs a worker runs and with which login, and workers that share an address.

use super::{HOUR, forbidden, options, refusal, token, user};
use crate::common::tunnel::Tunnel;
use crate::common::{Cluster, Program, program, report, result, retry, run, take_one, task, until};
use moso_client::proto::object::{User, kind};
use moso_client::proto::step::build_file;
use moso_client::schedules::ScheduleSpec;
use moso_client::v1::{Outcome, Steps, TaskSpec};
use moso_client::{Client, ClientOptions, Code, Command, JobOutcome, SessionOptions, Submission};
use moso_local::LocalOptions;
use moso_needs::needs;
use std::net::Ipv4Addr;
use std::time::Duration;

fn one_secure_node() -> LocalOptions {
    LocalOptions { nodes: 1, shards: 1, secure: true, ..LocalOptions::default() }
}

#[tokio::test]
async fn a_token_for_workers_allows_only_working_for_its_queues() {
    let cluster = Cluster::start_with(one_secure_node()).await;
    for queue in ["Q", "R", "S"] {
        cluster.queue(queue).await;
    }
    let anna = user(&cluster, "anna", &[], &["submitter", "worker:Q,R"]).await;
    forbidden(anna.worker_token(vec!["S".into()], HOUR).await);
    assert_eq!(anna.worker_token(vec!["Q".into()], HOUR * 24 * 91).await.unwrap_err().code(), Some(Code::Invalid));
    forbidden(user(&cluster, "pilot", &[], &["worker:Q"]).await.worker_token(vec!["Q".into()], HOUR * 2).await);
    // Only the right to run her own jobs outlasts her login.
    forbidden(anna.worker_token(vec!["Q".into()], HOUR * 2).await);
    forbidden(anna.owner_worker_token(vec!["Q".into()], "bob", HOUR * 2).await);
    anna.owner_worker_token(vec!["Q".into()], "anna", HOUR * 48).await.unwrap();
    let issued = options(&cluster, Some(anna.worker_token(vec!["Q".into()], HOUR / 2).await.unwrap().reveal().into()));
    let worker = Client::connect_with(cluster.nodes.addrs(), issued.clone()).await.unwrap();
    let hers = || Submission::new(TaskSpec { owner: "anna".into(), ..task("Q") }).job("secret");
    let job = anna.submit(hers()).await.unwrap().first_job_id;

    forbidden(worker.submit(hers()).await);
    forbidden(worker.job_with_body(job).await);
    forbidden(worker.worker_token(vec!["Q".into()], HOUR).await);
    let mut session = worker.session(SessionOptions { worker: "wn1".into(), node: None }).await.unwrap();
    let lease = take_one(&mut session, "Q").await;
    report(&mut session, vec![result(&lease, Outcome::Finished)]).await;
    assert_eq!(cluster.job(job).await.worker, "anna:wn1");
    forbidden(session.lease(&["R"], 1, Duration::ZERO).await);

    cluster.client.put_object(kind::USER, "anna", &User { locked: true, ..User::default() }, None).await.unwrap();
    until("the lock holds for her workers", async || worker.cluster().await.is_err()).await;
    assert!(refusal(&cluster, issued).await.to_string().contains("user anna is locked out"));
}

#[tokio::test]
async fn a_token_for_workers_reads_only_the_files_of_the_tasks_that_it_runs() {
    let (cluster, directory) = (Cluster::start_with(one_secure_node()).await, tempfile::tempdir().unwrap());
    for queue in ["Q", "R"] {
        cluster.queue(queue).await;
    }
    let anna = user(&cluster, "anna", &[], &["submitter", "worker:Q,R"]).await;
    let issue = async |queue: &str| anna.worker_token(vec![queue.into()], HOUR / 2).await.unwrap().reveal().to_owned();
    let moso = |token: String, line: &str| {
        let mut moso = tokio::process::Command::new(program("moso"));
        moso.env("MOSO_CA", &cluster.nodes.credentials().unwrap().ca).env("MOSO_TOKEN", token);
        moso.args(["--json", "--connect", &cluster.nodes.addrs()[0]]).args(line.split('|'));
        moso.current_dir(directory.path());
        moso
    };
    std::fs::write(directory.path().join("source"), "secret").unwrap();
    let submit = "submit|--queue=Q|--send=source|--build=cp source made|--|cat|made";
    let submitted = run(&mut moso(token(&cluster, "anna", &[], &["submitter"]), submit)).await.json();
    let id = submitted["task_id"].as_u64().unwrap();
    let _worker = Program::start(&mut moso(issue("Q").await, "worker|--queue=Q|--no-isolate"));
    let ended = cluster.ended_task(id).await;
    assert!(ended.state == "done" && !ended.files.is_empty(), "{ended:?}");

    let other = Client::connect_with(cluster.nodes.addrs(), options(&cluster, Some(issue("R").await))).await.unwrap();
    assert!(other.task(id).await.unwrap().files.is_empty());
    forbidden(other.files_of(id).await);
    assert_eq!(other.get_file(&build_file(id), 0, 1).await.unwrap_err().code(), Some(Code::NotFound));
    let site = user(&cluster, "site", &[], &["worker:R"]).await;
    assert_eq!(site.get_file(&build_file(id), 0, 1).await.unwrap_err().code(), Some(Code::NotFound));
    anna.get_file(&build_file(id), 0, 1).await.unwrap();
}

#[tokio::test]
async fn a_worker_serves_the_user_who_is_logged_in_and_lends_its_login_to_no_other() {
    let (cluster, home) = (Cluster::start_with(one_secure_node()).await, tempfile::tempdir().unwrap());
    cluster.queue("Q").await;
    let moso = |arguments: &[&str]| {
        let mut moso = tokio::process::Command::new(program("moso"));
        moso.env("XDG_CONFIG_HOME", home.path()).env("XDG_RUNTIME_DIR", home.path()).env_remove("MOSO_CONTEXT");
        moso.args(arguments).current_dir(home.path());
        moso
    };
    std::fs::write(home.path().join("token"), token(&cluster, "anna", &[], &["submitter", "worker:Q"])).unwrap();
    let mut login = moso(&["--json", "login", &cluster.nodes.addrs()[0], "--token-file=token", "--ca"]);
    assert_eq!(run(login.arg(&cluster.nodes.credentials().unwrap().ca)).await.json()["user"], "anna");
    let submit = async |owner: &str| {
        let body = Command::new([program("moso").to_str().unwrap(), "tasks"]).encode();
        let (owner, body_type) = (owner.into(), Command::BODY_TYPE.into());
        cluster.submit_array(TaskSpec { owner, body_type, body, retry: retry(1, 0), ..task("Q") }, 1).await
    };
    let (bobs, annas) = (submit("bob").await, submit("anna").await);

    let provision = async |options: &[&str]| {
        let mut provision = moso(&["--json", "provision", "slurm", "--queue=Q", "--time=1h"]);
        // The test must not find a real Slurm.
        run(provision.args(options).env("PATH", home.path()).env("XDG_STATE_HOME", home.path())).await
    };
    std::fs::write(home.path().join("site"), token(&cluster, "site", &[], &["worker:Q"])).unwrap();
    for (options, arguments, batch_jobs) in [
        ("--cores=1", "--owner=anna", 1),
        ("--owner=anna", "--owner=anna", 1),
        ("--owner=carl", "--owner=carl --isolate", 0),
        ("--owner=carl --no-isolate", "--owner=carl --no-isolate", 0),
        ("--bind=/data", "--bind=/data", 2),
        ("--no-isolate", "--no-isolate", 2),
        ("--token-file=site", "--isolate", 2),
        ("--token-file=site --owner=anna", "--owner=anna --isolate", 1),
    ] {
        let plan = provision(&Vec::from_iter(options.split(' ').chain(["--dry-run"]))).await.json();
        let script = plan["input"].as_str().unwrap();
        assert!(plan["submit"] == batch_jobs && arguments.split(' ').all(|word| script.contains(word)), "{plan}");
        assert_eq!(script.contains("--isolate"), arguments.contains("--isolate"), "{plan}");
    }
    // The cluster issues no token for so long, and the user's own is no substitute.
    let mut long = moso(&["provision", "slurm", "--queue=Q", "--time=100d", "--folder=state"]);
    run(long.env("PATH", home.path())).await.refused(&["issued no token", "--worker-token-file"]);
    assert!(!home.path().join("state").exists());

    let _restricted = Program::start(&mut moso(&["worker", "--queue=Q", "--slots=2"]));
    assert_eq!(cluster.ended_task(annas.task_id).await.state, "done");
    assert_eq!(cluster.job(bobs.first_job_id).await.attempt, 0);
    let verdict = run(&mut moso(&["explain", &bobs.first_job_id.to_string()])).await.stdout;
    assert!(verdict.contains("run only the jobs of anna, not those of bob"), "{verdict}");

    let _shared = Program::start(&mut moso(&["worker", "--queue=Q", "--no-isolate"]));
    cluster.ended_task(bobs.task_id).await;
    let job = cluster.job(bobs.first_job_id).await;
    assert!(job.state == "failed" && format!("{job:?}").contains("another user's login"), "{job:?}");
}

/// Loopback has no limit, so the connections come from another address of this machine.
#[needs(time)]
#[tokio::test]
async fn only_authenticated_workers_may_exceed_the_limit_of_an_address() {
    let routes = std::fs::read_to_string("/proc/net/fib_trie").unwrap();
    let own = routes.lines().zip(routes.lines().skip(1)).filter(|(_, kind)| kind.contains("/32 host LOCAL"));
    let mut own = own.filter_map(|(address, _)| address.rsplit(' ').next()?.parse::<Ipv4Addr>().ok());
    let source = own.find(|address| !address.is_loopback()).expect("this test needs an IPv4 address besides loopback");
    let env = vec![("MOSO_NODE_ADDRESS_CONNECTIONS".into(), "2".into())];
    let cluster = Cluster::start_with(LocalOptions { env, ..one_secure_node() }).await;
    let gateway = Tunnel::open(source.into(), cluster.nodes.addrs()[0].parse().ok()).await;
    let mut clients = Vec::new();
    for role in [["worker:Q"; 10].as_slice(), &["submitter"; 3]].concat() {
        let own = options(&cluster, Some(token(&cluster, "site", &[], &[role])));
        let own = ClientOptions { discover: false, retry_budget: Duration::from_secs(3), ..own };
        clients.push(Client::connect_with([gateway.address.to_string()], own).await);
    }
    assert_eq!(clients.iter().position(Result::is_err), Some(12));
}

#[tokio::test]
async fn a_worker_reads_a_file_only_for_a_leased_job_that_needs_it() {
    let cluster = Cluster::start_with(one_secure_node()).await;
    cluster.queue("Q").await;
    let (ann, site) =
        (user(&cluster, "ann", &[], &["submitter"]).await, user(&cluster, "site", &[], &["worker:Q"]).await);
    let submit = async || {
        let file = ann.put_file("private".into()).await.unwrap().name;
        let work = Submission::new(task("Q")).array(1);
        (ann.submit(work.steps(Steps { files: vec![file.clone()], ..Steps::default() })).await.unwrap(), file)
    };
    let reads = async |file: &str| site.get_file(file, 0, 0).await.is_ok();
    let (first, one) = submit().await;
    assert!(!reads(&one).await, "its job is not leased yet");

    let (started, mut jobs) = tokio::sync::mpsc::unbounded_channel();
    tokio::spawn(moso_client::Worker::new(&site).queue("Q").slots(2).run(move |job| {
        let (end, ended) = tokio::sync::oneshot::channel();
        started.send((job, end)).unwrap();
        async { ended.await.unwrap_or_else(|_| JobOutcome::cancelled()) }
    }));
    let (job, end) = jobs.recv().await.unwrap();
    let (_, other) = submit().await;
    let _second = jobs.recv().await.unwrap();
    assert!(reads(&one).await && reads(&other).await, "a handler need not name its lease");
    assert!(job.with_lease(reads(&one)).await && !job.with_lease(reads(&other)).await);

    end.send(JobOutcome::finished()).unwrap();
    cluster.ended_task(first.task_id).await;
    assert!(!reads(&one).await && !job.with_lease(reads(&one)).await, "another job of its owner is not enough");
}

#[tokio::test]
async fn offboarding_ends_the_schedules_and_worker_tokens_of_a_person() {
    let cluster = Cluster::start_with(one_secure_node()).await;
    cluster.queue("Q").await;
    let olga = user(&cluster, "olga", &[], &["operator"]).await;
    for owner in ["olga", "ann"] {
        let template = Submission::new(TaskSpec { owner: owner.into(), ..task("Q") }).array(1);
        olga.put_schedule(ScheduleSpec::new("leap", "0 0 29 2 *"), template).await.unwrap();
    }
    let issued = olga.owner_worker_token(vec!["Q".into()], "ann", HOUR / 2).await.unwrap().reveal().to_owned();
    let worker = Client::connect_with(cluster.nodes.addrs(), options(&cluster, Some(issued))).await.unwrap();
    let moso = async |line: &str| run(crate::web::moso(&cluster).args(line.split(' '))).await;
    let shown = moso("--json schedule show leap --owner ann").await.json();
    assert!(shown["author"] == "olga" && shown["operator_rights"] == true, "{shown}");

    moso("--json user offboard olga").await.json();
    let left = cluster.client.schedules(None).await.unwrap();
    assert!(matches!(&left[..], [only] if only.owner == "ann" && only.paused), "{left:?}");
    assert!(moso("schedule resume leap --owner ann").await.stderr.contains("olga is locked out"));
    until("her workers are refused", async || worker.cluster().await.is_err()).await;
}

#[tokio::test]
async fn a_personal_worker_reads_what_an_operator_has_uploaded_for_its_job() {
    let cluster = Cluster::start_with(one_secure_node()).await;
    cluster.queue("Q").await;
    run(crate::web::moso(&cluster).args(["--json", "user", "set", "ann", "own_workers=Q"])).await.json();
    let upload = async |text: &'static str| cluster.client.put_file(text.into()).await.unwrap().name;
    let (listed, other, ann) = (upload("a").await, upload("b").await, user(&cluster, "ann", &[], &["submitter"]).await);
    let spec = TaskSpec { owner: "ann".into(), body: other.clone().into(), ..task("Q") };
    let work = Submission::new(spec).array(1);
    cluster.client.submit(work.steps(Steps { files: vec![listed.clone()], ..Steps::default() })).await.unwrap();
    let (started, mut jobs) = tokio::sync::mpsc::unbounded_channel();
    tokio::spawn(moso_client::Worker::new(&ann).queue("Q").run(move |job| {
        started.send(job).unwrap();
        std::future::pending::<JobOutcome>()
    }));
    let job = jobs.recv().await.unwrap();
    job.with_lease(ann.get_file(&listed, 0, 0)).await.unwrap();
    assert!(job.with_lease(ann.get_file(&other, 0, 0)).await.is_err(), "a name in her own job's body is not enough");
}
