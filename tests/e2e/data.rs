//! Files of tasks: what `moso submit` sends along and lists, and what workers read and write.

mod corrections;
mod cut_off;
mod many;
mod random;
mod results;
mod rules;
mod safety;
mod servers;

use crate::common::{Cluster, Program, ReservedPort, Run, eventually, http, program, run, until};
use crate::web;
use moso_client::proto::object::Queue;
use moso_needs::needs;
use nix::sys::signal::Signal;
use serde_json::json;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::process::Command;

const INPUTS: usize = 30;
/// Input files of the test that loses everything once.
const FILES: &str = "MOSO_DATA_FILES";

/// A cluster whose queue Q sees a folder, with input files in it.
pub struct Site {
    pub cluster: Cluster,
    folder: tempfile::TempDir,
    /// Environment of `moso`.
    env: Vec<(&'static str, String)>,
    rucio_port: ReservedPort,
}

impl Site {
    async fn start() -> Site {
        Site::with(INPUTS).await
    }

    async fn with(inputs: usize) -> Site {
        Site::on(Cluster::single().await, inputs).await
    }

    pub async fn on(cluster: Cluster, inputs: usize) -> Site {
        let folder = tempfile::tempdir().unwrap();
        let tags = vec![format!("file:{}", folder.path().display()), "rse:CERN".to_owned()];
        let queue = Queue { lease_ttl_ms: 15_000, heartbeat_ms: 1_000, tags, ..Queue::default() };
        cluster.queue_with("Q", queue).await;
        fs::create_dir(folder.path().join("in")).unwrap();
        for number in 0..inputs {
            fs::write(folder.path().join(format!("in/{number:02}.txt")), format!("{number}\n")).unwrap();
        }
        Site { cluster, folder, env: Vec::new(), rucio_port: ReservedPort::new() }
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    pub fn write(&self, name: &str, text: &str) {
        fs::create_dir_all(self.path(name).parent().unwrap()).unwrap();
        fs::write(self.path(name), text).unwrap();
    }

    pub fn read(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).unwrap()
    }

    /// `moso` in a folder of its own. `@` in an argument stands for the site's folder.
    pub fn command(&self, line: &[&str]) -> Command {
        let mut command = Command::new(program("moso"));
        let here = self.folder.path().to_str().unwrap();
        let line = line.iter().map(|word| word.replace('@', here));
        fs::create_dir_all(self.path("work")).unwrap();
        command.args(["--connect", &self.cluster.nodes.addrs().join(",")]).args(line);
        command.current_dir(self.path("work")).envs(self.env.iter().cloned());
        command
    }

    pub async fn moso(&self, line: &[&str]) -> Run {
        run(&mut self.command(line)).await
    }

    pub fn worker(&self) -> Program {
        Program::start(&mut self.command(&["worker", "--queue", "Q", "--slots", "2"]))
    }

    /// Starts Rucio, with the data and the port of an earlier start, and lets `moso` use it.
    async fn rucio(&mut self, python: &Path) -> Program {
        let folder = self.path("rucio").to_str().unwrap().to_owned();
        let (started, _) = server(python, &["rucio", &folder, &self.rucio_port.address().port().to_string()]).await;
        self.env = vec![("RUCIO_CONFIG", format!("{folder}/etc/rucio.cfg")), ("RUCIO_RSE", "CERN".into())];
        started
    }

    /// Submits a task, and returns its id.
    pub async fn submit(&self, line: &str, argv: &[&str]) -> u64 {
        let at_once = (!line.contains("--retry-wait")).then_some("--retry-wait=0s");
        let line: Vec<&str> = line.split_whitespace().chain(at_once).chain(["--output", "json", "--"]).collect();
        self.moso(&[&["submit"], &line[..], argv].concat()).await.json()["task_id"].as_u64().unwrap()
    }

