//! Finishes a sample's PanDA tasks in the same way as `tests/formats/recorder/panda.py`.

use crate::common::{eventually, http};
use crate::panda::files::update;
use serde::Deserialize;
use serde_json::{Map, Value, json};

const ENDED: [&str; 5] = ["done", "finished", "failed", "aborted", "broken"];

/// The fields of a job that a later release has corrected, also for the tasks that a sample's release accepted.
fn corrected(sample: &str) -> Vec<&'static str> {
    // They were empty, and name the queue's storage since 0.3.
    let storage = ["ddmEndPointIn", "ddmEndPointOut", "fileDestinationSE"];
    match sample {
        // Since 0.2, each attempt has its own ID, GUIDs are computed in another way, and memory has a default.
        "v0.1/cluster" => [storage, ["PandaID", "logGUID", "minRamCount"]].concat(),
        "v0.2/cluster" => storage.into(),
        _ => Vec::new(),
    }
}

#[derive(Deserialize)]
pub struct PandaTask {
    pub id: u64,
    /// It needs an upload in `sandboxes/`, which the backup lacks.
    pub old_upload: bool,
    #[serde(skip)]
    pub is_restored: bool,
    /// No other task uses this queue.
    queue: String,
    /// The calls that retry or extend it, with their bodies.
    calls: Vec<(String, Value)>,
    /// The jobs that pilots were running.
    held: Vec<Value>,
    /// The jobs that the release handed out after that.
    jobs: Vec<Value>,
    status: String,
}

impl PandaTask {
    pub fn ignore_corrected_fields(&mut self, sample: &str) {
        let corrected = corrected(sample);
        for job in &mut self.jobs {
            job.as_object_mut().unwrap().retain(|key, _| !corrected.contains(&key.as_str()));
        }
    }

    /// Runs the task to its end, and compares its jobs with the recorded ones.
    pub async fn complete(&self, address: &str) {
        let (id, queue) = (self.id, &self.queue);
        for (call, body) in &self.calls {
            let reply = http::post(address, &format!("/api/v1/{call}"), body).await.json();
            assert_eq!(reply["success"], true, "{call} in {queue}: {reply}");
        }
        for job in &self.held {
            finish(address, job).await;
        }
        // The order in which jobs finish decides what a child's jobs read, so it must be the recorded one.
        let mut acquired: Vec<Value> = Vec::new();
        for recorded in &self.jobs {
            let outputs = &recorded["outFiles"];
            let job = eventually(&format!("the job in {queue} that writes {outputs} comes"), async || {
                while !acquired.iter().any(|job| is_same(job, recorded)) {
                    let job = acquire(address, queue).await?;
                    assert!(self.jobs.iter().any(|recorded| is_same(&job, recorded)), "a new job: {job}");
                    acquired.push(job);
                }
                acquired.extract_if(.., |job| is_same(job, recorded)).next()
            })
            .await;
            let (mut job, mut recorded) = (finish(address, &job).await, recorded.clone());
            if self.is_restored && has_stamp(&job) {
                (job, recorded) = (unnumbered(&job), unnumbered(&recorded));
                recorded.as_object_mut().unwrap().remove("logGUID");
            }
            for (key, value) in recorded.as_object().unwrap() {
                assert_eq!(&job[key], value, "{key} of the job in {queue} that writes {outputs}");
            }
        }
        assert!(acquired.is_empty(), "jobs came twice: {acquired:?}");
        let status = eventually(&format!("the task in {queue} ends"), async || {
            assert_eq!(acquire(address, queue).await, None, "the task in {queue} has more jobs");
            let reply = http::get(address, &format!("/api/v1/task/get_status?task_id={id}")).await.json();
            ENDED.into_iter().find(|status| reply["data"] == *status)
        })
        .await;
        assert_eq!(status, self.status, "the task in {queue}");
    }
}

/// Whether a job's files end with a time instead of the attempt's number (`node/panda/docs/output-names.md`).
fn has_stamp(job: &Value) -> bool {
    let end = job["logFile"].as_str().unwrap().rsplit('.').next().unwrap();
    end.parse::<u64>().is_ok_and(|number| number >= 1_000_000_000)
}

/// Removes stamps and the numbers of attempts from the names of files.
fn unnumbered(value: &Value) -> Value {
    let text = [".root", ".log.tgz"].into_iter().fold(value.to_string(), |text, extension| {
        let numbered = format!("{extension}.");
        let parts = text.split(&numbered).map(|part| part.trim_start_matches(|c: char| c.is_ascii_digit()));
        parts.collect::<Vec<_>>().join(extension)
    });
    serde_json::from_str(&text).unwrap()
}

fn is_same(job: &Value, other: &Value) -> bool {
    unnumbered(&job["outFiles"]) == unnumbered(&other["outFiles"])
}

async fn acquire(address: &str, queue: &str) -> Option<Value> {
    let wanted = json!({"site_name": queue, "prod_source_label": "user"});
    http::post(address, "/api/v1/pilot/acquire_jobs", &wanted).await.json()["data"]["jobs"].get(0).cloned()
}

/// Runs a job. Returns its specification without what differs between runs, and with the uploads that it read.
async fn finish(address: &str, job: &Value) -> Value {
    let words: Vec<&str> = job["jobPars"].as_str().unwrap().split(' ').collect();
    let key = words.iter().find_map(|word| word.strip_prefix("--key="));
    let archives = words.iter().filter(|word| word.ends_with(".tar.gz") || word.ends_with(".lib.tgz"));
    let mut uploads: Vec<&str> = archives.filter_map(|word| word.rsplit('/').next()).collect();
    if let Some(key) = key {
        let (path, key) = (format!("/cache/{}", uploads.pop().unwrap()), format!("Authorization: Bearer {key}"));
        assert_eq!(http::request(address, "PUT", &path, &[&key], b"library").await.code, 201);
    }
    let mut read = Vec::new();
    for name in uploads {
        read.push(http::get(address, &format!("/cache/{name}")).await.body);
    }
    let file = |name: &str| (name.into(), json!({"guid": name, "fsize": 7, "adler32": "0a0b0c0d", "nentries": 10}));
    let files: Map<String, Value> = job["outFiles"].as_str().unwrap().split(',').map(file).collect();
    update(address, job, json!({"job_status": "finished", "job_output_report": json!(files).to_string()})).await;
    let text = job.to_string().replace(address, "ADDRESS");
    let mut job: Value = serde_json::from_str(&key.map_or(text.clone(), |key| text.replace(key, "KEY"))).unwrap();
    job["read"] = json!(read);
    job
}
