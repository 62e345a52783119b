//! Tasks against real storages: SeaweedFS for S3, and Rucio with an XRootD redirector that demands credentials.

use super::{Site, names, stop, stores};
use crate::common::{Program, ReservedPort, run, until};
use moso_needs::needs;
use nix::sys::signal::Signal;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::process::Command;

/// Seconds for which each server stays away once jobs have noticed that.
const OUTAGE_S: &str = "MOSO_OUTAGE_S";
const COPY: [&str; 3] = ["cp", "{input}", "{output}"];

/// A server that can be started again with its data and its port.
pub(super) struct Server {
    command: Command,
    pub port: ReservedPort,
    running: Option<Program>,
}

impl Server {
    async fn start(python: &Path, script: &str, args: [&Path; 2], env: &[(&str, String)]) -> Server {
        let (mut command, port) = (Command::new(python), ReservedPort::new());
        command
            .arg(Path::new(env!("CARGO_MANIFEST_DIR")).join(script))
            .args(args)
            .arg(port.address().port().to_string());
        command.envs(env.iter().cloned());
        let mut server = Server { command, port, running: None };
        server.run().await;
        server
    }

    async fn run(&mut self) {
        self.running.insert(Program::start(&mut self.command)).line().await;
    }

    async fn kill(&mut self) {
        let running = self.running.take().unwrap();
        running.signal(Signal::SIGKILL);
        running.end().await;
    }
}

/// The Python with Rucio, and the folder with the programs of XRootD, SeaweedFS and rclone.
async fn installed() -> (PathBuf, PathBuf) {
    (stores().await, crate::common::installed("storages").await)
}

impl Site {
    fn set(&mut self, name: &'static str, value: impl AsRef<Path>) {
        self.env.retain(|(known, _)| *known != name);
        self.env.push((name, value.as_ref().to_str().unwrap().to_owned()));
    }

    /// Starts SeaweedFS. Its key is in a profile, where AWS's tools keep it.
    pub(super) async fn s3(&mut self) -> Server {
        let (python, programs) = installed().await;
        let server = Server::start(&python, "servers/seaweed.py", [&programs, &self.path("s3")], &[]).await;
        self.write("home/.aws/credentials", "[site]\naws_access_key_id = key\naws_secret_access_key = secret\n");
        self.write("home/.aws/config", &format!("[profile site]\nendpoint_url = http://{}\n", server.port.address()));
        self.set("HOME", self.path("home"));
        self.set("MOSO_AWS_PROFILE", "site");
        server
    }

    /// Starts XRootD and Rucio. Rucio takes a user's certificate, and XRootD a token.
    pub(super) async fn grid(&mut self) -> [Server; 2] {
        let ((python, programs), keys) = (installed().await, self.path("xrootd"));
        let door = Server::start(&python, "servers/xrootd.py", [&programs, &keys], &[]).await;
        let env = [
            ("STORES_DOOR", format!("localhost:{}", door.port.address().port())),
            ("STORES_TLS", keys.display().to_string()),
        ];
        let rucio = Server::start(&python, "stores.py", ["rucio".as_ref(), &self.path("rucio")], &env).await;
        self.set("RUCIO_CONFIG", self.path("rucio/etc/rucio.cfg"));
        self.set("X509_CERT_DIR", keys.join("certificates"));
        self.set("MOSO_BEARER_TOKEN_FILE", keys.join("token"));
        self.set("RUCIO_RSE", "DOOR");
        let tags = format!("tags=file:{}", self.folder.path().display());
        assert_eq!(self.moso(&["queue", "set", "Q", &tags]).await.code, Some(0), "the queue is at no site");
        [door, rucio]
    }

    /// Runs a task on a new worker, which has the present settings. Returns why files have no result.
    async fn stuck(&self, options: &str, argv: &[&str]) -> String {
        let worker = self.worker();
        let task = self.submit(&format!("--queue Q --max-attempts 1 {options}"), argv).await;
        self.cluster.ended_task(task).await;
        stop(worker).await;
        self.why(task).await
    }

    async fn why(&self, task: u64) -> String {
        let reasons = self.moso(&["data", "stuck", &task.to_string(), "--output", "json"]).await.json();
        reasons.as_array().unwrap().iter().map(|stuck| stuck["reason"].as_str().unwrap()).collect()
    }

    pub(super) async fn rclone(&self, s3: &Server, line: &[&str]) -> String {
        let remote = format!(
            ":s3,provider=Other,access_key_id=key,secret_access_key=secret,endpoint='http://{}':bucket",
            s3.port.address()
        );
        let mut command = Command::new(installed().await.1.join("rclone"));
        let run =
            run(command.args(line.iter().map(|word| word.replace('@', &remote))).current_dir(self.path(""))).await;
        assert_eq!(run.code, Some(0), "{run:?}");
        run.stdout
    }

    fn contents(&self, folder: &str) -> Vec<(String, Vec<u8>)> {
        let read = |name: String| (name.clone(), fs::read(self.path(folder).join(name)).unwrap());
        names(&self.path(folder)).into_iter().map(read).collect()
    }
}

