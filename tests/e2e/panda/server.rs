//! Probes of both of PanDA's APIs, sent again: each reply is compared with the one of the real PanDA server.

use super::transcript;
use super::{QUEUE, panda_cluster, pilots};
use crate::common::http::{self, Reply};
use crate::common::{Cluster, DEADLINE, eventually};
use crate::security::raw;
use moso_client::proto::grant::Grants;
use moso_local::LocalOptions;
use moso_needs::needs;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

/// Fields of an archived job's row that must equal the recorded ones.
const ROW: [&str; 28] = [
    "PandaID",
    "prodSourceLabel",
    "currentPriority",
    "maxAttempt",
    "jobStatus",
    "computingSite",
    "minRamCount",
    "maxDiskCount",
    "coreCount",
    "modificationHost",
    "transExitCode",
    "pilotErrorCode",
    "pilotErrorDiag",
    "exeErrorCode",
    "exeErrorDiag",
    "supErrorCode",
    "supErrorDiag",
    "ddmErrorCode",
    "ddmErrorDiag",
    "brokerageErrorCode",
    "brokerageErrorDiag",
    "jobDispatcherErrorCode",
    "jobDispatcherErrorDiag",
    "taskBufferErrorCode",
    "taskBufferErrorDiag",
    "commandToPilot",
    "metadata",
    "Files",
];

/// A recorded request with its answer.
#[derive(Clone)]
struct Probe {
    title: String,
    verb: String,
    path: String,
    head: String,
    body: String,
    reply: String,
    code: u16,
    /// The state of each job afterwards.
    states: Vec<(u64, String)>,
}

fn probes() -> Vec<Probe> {
    let text = transcript::text("server.md");
    let read = |part: &str| {
        let (title, rest) = part.split_once('\n')?;
        let inside = rest.split("```").nth(1)?;
        let sent: Vec<&str> = inside.lines().filter_map(|line| line.strip_prefix("> ")).collect();
        let got: Vec<&str> = inside.lines().filter_map(|line| line.strip_prefix("< ")).collect();
        let mut request = sent.first()?.splitn(3, ' ');
        let (verb, path) = (request.next()?.to_owned(), request.next()?.to_owned());
        let head = request.next().unwrap_or_default().to_owned();
        let code = got.first()?.split(' ').nth(1)?.parse().ok()?;
        let body = sent.get(1).copied().unwrap_or_default().to_owned();
        let after = rest.split("DB rows after").nth(1).and_then(|after| after.split("```").nth(1)).unwrap_or_default();
        let (title, reply, states) = (title.to_owned(), (*got.last()?).to_owned(), states(after));
        Some(Probe { title, verb, path, head, body, reply, code, states })
    };
    text.split("\n### ").skip(1).filter_map(read).collect()
}

/// Jobs and their states, from the recorded rows of the server's database.
fn states(lines: &str) -> Vec<(u64, String)> {
    let row = |line: &str| {
        let mut cells = line.split(" | ").skip(1);
        Some((cells.next()?.parse().ok()?, cells.next()?.to_owned()))
    };
    lines.lines().filter_map(row).collect()
}

/// The state of each job after the server's daemon had run.
fn settled() -> BTreeMap<u64, String> {
    let text = transcript::text("server.md");
    let (_, after) = text.split_once("## C. After the adder daemon").unwrap();
    states(after.split("```").nth(1).unwrap()).into_iter().collect()
}

struct Replay<'a> {
    cluster: &'a Cluster,
    jobs: BTreeMap<u64, u64>,
    /// Jobs whose pilots have sent their final update.
    ended: BTreeSet<u64>,
    settled: BTreeMap<u64, String>,
    sent: usize,
    compared: usize,
}