    /// The numbers in all files of a folder, in order.
    fn numbers(&self, folder: &str) -> Vec<usize> {
        let read = |name: &String| fs::read_to_string(self.path(folder).join(name)).unwrap();
        let text: String = names(&self.path(folder)).iter().map(read).collect();
        let mut numbers: Vec<usize> = text.lines().map(|line| line.parse().unwrap()).collect();
        numbers.sort();
        numbers
    }
}

/// Ends a worker in good order. One that is killed may still be given a job, which is then lost.
async fn stop(worker: Program) {
    worker.signal(Signal::SIGTERM);
    worker.end().await;
}

/// Everything in a folder, also hidden files.
pub fn names(folder: &Path) -> Vec<String> {
    let entries = fs::read_dir(folder).unwrap();
    let mut names: Vec<String> = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
    names.sort();
    names
}

#[tokio::test]
async fn each_file_is_processed_once_whoever_is_lost() {
    let mut site = Site::on(Cluster::start().await, INPUTS).await;
    fs::write(site.path("sum.sh"), "out=$1; shift; sleep 0.3; cat \"$@\" > \"$out\"; wc -l < $MOSO_INPUTS").unwrap();
    let first = site.worker();
    let line = "submit --queue * --input file:@/in --files-per-job 2 --output file:@/out/{stem}.sum --send @/sum.sh \
                --output json -- sh sum.sh {output} {inputs}";
    let task = site.moso(&line.split_whitespace().collect::<Vec<_>>()).await.json()["task_id"].as_u64().unwrap();
    until("some outputs are there", async || names(&site.path("out")).len() > 3).await;
    first.signal(Signal::SIGKILL);
    site.cluster.kill_and_restart(2).await;
    let second = site.worker();
    let ended = site.cluster.ended_task(task).await;
    assert_eq!(ended.state, "done", "{ended:?}");

    let outputs: Vec<String> = (0..INPUTS).step_by(2).map(|number| format!("{number:02}.sum")).collect();
    until("nothing but the outputs is left", async || names(&site.path("out")) == outputs).await;
    for (number, output) in (0..).step_by(2).zip(&outputs) {
        let text = fs::read_to_string(site.path("out").join(output)).unwrap();
        assert_eq!(text, format!("{number}\n{}\n", number + 1), "{output}");
    }
    let id = task.to_string();
    let files = site.moso(&["data", "ls", &id, "--state", "done", "--output", "json"]).await.json();
    assert_eq!(files.as_array().unwrap().len(), INPUTS);
    assert_eq!(site.moso(&["data", "get", &id, "@/copy", "--output", "json"]).await.json()["files"], 15);
    let task = site.submit(&format!("--queue Q --input @/in --time-per-job 9h --like {id}"), &["true"]).await;
    assert_eq!(site.cluster.task(task).await.jobs, 1, "jobs of a tenth of a second read all files in nine hours");
    assert_eq!(names(&site.path("copy")), outputs);
    // As another task with the same outputs does. The size stays.
    fs::write(site.path("out/00.sum"), "7\n8\n").unwrap();
    site.moso(&["data", "get", &id, "@/later"]).await.refused(&["00.sum was replaced or changed"]);
    assert!(!site.path("later/00.sum").exists());
    second.signal(Signal::SIGTERM);
    assert_eq!(second.end().await.code, Some(0));
    assert_eq!(names(&site.path("work")), Vec::<String>::new(), "the workers have deleted their own folders");
}

#[tokio::test]
async fn a_task_takes_new_files_as_they_come() {
    let site = Site::with(2).await;
    let task = site.submit("--queue Q --input @/in --output file:@/out", &["cp", "{input}", "{output}"]).await;
    let (id, _worker) = (task.to_string(), site.worker());
    let _watch = Program::start(&mut site.command(&["task", "extend", &id, "--every", "1s"]));
    site.cluster.ended_task(task).await;
    for name in names(&site.path("in")) {
        fs::remove_file(site.path("in").join(name)).unwrap();
    }
    assert_eq!(site.moso(&["task", "extend", &id]).await.stdout, "no new files\n", "an empty folder is no error");
    fs::write(site.path("in/new.txt"), "new").unwrap();
    until("the new file is processed", async || site.path("out/new.txt").exists()).await;
}

#[tokio::test]
async fn what_is_missing_is_named() {
    let site = Site::start().await;
    let line =
        ["submit", "--queue", "Q", "--max-attempts", "1", "--input", "@/in/0[0-3].txt", "--output", "file:@/out"];
    let cat = ["--output", "json", "--", "cp", "{input}", "{output}"];
    let task = site.moso(&[&line[..], &cat].concat()).await.json()["task_id"].as_u64().unwrap();
    fs::remove_file(site.path("in/01.txt")).unwrap();
    fs::remove_file(site.path("in/02.txt")).unwrap();
    let id = task.to_string();
    let stuck = site.moso(&["data", "stuck", &id]).await;
    assert!(stuck.stdout.contains("worker"), "{stuck:?}");
    let _worker = site.worker();
    let states = async || {
        let files = site.moso(&["data", "ls", &id, "--output", "json"]).await.json();
        files.as_array().unwrap().iter().map(|file| file["state"].as_str().unwrap().to_owned()).collect::<Vec<_>>()
    };
    let wanted = ["done", "missing", "missing", "done"];
    eventually("the files' states", async || (states().await == wanted).then_some(())).await;
    let stuck = site.moso(&["data", "stuck", &id]).await;
    assert!(stuck.stdout.contains("01.txt") && stuck.stdout.contains("02.txt"), "{stuck:?}");
    assert_eq!(names(&site.path("out")), ["00.txt", "03.txt"]);

    let seen = site.moso(&["data", "where", "file:@/in"]).await;
    assert!(seen.stdout.contains('Q') && seen.stdout.contains("yes"), "{seen:?}");
    for (args, words) in [
        (&["--input", "@/none"][..], &["none"][..]),
        (&["--input", "s3://bucket/x"], &["s3:"]),
        (&["--input", "@/in", "--output", "file:@/in"], &["overwrite the input"]),
        (&["--input", "/etc/hostname"], &["no queue has access to /etc"]),
        (&["--output", "file:@/out/x{stem}", "--count", "2"], &["{index}"]),
    ] {
        site.moso(&[&["submit", "--queue", "Q"], args, &["--", "true"]].concat()).await.refused(words);
    }
}

/// The Python that has Rucio and an S3 server.
pub async fn stores() -> PathBuf {
    crate::common::installed("rucio").await
}

/// A server that says on which port it listens.
pub async fn server(python: &Path, args: &[&str]) -> (Program, u16) {
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("stores.py");
    let mut server = Program::start(Command::new(python).arg(script).args(args));
    let port = server.line().await.trim().parse().unwrap();
    (server, port)
}

#[needs(rucio)]
#[tokio::test]
async fn data_go_from_folders_to_rucio_to_a_bucket_and_back() {
    let mut site = Site::start().await;
    let python = &stores().await;
    let _rucio = site.rucio(python).await;
    let (_s3, port) = server(python, &["s3"]).await;
    let address = format!("127.0.0.1:{port}");
    assert_eq!(http::request(&address, "PUT", "/bucket", &[], b"").await.code, 200);
    site.env.extend([
        ("MOSO_AWS_ENDPOINT_URL", format!("http://{address}")),
        ("MOSO_AWS_ACCESS_KEY_ID", "key".into()),
        ("MOSO_AWS_SECRET_ACCESS_KEY", "secret".into()),
        ("AWS_REGION", "us-east-1".into()),
    ]);
    let _worker = site.worker();
    // The second task's jobs fail if they see the worker's credentials.
    let sum = "cat {inputs} > {output}; ! env | grep AWS_ACCESS";
    for (input, output, per_job, argv) in [
        ("file:@/in", "rucio:user.me:run7", "1", &["cp", "{input}", "{output}"][..]),
        ("rucio:user.me:run7", "s3://bucket/sums/{index}", "20", &["sh", "-c", sum]),
        ("s3://bucket/sums", "file:@/back", "1", &["cp", "{input}", "{output}"]),
    ] {
        let line = ["submit", "--queue", "*", "--input", input, "--output", output, "--output", "json"];
        let reply = site.moso(&[&line[..], &["--files-per-job", per_job, "--"], argv].concat()).await.json();
        let task = site.cluster.ended_task(reply["task_id"].as_u64().unwrap()).await;
        let stuck = site.moso(&["data", "stuck", &task.task_id.to_string()]).await;
        assert_eq!(task.state, "done", "{input}: {stuck:?}");
    }
    assert_eq!(site.numbers("back"), (0..INPUTS).collect::<Vec<_>>());

    let sites = site.moso(&["data", "where", "rucio:user.me:run7", "--output", "json"]).await.json();
    assert_eq!(sites, json!([{ "site": "CERN", "files": INPUTS, "of": INPUTS }]));
    let again = ["submit", "--queue", "Q", "--output", "rucio:user.me:run7", "--", "true"];
    site.moso(&again).await.refused(&["already contains files"]);
    let written = site.moso(&["tasks", "--output", "json"]).await.json();
    let steps = written.as_array().unwrap().iter().flat_map(|task| task["steps"].as_array().unwrap());
    let closed: Vec<_> = steps.filter(|step| step["step"] == "close").map(|step| &step["counts"]).collect();
    assert_eq!(json!(closed), json!([[{"state": "finished", "jobs": 1}]]));
    let copied = async || site.moso(&["history", "--copy", "s3://bucket/history", "--output", "json"]).await;

    let line = ["history", "--folder", "s3://bucket/history", "--by", "queue", "--output", "json"];
    // A copy can succeed before the first job has reached the history.
    let first = async || {
        copied().await.code.filter(|code| *code == 0)?;
        site.moso(&line).await.json().get(0).cloned()
    };
    assert_eq!(eventually("the history is in a bucket", first).await["queue"], "Q");

    let line = ["web", "--listen", "127.0.0.1:0", "--history", "s3://bucket/history"];
    let pages = web::Site::new(Program::start(&mut site.command(&line))).await;
    assert_eq!(pages.page("/history?by=queue&json").await.json()["groups"][0]["queue"], "Q");
}

#[needs(rucio)]
#[tokio::test]
async fn outputs_are_complete_in_rucio_whatever_is_lost() {
    let files: usize = std::env::var(FILES).map_or(INPUTS, |files| files.parse().unwrap());
    let (mut site, python) = (Site::on(Cluster::start().await, files).await, stores().await);
    let rucio = site.rucio(&python).await;
    let (first, second) = (site.worker(), site.worker());
    let per_job = (files / 500).max(2);
    let line = format!("--queue * --input file:@/in --files-per-job {per_job} --output rucio:user.me:sums");
    let task = site.submit(&line, &["sh", "-c", "sleep 0.2; cat {inputs} > {output}"]).await;
    let finished = async |site: &Site| {
        let counts = site.cluster.task(task).await.counts;
        counts.iter().filter(|count| count.state == "finished").map(|count| count.jobs as usize).sum::<usize>()
    };
    until("some jobs have finished", async || finished(&site).await > 2).await;
    first.signal(Signal::SIGKILL);
    rucio.signal(Signal::SIGKILL);
    rucio.end().await;
    site.cluster.kill_and_restart(2).await;
    let _rucio = site.rucio(&python).await;
    let _third = site.worker();
    let (mut done, jobs) = (0, files.div_ceil(per_job));
    while done < jobs {
        until("further jobs have finished", async || finished(&site).await > done).await;
        done = finished(&site).await;
    }
    assert_eq!(site.cluster.ended_task(task).await.state, "done");
    let mut get = site.command(&["data", "get", &task.to_string(), "@/copy", "--output", "json"]);
    let copied = Program::start(&mut get).end_within(Duration::from_secs(300)).await.json();
    assert_eq!(copied["files"], jobs);
    assert_eq!(site.numbers("copy"), (0..files).collect::<Vec<_>>(), "each file is processed once");
    let sites = site.moso(&["data", "where", "rucio:user.me:sums", "--output", "json"]).await.json();
    assert_eq!(sites, json!([{ "site": "CERN", "files": jobs, "of": jobs }]));
    drop(second);
}

#[needs(rucio)]
#[tokio::test]
async fn jobs_wait_until_rucio_has_copied_their_files() {
    let (mut site, python) = (Site::start().await, stores().await);
    let _rucio = site.rucio(&python).await;
    let tags = vec!["rse:BNL".to_owned(), format!("file:{}", site.folder.path().display())];
    let there = Queue { lease_ttl_ms: 15_000, heartbeat_ms: 5_000, tags, ..Queue::default() };
    site.cluster.queue_with("THERE", there).await;
    let _worker = site.worker();
    let made = site
        .submit(
            "--queue Q --input file:@/in --files-per-job 10 --output rucio:user.me:run7",
            &["sh", "-c", "cat {inputs} > {output}"],
        )
        .await;
    assert_eq!(site.cluster.ended_task(made).await.state, "done");
    let task = site
        .submit("--queue THERE --input rucio:user.me:run7 --output file:@/out", &["cp", "{input}", "{output}"])
        .await;
    let _there = Program::start(&mut site.command(&["worker", "--queue", "THERE"]));
    let id = task.to_string();
    until("the reason is told", async || {
        let stuck = site.moso(&["data", "stuck", &id]).await.stdout;
        stuck.contains("run7: 0 of 3 files are at BNL, 3 in transit")
    })
    .await;
    // Rucio's own daemons would copy the files.
    let code = "from rucio.client import Client\nc = Client()\nfiles = [dict(scope=f['scope'], name=f['name'], state='A') \
                for f in c.list_files('user.me', 'run7')]\nc.update_replicas_states('BNL', files)";
    let copied = run(Command::new(&python).args(["-c", code]).envs(site.env.iter().cloned())).await;
    assert_eq!(copied.code, Some(0), "{copied:?}");
    assert_eq!(site.cluster.ended_task(task).await.state, "done");
    assert_eq!(site.numbers("out"), (0..INPUTS).collect::<Vec<_>>());
}

#[tokio::test]
async fn retry_in_the_web_ui_accepts_a_repaired_input() {
    let site = Site::with(1).await;
    let (ui, _worker) = (web::Site::start(&site.cluster).await, site.worker());
    let id = site.submit("--queue Q --input file:@/in --max-attempts 1", &["grep", "repaired", "{input}"]).await;
    assert_eq!(site.cluster.ended_task(id).await.state, "failed");
    site.write("in/00.txt", "repaired\n");

    let form = format!("q=task:{id}&action=retry");
    let preview = ui.propose(&ui.key, &form).await;
    assert_eq!(preview["reply"]["changed"], 1);
    assert!(preview["notes"][0].as_str().unwrap().contains("have changed"), "{preview}");
    assert_eq!(site.cluster.task(id).await.state, "failed", "nothing happens before it is confirmed");
    assert_eq!(ui.confirm(&ui.key, &preview).await.json()["reply"]["changed"], 1);
    assert_eq!(site.cluster.ended_task(id).await.state, "done");
}