#[needs(rucio, storages)]
#[tokio::test]
async fn s3_takes_any_key_and_size_and_keeps_what_is_not_mosos() {
    let mut site = Site::with(0).await;
    let s3 = site.s3().await;
    for name in ["a b+c", "50%25#?", "run[1]", "run1", "müon&<x>", "~*"] {
        site.write(&format!("in/{name}"), name);
    }
    site.write("in/empty", "");
    site.write("in/large", &(0..4_500_000).map(|line| format!("{line}\n")).collect::<String>());
    site.rclone(&s3, &["copy", "in", "@/in"]).await;
    assert_eq!(site.stuck("--input s3://bucket/in --output s3://bucket/out", &COPY).await, "");
    site.rclone(&s3, &["copy", "@/out", "back"]).await;
    assert!(site.contents("back") == site.contents("in"), "{:?}", names(&site.path("back")));
    assert_eq!(site.moso(&["data", "ls", "s3://bucket/in/run[1]", "--output", "json"]).await.json()[0]["bytes"], 6);

    assert_eq!(
        site.moso(&["data", "ls", "s3://bucket/**", "--output", "json"]).await.json().as_array().unwrap().len(),
        16
    );
    let indexed = ["sh", "-c", "echo > {output}; [ -e @/again ] || echo > {output}.idx; touch @/again"];
    for listed in ["0\n0.idx\n", "0\n"] {
        assert_eq!(site.stuck("--output s3://bucket/twice", &indexed).await, "");
        assert_eq!(site.rclone(&s3, &["lsf", "@/twice"]).await, listed);
    }

    let other =
        ["submit", "--queue", "Q", "--input", "s3://bucket/out/run1", "--output", "s3://bucket/in", "--", "true"];
    site.moso(&other).await.refused(&["s3://bucket/in/run1, which was created or modified outside moso"]);
    let task = site.submit("--queue Q --max-attempts 1 --input s3://bucket/in/run1 --output @/new", &COPY).await;
    site.write("in/run1", "RUN1");
    site.rclone(&s3, &["copy", "in", "@/in"]).await;
    let worker = site.worker();
    assert!(site.error_of(task).await.contains("s3://bucket/in/run1: the object was replaced"));
    assert_eq!(site.cluster.job(task + 1).await.needs.unwrap().disk_mib, 1, "room for the copy of its input");
    assert_eq!(site.moso(&["retry", &task.to_string()]).await.code, Some(0));
    until("the input is read as it is", async || site.path("new/run1").exists()).await;
    assert_eq!(site.read("new/run1"), "RUN1");

    stop(worker).await;
    let task = site.submit("--queue Q --max-attempts 1 --input s3://bucket/in/run1", &["true"]).await;
    site.write("home/.aws/credentials", "[site]\naws_access_key_id = key\naws_secret_access_key = wrong\n");
    let _worker = site.worker();
    let error = site.error_of(task).await;
    assert!(error.starts_with("refused: ") && error.contains("SignatureDoesNotMatch"), "{error}");
}

#[needs(rucio, storages)]
#[tokio::test]
async fn xrootd_is_reached_by_a_token_or_a_proxy_and_by_either_protocol() {
    let mut site = Site::with(3).await;
    let _servers = site.grid().await;
    site.write("in/large.txt", &"0123456789".repeat(2_000_000));
    let indexed = ["sh", "-c", "cp {input} {output}; echo index > {output}.idx"];
    assert_eq!(site.stuck("--input @/in --output rucio:user.me:set/a.{name}", &indexed).await, "");
    assert_eq!(site.stuck("--input @/in/00.txt --output rucio:user.me:one/{stem}.x", &COPY).await, "");
    let forbidden = ["submit", "--queue", "Q", "--output", "rucio:user.me:odd/e+e-.{index}", "--", "true"];
    site.moso(&forbidden).await.refused(&["does not allow the name \"e+e-.0\""]);

    site.set("MOSO_BEARER_TOKEN_FILE", "/dev/null");
    let refusal = site.stuck("--input rucio:user.me:one", &["true"]).await;
    assert!(
        refusal.starts_with("refused: cannot read rucio:user.me:00.x") && refusal.contains("no token"),
        "{refusal}"
    );
    site.set("RUCIO_AUTH_TYPE", "x509_proxy");
    site.set("RUCIO_PASSWORD", "not used");
    site.set("MOSO_X509_USER_PROXY", site.path("xrootd/proxy.pem"));
    assert_eq!(site.stuck("--input rucio:user.me:set --output @/back", &COPY).await, "");
    assert_eq!(
        [site.read("back/a.large.txt"), site.read("back/a.02.txt.idx")],
        [site.read("in/large.txt"), "index\n".into()]
    );

    site.set("RUCIO_RSE", "ROOTONLY");
    site.set("PATH", format!("{}:{}", std::env::var("PATH").unwrap(), installed().await.1.display()));
    assert_eq!(site.stuck("--input @/in/01.txt --output rucio:user.me:native", &COPY).await, "");
    assert_eq!(
        site.stuck("--input rucio:user.me:native --output @/native", &COPY).await + &site.read("native/native.0"),
        "1\n"
    );

    // Rucio's daemon locks the files that were added under a rule.
    let code = "from rucio.daemons.judge.evaluator import re_evaluator\nfrom rucio.core.rule import list_rules\n\
                re_evaluator(once=True, did_limit=None)\nprint(sorted((r['name'], r['rse_expression'], r['locks_ok_cnt']) for r in list_rules()))";
    let rules = run(Command::new(stores().await).args(["-c", code]).envs(site.env.iter().cloned())).await;
    assert!(rules.stdout.contains("[('native', 'ROOTONLY', 1), ('one', 'DOOR', 1), ('set', 'DOOR', 8)]"), "{rules:?}");
}

