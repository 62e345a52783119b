//! Clusters with TLS: who may connect, what they may do, and how keys and certificates are replaced while nodes run.

mod authors;
mod direct;
mod grpc;
mod issuer;
mod output;
mod privacy;
pub mod raw;
mod unique_keys;
mod workers;

use crate::common::{self, Cluster, eventually, result, task, until};
use moso_client::proto::grant::{Grants, Role};
use moso_client::proto::object::{Queue, User, kind};
use moso_client::v1::act_request::Action;
use moso_client::v1::{ActReply, ActRequest, JobSpec, Kill, ListRequest, Outcome, Selector, TaskSpec};
use moso_client::v1::{AuditEntry, AuditRequest};
use moso_client::{
    Client, ClientOptions, Code, Error, JobOutcome, Secret, SessionOptions, Submission, TlsOptions, Token,
};
use moso_local::LocalOptions;
use moso_local::ca::Authority;
use raw::{Worker, hello};
use std::path::PathBuf;
use std::time::Duration;

const HOUR: Duration = Duration::from_secs(3600);

pub async fn secure() -> Cluster {
    Cluster::start_with(LocalOptions { secure: true, ..LocalOptions::default() }).await
}

fn authority(cluster: &Cluster) -> Authority {
    cluster.nodes.credentials().unwrap().authority().unwrap()
}

fn grants(user: &str, groups: &[&str], roles: &[&str]) -> Grants {
    let roles: Vec<Role> = roles.iter().map(|role| role.parse().unwrap()).collect();
    Grants { user: user.into(), groups: groups.iter().map(|group| (*group).to_owned()).collect(), roles }
}

/// A token signed by the cluster's authority.
pub fn token(cluster: &Cluster, user: &str, groups: &[&str], roles: &[&str]) -> String {
    authority(cluster).token(grants(user, groups, roles), HOUR).unwrap()
}

fn options(cluster: &Cluster, token: Option<String>) -> ClientOptions {
    let ca = cluster.nodes.credentials().unwrap().ca.clone();
    ClientOptions {
        tls: Some(TlsOptions { ca, ..TlsOptions::default() }),
        token: token.map(|token| Token::Text(Secret::new(token))),
        retry_budget: common::DEADLINE,
        call_deadline: Duration::from_secs(5),
        ..ClientOptions::default()
    }
}

pub async fn user(cluster: &Cluster, name: &str, groups: &[&str], roles: &[&str]) -> Client {
    let options = options(cluster, Some(token(cluster, name, groups, roles)));
    Client::connect_with(cluster.nodes.addrs(), options).await.unwrap()
}

/// The error of a client that must not be able to connect.
async fn refusal(cluster: &Cluster, options: ClientOptions) -> Error {
    let options = ClientOptions { retry_budget: Duration::ZERO, ..options };
    Client::connect_with(cluster.nodes.addrs(), options).await.err().expect("the client must be refused")
}

#[track_caller]
fn forbidden<T>(result: Result<T, Error>) {
    let error = result.err().expect("the call must be refused");
    assert_eq!(error.code(), Some(Code::Forbidden), "{error}");
}

async fn refused_as(cluster: &Cluster, options: ClientOptions, code: Code, word: &str) {
    let error = refusal(cluster, options).await;
    assert_eq!(error.code(), Some(code), "{error}");
    assert!(error.to_string().contains(word), "{error}");
}

fn one(job: u64) -> Selector {
    Selector { jobs: vec![job], ..Selector::default() }
}

fn of_anna() -> Selector {
    Selector { owner: "anna".into(), ..Selector::default() }
}

async fn kill(client: &Client, selector: Selector, code: u32) -> ActReply {
    let selector = Some(selector);
    let action = Some(Action::Kill(Kill { code }));
    client.act(ActRequest { selector, action, actor: "somebody else".into(), ..Default::default() }).await.unwrap()
}