impl Replay<'_> {
    /// Puts the job ids of this cluster into a body. The recorded server counts attempts from 0.
    fn here(&self, body: &mut Value) {
        for key in ["job_id", "jobId"] {
            if let Some(id) = body.get(key).and_then(Value::as_u64).and_then(|id| self.jobs.get(&id)) {
                body[key] = (*id).into();
            }
        }
        for key in ["attempt_nr", "attemptNr"] {
            if body.get(key) == Some(&json!(0)) {
                body[key] = 1.into();
            }
        }
        if let Some(ids) = body.get("ids").and_then(Value::as_str) {
            let here = |id: &str| self.jobs.get(&id.parse().unwrap()).map_or(id.to_owned(), u64::to_string);
            body["ids"] = ids.split(',').map(here).collect::<Vec<_>>().join(",").into();
        }
        match body {
            Value::Object(map) => {
                if let Some(Value::Array(ids)) = map.get_mut("job_ids") {
                    for id in ids.iter_mut() {
                        *id = id.as_u64().and_then(|id| self.jobs.get(&id)).map_or(id.take(), |id| (*id).into());
                    }
                }
                map.get_mut("job_list").into_iter().for_each(|list| self.here(list));
            }
            Value::Array(list) => list.iter_mut().for_each(|one| self.here(one)),
            _ => {}
        }
    }

    async fn send(&mut self, probe: &Probe, body: &Value) -> Reply {
        let addresses = self.cluster.nodes.panda_addrs();
        let address = &addresses[self.sent % addresses.len()];
        self.sent += 1;
        let form = probe.head.contains("x-www-form-urlencoded");
        let path = self.jobs.iter().fold(probe.path.clone(), |path, (recorded, here)| {
            path.replace(&format!("job_ids={recorded}"), &format!("job_ids={here}"))
        });
        match probe.verb.as_str() {
            "GET" if probe.head.is_empty() => http::request(address, "GET", &path, &[], b"").await,
            "GET" => http::get(address, &path).await,
            _ if form && probe.head.contains("Accept: application/json") => {
                http::post_form(address, &probe.path, body).await
            }
            _ if probe.head.contains("gzip") => http::post_gzip(address, &probe.path, body).await,
            // Without an Accept header, forms and JSON are answered alike.
            _ => http::post(address, &probe.path, body).await,
        }
    }

    /// Submits as many jobs as were recorded. The transcript does not have their contents.
    async fn submit(&mut self, probe: &Probe) {
        let recorded: Value = serde_json::from_str(&probe.reply).unwrap();
        let job = json!({"computingSite": QUEUE, "prodSourceLabel": "managed", "maxAttempt": 3, "jobDefinitionID": 1,
            "currentPriority": 1000, "maxWalltime": 3600, "minRamCount": 2000, "maxDiskCount": 1000, "prodUserName": "me"});
        let jobs = vec![job; recorded["data"].as_array().unwrap().len()];
        let body = json!({ "jobs": serde_json::to_string(&jobs).unwrap() });
        let reply = http::post(&self.cluster.nodes.panda_addrs()[0], &probe.path, &body).await.json();
        assert_eq!(reply["data"].as_array().unwrap().len(), jobs.len(), "{}: {reply}", probe.title);
        self.compared += 1;
    }

    /// Leases jobs, which take the places of the recorded ones.
    async fn acquire(&mut self, probe: &Probe) {
        let wanted = ids(&probe.reply);
        let mut body: Value = serde_json::from_str(&probe.body).unwrap();
        for key in ["site_name", "siteName"] {
            if body.get(key).is_some_and(|site| site != "NO_SUCH") {
                body[key] = QUEUE.into();
            }
        }
        let mut found = Vec::new();
        let started = Instant::now();
        while started.elapsed() < DEADLINE {
            let reply = self.send(probe, &body).await;
            let new = ids(&reply.body);
            if wanted.is_empty() {
                assert!(new.is_empty(), "{}: {reply:?}", probe.title);
                self.compare(probe, &reply);
                return;
            }
            if let (false, false) = (new.is_empty(), reply.body.starts_with('{')) {
                let keys =
                    |text: &str| form_urlencoded::parse(text.as_bytes()).map(|p| p.0.into_owned()).collect::<Vec<_>>();
                assert_eq!(keys(&reply.body), keys(&probe.reply), "{}", probe.title);
            }
            found.extend(new);
            if found.len() >= wanted.len() {
                break;
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        assert_eq!(found.len(), wanted.len(), "{}", probe.title);
        self.jobs.extend(wanted.into_iter().zip(found));
        self.compared += 1;
    }

    fn compare(&mut self, probe: &Probe, reply: &Reply) {
        assert_eq!(reply.code, probe.code, "{}: {reply:?}", probe.title);
        let recorded: Result<Value, _> = serde_json::from_str(&probe.reply);
        match recorded {
            Ok(recorded) => {
                let mut found = reply.json();
                // This cluster adds fields for some pilots.
                found.as_object_mut().unwrap().retain(|key, _| recorded.get(key).is_some());
                assert_eq!(found, recorded, "{}", probe.title);
            }
            Err(_) => assert_eq!(reply.body, probe.reply, "{}", probe.title),
        }
        self.compared += 1;
    }

    /// The replies that differ from the recorded server's on purpose, as documented in `node/panda/docs/differences.md`.
    fn own(&self, title: &str) -> Option<String> {
        let job = |recorded: u64| self.jobs[&recorded];
        let done = |data: Value| json!({"success": true, "message": "", "data": data}).to_string();
        let taken = done(json!({"StatusCode": 0, "command": "NULL"}));
        Some(match title {
            // Always JSON.
            title if title.starts_with("is_alive without Accept") => done(Value::Null),
            // Unknown arguments are ignored, since newer programs may send them.
            "update_job unknown argument" => taken,
            // Without TLS, callers are not identified. See the other test.
            "no client certificate" | "no production role: update_job" => taken,
            title if title.starts_with("no ") => {
                json!({"success": false, "message": "No jobs in PanDA", "data": null}).to_string()
            }
            // A job ends with its pilot's final update, not when a daemon has run. Attempts count from 1.
            "pilot/get_job_status" => done(json!([
                {"job_id": job(303), "status": "finished", "attempt_number": 1},
                {"job_id": job(304), "status": "sent", "attempt_number": 1},
                {"job_id": 987_654_321, "status": "not found", "attempt_number": 0},
            ])),
            "job/get_status" => {
                done(json!([{"command": null, "status": "finished"}, {"command": null, "status": "sent"}]))
            }
            // The reply covers all jobs, as JSON if that was asked for.
            "getStatus" => json!({"StatusCode": 0, "status": "finished,notfound", "attemptNr": "1,0"}).to_string(),
            "getStatus plain" => "StatusCode=0&status=finished%2Cnotfound&attemptNr=1%2C0".to_owned(),
            // A job is known as long as it is in the archive.
            "legacy updateJob finished after archived" => {
                json!({"StatusCode": 0, "command": "alreadydone"}).to_string()
            }
            _ => return None,
        })
    }

    /// Compares the row of a job that has ended.
    fn describe(&mut self, probe: &Probe, reply: &Reply) {
        let (found, recorded) = (reply.json(), serde_json::from_str::<Value>(&probe.reply).unwrap());
        let (row, mut wanted) = (&found["data"][0], recorded["data"][0].clone());
        wanted["PandaID"] = self.jobs[&303].into();
        wanted["computingSite"] = QUEUE.into();
        for (key, value) in wanted.as_object().unwrap() {
            let mine = row.get(key).unwrap_or_else(|| panic!("{}: {key} is missing", probe.title));
            if ROW.contains(&key.as_str()) {
                assert_eq!(mine, value, "{}: {key}", probe.title);
            }
        }
        for key in ["creationTime", "modificationTime", "stateChangeTime", "startTime", "endTime"] {
            assert!(row[key]["__datetime__"].is_string(), "{}: {key} {}", probe.title, row[key]);
        }
        // Attempts count from 1. The specification of a job without a task is deleted when the job ends.
        assert_eq!((&row["attemptNr"], &row["transformation"]), (&json!(1), &Value::Null), "{}", probe.title);
        self.compared += 1;
    }

    /// Compares the jobs' states. The recorded server holds ended jobs until its daemon has run.
    async fn look(&mut self, probe: &Probe) {
        let last = ["\"finished\"", "\"failed\""].iter().any(|word| probe.body.contains(word));
        for (id, state) in &probe.states {
            let Some(here) = self.jobs.get(id) else { continue };
            if last && state == "holding" {
                self.ended.insert(*id);
            }
            let expected = match state.as_str() {
                "holding" if self.ended.contains(id) => &self.settled[id],
                "holding" => "running",
                state => state,
            };
            let job = self.cluster.job_in(*here, expected).await;
            assert_eq!(job.attempt, 1, "{}: {job:?}", probe.title);
        }
    }
}

/// The job ids in a reply of either API.
fn ids(reply: &str) -> Vec<u64> {
    if let Ok(value) = serde_json::from_str::<Value>(reply) {
        let jobs = value["data"]["jobs"].as_array().cloned().unwrap_or_else(|| vec![value.clone()]);
        return jobs.iter().filter_map(|job| job["PandaID"].as_u64()).collect();
    }
    let pairs = form_urlencoded::parse(reply.as_bytes());
    pairs.filter(|(key, _)| key == "PandaID").filter_map(|(_, value)| value.parse().ok()).collect()
}

#[needs(transcripts)]
#[tokio::test]
async fn replies_equal_those_of_the_real_server() {
    let probes = probes();
    let cluster = panda_cluster().await;
    let (jobs, ended) = (BTreeMap::new(), BTreeSet::new());
    let mut replay = Replay { cluster: &cluster, jobs, ended, settled: settled(), sent: 0, compared: 0 };
    for probe in &probes {
        let name = probe.path.split('?').next().unwrap().rsplit('/').next().unwrap();
        let mut body: Value = serde_json::from_str(&probe.body).unwrap_or_else(|_| json!({}));
        replay.here(&mut body);
        match (name, replay.own(&probe.title)) {
            ("submit", _) => replay.submit(probe).await,
            (_, Some(own)) => {
                if body.get("site_name").is_some() {
                    body["site_name"] = QUEUE.into();
                }
                let reply = replay.send(probe, &body).await;
                let same = Probe { reply: own, ..probe.clone() };
                replay.compare(&same, &reply);
            }
            ("acquire_jobs" | "getJob", _) => replay.acquire(probe).await,
            (name, _) => {
                let reply = replay.send(probe, &body).await;
                match name {
                    "get_description" => replay.describe(probe, &reply),
                    _ => replay.compare(probe, &reply),
                }
            }
        }
        replay.look(probe).await;
    }
    println!("server.md: {} answers compared", replay.compared);
    assert_eq!(replay.compared, probes.len(), "a probe was left out");
    assert_eq!(probes.len(), 60);
}

/// With TLS, callers without an identity or the role are refused in the real server's words.
#[needs(transcripts)]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn callers_without_rights_get_the_real_servers_words() {
    let probes = probes();
    let cluster = Cluster::start_with(LocalOptions { secure: true, ..LocalOptions::default() }).await;
    cluster.queue_with(QUEUE, pilots()).await;
    let credentials = cluster.nodes.credentials().unwrap();
    let ca = credentials.ca.clone();
    let grants = Grants { user: "anna".into(), groups: Vec::new(), roles: vec!["submitter".parse().unwrap()] };
    let anna = credentials.authority().unwrap().token(grants, Duration::from_secs(3600)).unwrap();
    let mut compared = 0;
    for probe in probes.iter().filter(|probe| probe.title.starts_with("no ")) {
        let known = probe.title.starts_with("no production role").then_some(anna.as_str());
        let mut body: Value = serde_json::from_str(&probe.body).unwrap();
        if body.get("site_name").is_some() {
            body["site_name"] = QUEUE.into();
        }
        let mut wanted: Value = serde_json::from_str(&probe.reply).unwrap();
        if known.is_none() {
            // The real server accepts only certificates. This one also names tokens.
            let more = "authentication is required: send a token or a user's certificate";
            wanted["message"] = format!("{}: {more}", wanted["message"].as_str().unwrap()).into();
        }
        for address in cluster.nodes.panda_addrs() {
            let found = eventually("the node serves PanDA's programs and knows the queue", async || {
                let reply = raw::post(&ca, &address, &probe.path, &body.to_string(), known).await;
                let found: Value = serde_json::from_str(&reply.body).ok()?;
                (found["message"] != "No jobs in PanDA").then_some(found)
            });
            assert_eq!(found.await, wanted, "{}", probe.title);
        }
        compared += 1;
    }
    assert_eq!(compared, 4);
    let address = &cluster.nodes.panda_addrs()[0];
    let text = raw::post(&ca, address, "/api/v1/pilot/update_job", "{}", Some("a.b.c")).await.body;
    assert!(text.starts_with("ERROR : Token authentication failed. "), "{text}");
}