/// Beside other tests, Rucio cannot handle 200 files within the deadline of one task.
#[needs(rucio, storages, cores)]
#[tokio::test]
async fn every_storage_gives_the_same_bytes_although_its_servers_stop() {
    let mut site = Site::with(200).await;
    let (mut s3, [mut door, mut rucio]) = (site.s3().await, site.grid().await);
    let outage = Duration::from_secs(std::env::var(OUTAGE_S).map_or(0, |seconds| seconds.parse().unwrap()));
    // Each job notes that it has run, and those beyond a limit wait for the test.
    let script = "cat {inputs} | cksum > {output}; cat {inputs} >> {output}; echo {index} >> $RUNS; \
                  until [ {index} -lt $(cat @/limit) ]; do sleep 0.05; done 2> /dev/null";
    let places = [
        ("@/in", "@/out", vec![]),
        ("s3://bucket/in", "s3://bucket/out", vec![&mut s3]),
        ("rucio:user.me:in", "rucio:user.me:out", vec![&mut door, &mut rucio]),
    ];
    for (number, (input, output, servers)) in places.into_iter().enumerate() {
        if number > 0 {
            let spread = ["sh", "-c", "cp {inputs} \"$(dirname {output})\""];
            assert_eq!(
                site.stuck(&format!("--input @/in --files-per-job 100 --output {input}/{{name}}"), &spread).await,
                ""
            );
        }
        site.write("limit", "5");
        let line = format!(
            "--queue Q --max-attempts 1 --env RUNS=@/runs{number} --input {input} --files-per-job 10 --output {output}/sum.{{index}}"
        );
        let (task, worker) = (site.submit(&line, &["sh", "-c", script]).await, site.worker());
        let runs = || fs::read_to_string(site.path(&format!("runs{number}"))).unwrap_or_default().lines().count();
        for (limit, server) in (5..).step_by(5).zip(servers) {
            until("jobs are about to end", async || runs() > limit).await;
            server.kill().await;
            site.write("limit", &(limit + 5).to_string());
            until("the outage is shown", async || site.why(task).await.contains("waiting for storage")).await;
            tokio::time::sleep(outage).await;
            server.run().await;
        }
        site.write("limit", "99");
        assert_eq!(site.cluster.ended_task(task).await.state, "done", "{}", site.why(task).await);
        assert_eq!(site.moso(&["data", "get", &task.to_string(), &format!("@/copy{number}")]).await.code, Some(0));
        assert_eq!((runs(), site.contents(&format!("copy{number}"))), (20, site.contents("out")), "{input}");
        stop(worker).await;
    }
    let lines: Vec<u8> = site.contents("out").into_iter().flat_map(|(_, bytes)| bytes).collect();
    assert_eq!(lines.iter().filter(|byte| **byte == b'\n').count(), 220);
}

#[needs(rucio, storages)]
#[tokio::test]
async fn after_a_restore_jobs_know_their_own_outputs_in_every_storage() {
    let mut site = Site::with(2).await;
    let _servers = (site.s3().await, site.grid().await);
    let (script, mut tasks) = (["sh", "-c", "cp @/run {output}; cp @/run {output}.idx"], Vec::new());
    for output in ["@/out", "s3://bucket/out", "rucio:user.me:out"] {
        tasks.push(site.submit(&format!("--queue Q --input @/in --output {output}/x{{index}}"), &script).await);
    }
    assert_eq!(site.moso(&["backup", "create", "@/backup"]).await.code, Some(0));
    // Rucio cannot replace a file.
    for (run, kept) in [("1", ["1", "1", "1"]), ("2", ["2", "2", "1"])] {
        if run == "2" {
            site.cluster = crate::cluster::backup::restored(&site.path("backup"), "restored", 1).await;
        }
        site.write("run", run);
        let worker = site.worker();
        for (&task, kept) in tasks.iter().zip(kept) {
            assert_eq!(site.cluster.ended_task(task).await.state, "done", "{}", site.why(task).await);
            assert_eq!(site.moso(&["data", "get", &task.to_string(), &format!("@/{task}")]).await.code, Some(0));
            let expected = ["x0", "x0.idx", "x1", "x1.idx"].map(|name| (name.to_owned(), kept.into()));
            assert_eq!(site.contents(&task.to_string()), expected);
        }
        stop(worker).await;
    }
}