/// Whether the audit log has such an entry.
fn has(entries: &[AuditEntry], actor: &str, action: &str, target: &str, outcome: &str) -> bool {
    let is = |entry: &AuditEntry| entry.target.contains(target) && entry.outcome.contains(outcome);
    entries.iter().any(|entry| (&*entry.actor, &*entry.action) == (actor, action) && is(entry))
}

async fn submit_one(client: &Client, spec: TaskSpec) -> Result<u64, Error> {
    let submission =
        Submission::new(spec).jobs(vec![JobSpec { body: b"secret".to_vec().into(), ..JobSpec::default() }]);
    client.submit(submission).await.map(|reply| reply.first_job_id)
}

fn own(queue: &str) -> TaskSpec {
    TaskSpec { owner: String::new(), ..task(queue) }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn work_goes_on_encrypted_while_nodes_are_lost_and_added() {
    let mut cluster = secure().await;
    cluster.queue("Q").await;
    let anna = user(&cluster, "anna", &[], &["submitter"]).await;
    let pilot = user(&cluster, "pilot", &[], &["worker:Q"]).await;
    let mut session = pilot.session(SessionOptions { worker: "wn1".into(), node: None }).await.unwrap();
    let first = submit_one(&anna, own("Q")).await.unwrap();
    let lease = common::take_one(&mut session, "Q").await;
    assert_eq!((lease.job_id, &lease.body[..]), (first, &b"secret"[..]));
    // The session moves to another node, and keeps its lease.
    let node = cluster.nodes.addrs().iter().position(|address| address == session.node()).unwrap() as u32 + 1;
    cluster.nodes.kill(node).unwrap();
    let done = eventually("the result is accepted", async || {
        let acknowledged = session.report(vec![result(&lease, Outcome::Finished)]).await;
        match acknowledged {
            Ok(ack) => Some(ack),
            Err(Error::Disconnected { .. }) => {
                let _ = session.reconnect().await;
                None
            }
            Err(error) => panic!("{error}"),
        }
    });
    let done = done.await;
    assert!(done.refused.is_empty(), "{done:?}");
    cluster.job_in(first, "finished").await;
    cluster.nodes.restart(node).await.unwrap();
    let new = cluster.nodes.add_node().unwrap();
    let object = cluster.nodes.object(new).unwrap();
    cluster.client.put_object(kind::NODE, &new.to_string(), &object, Some(0)).await.unwrap();
    until("the new node serves", async || cluster.nodes.is_ready(new).await).await;
    let alone = cluster.nodes.addrs()[new as usize - 1].clone();
    let by_new = options(&cluster, Some(token(&cluster, "anna", &[], &["submitter"])));
    let anna = Client::connect_with([alone], ClientOptions { discover: false, ..by_new }).await.unwrap();
    let second = submit_one(&anna, own("Q")).await.unwrap();
    assert_eq!(anna.job(second).await.unwrap().owner, "anna");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn callers_need_a_token_or_a_certificate() {
    let cluster = Cluster::production().await;
    let good = || Some(token(&cluster, "anna", &[], &["submitter"]));
    refused_as(&cluster, options(&cluster, None), Code::Unauthenticated, "authentication is required").await;
    // Clients refuse nodes of another authority, even of the same name.
    let folder = tempfile::tempdir().unwrap();
    let other = Authority::init(&folder.path().join("ca"), "local").unwrap();
    let tls = Some(TlsOptions { ca: other.ca(), ..TlsOptions::default() });
    let error = refusal(&cluster, ClientOptions { tls, ..options(&cluster, good()) }).await;
    assert!(matches!(error, Error::Unreachable { .. }), "{error}");
    // A node's certificate does not identify a user. A user's does.
    let node = authority(&cluster).node_pair(1);
    refused_as(&cluster, certified(&cluster, node.cert, node.key), Code::Unauthenticated, "does not identify a user")
        .await;
    let pair = authority(&cluster).user(grants("berta", &[], &["submitter"]), 1).unwrap();
    let berta = Client::connect_with(cluster.nodes.addrs(), certified(&cluster, pair.cert, pair.key)).await.unwrap();
    cluster.queue("Q").await;
    let job = submit_one(&berta, own("Q")).await.unwrap();
    assert_eq!(berta.job(job).await.unwrap().owner, "berta");
    // A token counts for half a minute more, because clocks differ.
    let late = authority(&cluster).token(grants("anna", &[], &["submitter"]), Duration::ZERO).unwrap();
    Client::connect_with(cluster.nodes.addrs(), options(&cluster, Some(late))).await.unwrap();
    // Nodes do not answer plain text, and clients do not send a token over it.
    let plain = ClientOptions { tls: None, token: None, ..options(&cluster, None) };
    assert!(matches!(refusal(&cluster, plain).await, Error::Unreachable { .. }));
    let plain = ClientOptions { tls: None, ..options(&cluster, good()) };
    assert_eq!(refusal(&cluster, plain).await.code(), Some(Code::Invalid));
    until("rejections are counted", async || {
        let view = cluster.client.cluster().await.unwrap();
        view.rejected.iter().any(|row| row.user.is_empty() && row.count > 0)
    })
    .await;
}

fn certified(cluster: &Cluster, cert: PathBuf, key: PathBuf) -> ClientOptions {
    let ca = cluster.nodes.credentials().unwrap().ca.clone();
    let tls = Some(TlsOptions { ca, identity: Some((cert, key)), server_name: None });
    ClientOptions { tls, ..options(cluster, None) }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pages_need_a_token() {
    let cluster = secure().await;
    // Anybody may ask for the node's health, but not for what the cluster holds.
    let ca = cluster.nodes.credentials().unwrap().ca.clone();
    let http = &cluster.nodes.http_addrs()[0];
    assert_eq!(raw::get(&ca, http, "/healthz", None).await.code, 200);
    for path in ["/metrics", "/v1/cluster"] {
        assert_eq!(raw::get(&ca, http, path, None).await.code, 401, "{path}");
        let anna = token(&cluster, "anna", &[], &[]);
        assert_eq!(raw::get(&ca, http, path, Some(&anna)).await.code, 200, "{path}");
    }
}

/// A pilot takes a job of its queue. Others can neither take nor report it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pilots_of_panda_need_the_role_for_their_queue() {
    let cluster = secure().await;
    let operator = user(&cluster, "root", &[], &["operator"]).await;
    operator.put_object(kind::QUEUE, "SITE", &Queue::default(), None).await.unwrap();
    let ca = cluster.nodes.credentials().unwrap().ca.clone();
    let fronts = cluster.nodes.panda_addrs();
    let call = async |node: usize, path: &str, json: &str, who: Option<&str>| {
        raw::post(&ca, &fronts[node], &format!("/api/v1/{path}"), json, who).await.body
    };
    let is_alive = async |front: &str| raw::get(&ca, front, "/api/v1/system/is_alive", None).await;
    for front in &fronts {
        until("the node serves PanDA's programs", async || is_alive(front).await.code == 200).await;
    }
    assert_eq!(is_alive(&fronts[0]).await.json()["success"], true);
    let wanted = r#"{"site_name": "SITE", "prod_source_label": "user"}"#;
    assert!(call(0, "pilot/acquire_jobs", wanted, None).await.contains("authentication is required"));
    let anna = token(&cluster, "anna", &[], &["submitter"]);
    let task = r#"{"task_parameters": {"taskName": "user.anna.t/", "site": "SITE", "noInput": true, "nEvents": 1,
        "nEventsPerJob": 1, "prodSourceLabel": "user", "jobParameters": []}}"#;
    until("the task is accepted", async || call(0, "task/submit", task, Some(&anna)).await.contains("jediTaskID="))
        .await;
    let [pilot, spy] = ["SITE", "OTHER"].map(|queue| token(&cluster, queue, &[], &[&format!("worker:{queue}")]));
    for other in [&spy, &anna] {
        assert!(call(1, "pilot/acquire_jobs", wanted, Some(other)).await.contains("\"success\":false"));
    }
    let job = eventually("the pilot gets the job", async || {
        let answer: serde_json::Value =
            serde_json::from_str(&call(1, "pilot/acquire_jobs", wanted, Some(&pilot)).await).unwrap();
        answer["data"]["jobs"][0]["PandaID"].as_u64()
    })
    .await;
    let update = |state: &str| format!(r#"{{"job_id": {job}, "job_status": "{state}", "attempt_nr": 1}}"#);
    assert!(call(2, "pilot/update_job", &update("failed"), Some(&spy)).await.contains("tobekilled"));
    assert!(call(2, "pilot/update_job", &update("failed"), Some(&anna)).await.contains("\"success\":false"));
    assert!(call(2, "pilot/update_job", &update("finished"), Some(&pilot)).await.contains("\"success\":true"));
    let ended = operator.job(job).await.unwrap();
    assert_eq!((ended.state.as_str(), ended.owner.as_str(), ended.attempt), ("finished", "anna", 1));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn users_keep_to_what_is_theirs() {
    let cluster = secure().await;
    cluster.queue("Q").await;
    let anna = user(&cluster, "anna", &["higgs"], &["submitter"]).await;
    let bob = user(&cluster, "bob", &[], &["submitter"]).await;
    let carol = user(&cluster, "carol", &[], &["submitter", "production:higgs"]).await;
    let job = submit_one(&anna, TaskSpec { group: "higgs".into(), label: "user".into(), ..own("Q") }).await.unwrap();

    // Submitting needs the role, and the owner and the group must be the caller's own.
    forbidden(submit_one(&bob, TaskSpec { owner: "anna".into(), ..task("Q") }).await);
    forbidden(submit_one(&bob, TaskSpec { group: "higgs".into(), ..own("Q") }).await);
    let reader = user(&cluster, "rita", &[], &[]).await;
    forbidden(submit_one(&reader, own("Q")).await);

    // A job's body is for its owner, their group and operators.
    assert_eq!(&anna.job_with_body(job).await.unwrap().body[..], b"secret");
    assert_eq!(&carol.job_with_body(job).await.unwrap().body[..], b"secret");
    forbidden(bob.job_with_body(job).await);
    assert_eq!(bob.job(job).await.unwrap().state, "activated");

    // Others cannot kill it. The group's production role can, but only with some codes.
    let reply = kill(&bob, one(job), 9).await;
    assert_eq!((reply.changed, reply.refused[0].jobs, reply.refused[0].example), (0, 1, job), "{reply:?}");
    assert_eq!(kill(&carol, one(job), 3).await.changed, 0);
    let reply = kill(&bob, of_anna(), 9).await;
    assert_eq!((reply.changed, reply.matched), (0, 1), "selecting by owner gives no more rights");
    assert_eq!(kill(&carol, one(job), 9).await.changed, 1);
    // The log has the caller's real name, not the one in the request.
    let killed = cluster.job_in(job, "cancelled").await;
    assert!(killed.log.iter().any(|change| change.who == "carol"), "{:?}", killed.log);
    assert!(killed.log.iter().all(|change| change.who != "somebody else"));

    // A priority above the default needs an operator's permission, once all nodes are upgraded.
    let first = |user: &str| TaskSpec { priority: 2_000, owner: user.into(), ..own("Q") };
    let limits = User { max_priority: 2_000, ..User::default() };
    cluster.client.put_object(kind::USER, "bob", &limits, None).await.unwrap();
    let refused = async || submit_one(&anna, first("anna")).await.is_err_and(|e| e.code() == Some(Code::Forbidden));
    until("a high priority is refused", refused).await;
    until("bob may use it", async || submit_one(&bob, first("bob")).await.is_ok()).await;

    // Objects and backups are for operators.
    forbidden(anna.put_object(kind::QUEUE, "MINE", &Queue::default(), None).await);
    forbidden(anna.delete_object(kind::QUEUE, "Q", None).await);
    assert!(anna.get_object(kind::QUEUE, "Q").await.is_ok());
    forbidden(anna.backup(1).await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn outputs_are_for_their_owners() {
    let cluster = secure().await;
    cluster.queue("Q").await;
    let anna = user(&cluster, "anna", &[], &["submitter"]).await;
    let bob = user(&cluster, "bob", &[], &["submitter"]).await;
    let pilot = user(&cluster, "pilot", &[], &["worker:Q"]).await;
    let job = submit_one(&anna, own("Q")).await.unwrap();
    let mut session = pilot.session(SessionOptions { worker: "wn1".into(), node: None }).await.unwrap();
    let lease = common::take_one(&mut session, "Q").await;
    assert!(anna.job(job).await.unwrap().worker.starts_with("pilot:wn1"));
    let mut ended = result(&lease, Outcome::Finished);
    ended.output = b"the mass is 125".to_vec().into();
    session.report(vec![ended]).await.unwrap();
    cluster.job_in(job, "finished").await;
    assert_eq!(&anna.job(job).await.unwrap().output[..], b"the mass is 125");
    assert!(bob.job(job).await.unwrap().output.is_empty());
    for selector in [one(job), Selector::default()] {
        let request = ListRequest { selector: Some(selector), limit: 10, ..ListRequest::default() };
        let listed = |list: moso_client::v1::JobList| list.jobs.into_iter().find(|found| found.job_id == job).unwrap();
        assert!(listed(bob.list_jobs(request.clone()).await.unwrap()).output.is_empty());
        assert!(!listed(anna.list_jobs(request).await.unwrap()).output.is_empty());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lease_belongs_to_one_worker() {
    let cluster = secure().await;
    cluster.queue("Q").await;
    cluster.queue("OTHER").await;
    let anna = user(&cluster, "anna", &[], &["submitter"]).await;
    let job = submit_one(&anna, own("Q")).await.unwrap();
    let good = token(&cluster, "pilot", &[], &["worker:Q"]);
    let evil = token(&cluster, "thief", &[], &["worker:OTHER", "worker:Q"]);
    const SESSION: u64 = 4_711;
    // Asking for a certain task does not open its queue.
    let task = anna.job(job).await.unwrap().task_id;
    let mut other = Worker::open(&cluster, &token(&cluster, "other", &[], &["worker:OTHER"]), hello(6, 0)).await;
    assert!(other.lease("OTHER", task, 500).await.leases.is_empty());
    let mut pilot = Worker::open(&cluster, &good, hello(SESSION, 0)).await;
    let key = pilot.frame(|frame| frame.session_key != 0).await.session_key;
    let lease = pilot.lease("Q", 0, 30_000).await.leases.remove(0);
    assert_eq!(lease.job_id, job);
    // The token does not grant this queue.
    let reply = pilot.lease("OTHER", 0, 500).await;
    assert_eq!(reply.fault.unwrap().code, Code::Forbidden.name());

    // Another worker uses the session's number: without the key it gets a session of its own, or none.
    for key in [0, key, 77] {
        if key == 77 {
            let error = Worker::error(&cluster, &evil, hello(SESSION, key)).await;
            assert_eq!(error.code(), tonic::Code::Unavailable, "{error}");
            continue;
        }
        let mut thief = Worker::open(&cluster, &evil, hello(SESSION, key)).await;
        let ack = thief.result(result(&lease, Outcome::Finished)).await;
        assert!(ack.accepted.is_empty(), "{ack:?}");
        assert_eq!(ack.refused[0].code, Code::ForeignLease.name(), "{ack:?}");
        assert_eq!(thief.heartbeat(&lease).await.lost, [job]);
    }
    // The session number that views show does not help either.
    let shown = anna.job(job).await.unwrap().session;
    assert_ne!(shown, SESSION);
    for token in [&evil, &good] {
        let mut thief = Worker::open(&cluster, token, hello(shown, 0)).await;
        assert!(thief.result(result(&lease, Outcome::Finished)).await.accepted.is_empty());
    }
    // The true worker keeps the lease on a new stream, even after the cluster's session key was replaced.
    authority(&cluster).new_session_key().unwrap();
    eventually("the new key is in use on all nodes", async || {
        for node in 0..3 {
            let mut fresh = Worker::open_at(&cluster, node, &good, hello(1 + node as u64, 0)).await;
            if fresh.frame(|frame| frame.session_key != 0).await.session_key == key {
                return None;
            }
        }
        Some(())
    })
    .await;
    let mut again = Worker::open(&cluster, &good, hello(SESSION, key)).await;
    assert!(again.heartbeat(&lease).await.lost.is_empty());
    assert_eq!(again.result(result(&lease, Outcome::Finished)).await.accepted, [job]);
    // Leasing needs the role of a worker.
    let mut user = Worker::open(&cluster, &token(&cluster, "bob", &[], &["submitter"]), hello(5, 0)).await;
    assert_eq!(user.lease("Q", 0, 500).await.fault.unwrap().code, Code::Forbidden.name());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn users_are_limited_locked_and_their_tokens_revoked() {
    let cluster = secure().await;
    cluster.queue("Q").await;
    let old = token(&cluster, "anna", &[], &["submitter", "worker:Q"]);
    let without_retries =
        |token: &str| ClientOptions { retry_budget: Duration::ZERO, ..options(&cluster, Some(token.to_owned())) };
    let anna = Client::connect_with(cluster.nodes.addrs(), without_retries(&old)).await.unwrap();
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, &old).unwrap();
    let by_file = ClientOptions { token: Some(Token::File(file.path().into())), ..options(&cluster, None) };
    let worker = moso_client::Worker::new(&Client::connect_with(cluster.nodes.addrs(), by_file).await.unwrap());
    let (end, ended) = tokio::sync::watch::channel(false);
    let _worker = tokio::spawn(worker.queue("Q").slots(1).run(move |job| {
        let mut ended = ended.clone();
        async move {
            tokio::select! {
                _ = job.stopped() => JobOutcome::cancelled(),
                _ = ended.wait_for(|ended| *ended) => JobOutcome::finished(),
            }
        }
    }));
    let running = eventually("a job is accepted", async || submit_one(&anna, own("Q")).await.ok()).await;
    cluster.job_in(running, "running").await;
    let mut held = Worker::open(&cluster, &old, hello(9, 0)).await;
    held.frame(|frame| frame.session_key != 0).await;
    let set = async |user: User| drop(cluster.client.put_object(kind::USER, "anna", &user, None).await.unwrap());
    set(User { jobs_per_s: 2, ..User::default() }).await;
    let error = eventually("too many jobs are refused", async || submit_one(&anna, own("Q")).await.err()).await;
    assert_eq!(error.code(), Some(Code::Busy), "{error}");
    assert!(error.retry_after().is_some(), "{error}");
    // Tokens issued before a certain time are revoked. Newer ones are accepted.
    let now_s = common::now_ms() / 1_000;
    set(User { tokens_from_s: now_s + 1, ..User::default() }).await;
    let error = eventually("the old token is refused", async || anna.cluster().await.err()).await;
    assert_eq!(error.code(), Some(Code::Unauthenticated), "{error}");
    held.ends().await;
    let new = eventually("a new token is accepted", async || {
        let new = token(&cluster, "anna", &[], &["submitter"]);
        Client::connect_with(cluster.nodes.addrs(), without_retries(&new)).await.ok()
    })
    .await;
    // A worker whose token is renewed late goes on with its job.
    std::fs::write(&file, token(&cluster, "anna", &[], &["worker:Q"])).unwrap();
    end.send(true).unwrap();
    assert_eq!(cluster.job_in(running, "finished").await.attempt, 1);
    set(User { locked: true, ..User::default() }).await;
    let error = eventually("the locked user is refused", async || new.cluster().await.err()).await;
    assert_eq!(error.code(), Some(Code::Forbidden), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn certificates_and_tokens_are_renewed_without_a_restart() {
    let cluster = secure().await;
    let address = cluster.nodes.addrs()[0].clone();
    let ca = cluster.nodes.credentials().unwrap().ca.clone();
    let before = raw::certificate(&ca, &address).await;
    let pair = authority(&cluster).node_pair(1);
    // A node ignores half a certificate.
    let whole = std::fs::read(&pair.cert).unwrap();
    std::fs::write(&pair.cert, &whole[..whole.len() / 2]).unwrap();
    until("the broken file is noticed", async || cluster.nodes.log_tail(1).contains("the old ones stay in use")).await;
    assert_eq!(raw::certificate(&ca, &address).await, before);
    authority(&cluster).node(1, &["127.0.0.1".to_owned()], 30).unwrap();
    until("the new certificate is shown", async || raw::certificate(&ca, &address).await != before).await;
    // A client that reads its token from a file goes on with a new one.
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("token");
    cluster.queue("Q").await;
    // Submissions share a stream, which ends when the token with which it was opened expires.
    let short = authority(&cluster).token(grants("anna", &[], &["submitter"]), Duration::from_secs(10)).unwrap();
    std::fs::write(&file, short).unwrap();
    let by_file = ClientOptions { token: Some(Token::File(file.clone())), ..options(&cluster, None) };
    let anna = Client::connect_with(cluster.nodes.addrs(), by_file).await.unwrap();
    submit_one(&anna, own("Q")).await.unwrap();
    std::fs::write(&file, token(&cluster, "another", &[], &["submitter"])).unwrap();
    until("the new token is used", async || {
        let job = submit_one(&anna, own("Q")).await.unwrap();
        anna.job(job).await.unwrap().owner == "another"
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_audit_log_outlives_the_meta_groups_leader() {
    let mut cluster = secure().await;
    cluster.queue("Q").await;
    let anna = user(&cluster, "anna", &[], &["submitter"]).await;
    let eve = user(&cluster, "eve", &[], &["submitter"]).await;
    let olga = user(&cluster, "olga", &[], &["operator"]).await;
    let job = submit_one(&anna, own("Q")).await.unwrap();
    assert_eq!(kill(&olga, one(job), 9).await.changed, 1);
    assert!(eve.put_object(kind::QUEUE, "EVIL", &Queue::default(), None).await.is_err());
    olga.put_object(kind::QUEUE, "R", &Queue::default(), Some(0)).await.unwrap();
    assert!(olga.put_object(kind::QUEUE, "R", &Queue::default(), Some(0)).await.is_err());
    let mut copy = olga.backup(1).await.unwrap();
    while copy.next().await.unwrap().is_some() {}
    let all = |actor: &str| AuditRequest { user: actor.into(), limit: 1_000, ..AuditRequest::default() };
    let written = async || {
        let entries = olga.audit(all("")).await.unwrap().entries;
        let has = |actor, action, target: &str, outcome| has(&entries, actor, action, target, outcome);
        let complete = has("olga", "kill", &format!("job {job}"), "1 of 1 changed, 1 of others")
            && has("eve", "refused", "put queue EVIL", "forbidden")
            && has("olga", "put", "queue R", "version ")
            && has("olga", "put", "queue R", "version_mismatch")
            && has("olga", "backup", "shard 1", "");
        complete.then_some(entries)
    };
    let before = eventually("the audit log has everything", written).await;
    assert!(before.windows(2).all(|pair| pair[0].seq > pair[1].seq), "the newest entry comes first");
    // What users do with their own jobs is not audited.
    assert!(before.iter().all(|entry| entry.actor != "anna"));
    forbidden(eve.audit(all("")).await);

    let leader = cluster.client.cluster().await.unwrap().shards[0].leader;
    cluster.nodes.kill(leader).unwrap();
    let after = eventually("another node leads", async || olga.audit(all("")).await.ok()).await.entries;
    let kept = |entry: &AuditEntry| after.contains(entry);
    assert!(before.iter().all(kept), "{before:?} {after:?}");
    cluster.nodes.restart(leader).await.unwrap();
    let page = olga.audit(AuditRequest { before: before[0].seq, limit: 2, ..AuditRequest::default() }).await.unwrap();
    assert_eq!(page.entries, before[1..3]);
    assert!(olga.audit(all("eve")).await.unwrap().entries.iter().all(|entry| entry.actor == "eve"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_tls_names_in_the_audit_log_are_marked_as_unverified() {
    let cluster = Cluster::single().await;
    let olga = ClientOptions { author: "olga".into(), retry_budget: common::DEADLINE, ..ClientOptions::default() };
    let olga = Client::connect_with(cluster.nodes.addrs(), olga).await.unwrap();
    olga.put_object(kind::QUEUE, "Q", &Queue::default(), None).await.unwrap();
    let job = submit_one(&olga, task("Q")).await.unwrap();
    assert_eq!(kill(&olga, one(job), 9).await.changed, 1);
    eventually("the audit log has both actions", async || {
        let entries = olga.audit(AuditRequest { limit: 1_000, ..AuditRequest::default() }).await.ok()?.entries;
        let both = has(&entries, "olga (unverified)", "put", "queue Q", "")
            && has(&entries, "somebody else (unverified)", "kill", &format!("job {job}"), "");
        both.then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_limit_of_live_jobs_holds_on_all_nodes() {
    const CAP: usize = 50;
    let cluster = secure().await;
    cluster.queue("Q").await;
    let limits = User { max_live: CAP as u64, ..User::default() };
    cluster.client.put_object(kind::USER, "anna", &limits, None).await.unwrap();
    // A client for each node, since every node applies the limit by itself.
    let at = async |name: &str, node: usize| {
        let options = options(&cluster, Some(token(&cluster, name, &[], &["submitter"])));
        let options = ClientOptions { retry_budget: Duration::ZERO, discover: false, ..options };
        Client::connect_with([cluster.nodes.addrs()[node].clone()], options).await.unwrap()
    };
    let submit = async |client: &Client, jobs: usize| {
        client.submit(Submission::new(own("Q")).jobs(vec![JobSpec::default(); jobs])).await
    };
    let nodes = [at("anna", 0).await, at("anna", 1).await];
    for node in &nodes {
        let never = eventually("the limit is known", async || submit(node, CAP + 1).await.err()).await;
        assert_eq!(never.code(), Some(Code::TooLarge), "{never}");
    }
    // Remove what was accepted before the nodes knew the limit.
    kill(&cluster.client, of_anna(), 9).await;
    eventually("as many jobs as the limit are accepted", async || submit(&nodes[0], CAP).await.ok()).await;
    let error = submit(&nodes[0], 1).await.unwrap_err();
    assert_eq!(error.code(), Some(Code::Busy), "{error}");
    assert!(error.to_string().contains("the limit of 50") && error.retry_after().is_some(), "{error}");
    // Another node hears of these submissions long before it has accepted as many by itself.
    let mut taken = 0;
    eventually("another node refuses, too", async || match submit(&nodes[1], 1).await {
        Ok(_) => {
            taken += 1;
            None
        }
        Err(error) => (error.code() == Some(Code::Busy)).then_some(()),
    })
    .await;
    assert!(taken < CAP, "the node counts only jobs that it has accepted itself");
    submit(&at("bob", 0).await, 2 * CAP).await.unwrap();
    kill(&cluster.client, of_anna(), 9).await;
    eventually("there is room again", async || submit(&nodes[0], 1).await.ok()).await;
}
