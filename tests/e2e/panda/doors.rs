//! The same task through `prun`, `moso submit` and the client crate: a build, a thousand files, a merge and a follower.

use super::client::Venv;
use super::files::{acquired, update};
use super::tasks::shown;
use super::{QUEUE, knows_the_queue, pilots};
use crate::cluster::backup::restored;
use crate::common::{Program, http, run, until};
use crate::data::{Site, names};
use crate::steps::{CAT, site, steps};
use moso_client::Command;
use moso_data::{FileState, FileTask, Merge, SplitRule, TaskFiles};
use moso_needs::needs;
use nix::sys::signal::Signal;
use serde_json::{Map, json};
use std::fs;

const FILES: usize = 1_000;
/// Makes the program that the jobs run, and a file that it needs.
const BUILD: &str = "cp tag.in tag && chmod +x tag && echo built > word";
const TAG: &str = "#!/bin/sh\nout=$1; shift; sed \"s/^/$(cat word) /\" \"$@\" > \"$out\"\n";
const FOLLOW: &str = "sed 's/^/seen /' {input} > {output}";
/// Each task has this many work jobs, and merges the outputs of half as many at a time.
const JOBS: u32 = 20;
const FILES_PER_JOB: u32 = FILES as u32 / JOBS;

async fn by_command(site: &Site, work: &str) -> [u64; 2] {
    let line = format!(
        "--input @/in --files-per-job {FILES_PER_JOB} --send @/tag.in --output @/a/parts --merged @/a/halves --merge-every {}",
        JOBS / 2
    );
    let first = site.task(&line, &["--build", BUILD, "--merge", CAT, "--", "sh", "-c", work]).await;
    [first, site.task(&format!("--input task:{first} --output @/a/seen"), &["--", "sh", "-c", FOLLOW]).await]
}

async fn by_crate(site: &Site, work: &str) -> [u64; 2] {
    let at = |name: &str| site.path(name).to_str().unwrap().to_owned();
    let submit = async |task: FileTask| task.submit(&site.cluster.client).await.unwrap().id();
    let first = FileTask::command("Q", Command::shell(work))
        .input(at("in"))
        .split(SplitRule::files(FILES_PER_JOB))
        .send(at("tag.in"))
        .build(Command::shell(BUILD))
        .output(at("b/parts"))
        .merge(Merge::new(Command::shell(CAT), at("b/halves")).every(JOBS / 2));
    let first = submit(first).await;
    [first, submit(FileTask::command("Q", Command::shell(FOLLOW)).follow(first).output(at("b/seen"))).await]
}

/// `prun` has no option for the size of a merge, so this task gets PanDA's default: one merge job.
async fn by_prun(site: &Site, venv: &Venv) -> [u64; 2] {
    let address = &site.cluster.nodes.panda_addrs()[1];
    let list: String =
        names(&site.path("in")).iter().map(|name| format!("{}/{name}\n", site.path("in").display())).collect();
    fs::write(venv.work().join("list"), list).unwrap();
    fs::write(venv.work().join("tag.in"), TAG).unwrap();
    let each = FILES_PER_JOB.to_string();
    let more = ["--site", QUEUE, "--bexec", BUILD, "--pfnList", "list", "--nFilesPerJob", &each, "--mergeOutput"];
    let first = venv.prun(address, "user.mock.first", "./tag out.txt $(echo %IN | tr , ' ')", &more).await;
    let parent = first.to_string();
    let more = ["--site", QUEUE, "--noBuild", "--inDS", "user.mock.first_out.txt/", "--parentTaskID", &parent];
    [first, venv.prun(address, "user.mock.seen", "sed 's/^/seen /' %IN > out.txt", &more).await]
}

/// Does what a pilot does, which would itself take a minute for each job: fetches the wrapper and the inputs, runs it,
/// and stores the outputs. The storage is one folder.
async fn pilot(site: &Site, jobs: u32) {
    for address in site.cluster.nodes.panda_addrs().iter().cycle().take(jobs as usize) {
        let (job, folder) = (acquired(address).await, tempfile::tempdir().unwrap());
        let list =
            |key: &str| job[key].as_str().unwrap_or_default().split(',').filter(|name| !["", "NULL"].contains(name));
        fs::write(folder.path().join("wrapper"), http::get(address, "/trf/user/runGen-00-00-02").await.body).unwrap();
        for name in list("inFiles") {
            fs::copy(site.path("storage").join(name), folder.path().join(name)).unwrap();
        }
        let script = format!("python3 wrapper {}", job["jobPars"].as_str().unwrap());
        let ran = run(tokio::process::Command::new("sh").args(["-c", &script]).current_dir(folder.path())).await;
        assert_eq!(ran.code, Some(0), "{script}: {ran:?}");
        let mut report = Map::new();
        for name in list("outFiles").filter(|name| job["logFile"] != *name) {
            let bytes = fs::copy(folder.path().join(name), site.path("storage").join(name)).unwrap();
            report.insert(name.to_owned(), json!({"guid": name, "fsize": bytes, "adler32": "0a0b0c0d"}));
        }
        update(address, &job, json!({"job_status": "finished", "job_output_report": json!(report).to_string()})).await;
    }
}

/// The lines of the files in a folder whose names have this part. Which jobs are merged together depends on when they
/// finish, so the lines are sorted.
fn lines(site: &Site, folder: &str, part: &str) -> Vec<String> {
    let files = names(&site.path(folder)).into_iter().filter(|name| name.contains(part));
    let text: String = files.map(|name| site.read(&format!("{folder}/{name}"))).collect();
    let mut lines: Vec<String> = text.lines().map(str::to_owned).collect();
    lines.sort();
    lines
}

/// Checks that the client crate, the command and PanDA's API give a task the same state.
async fn all_say(site: &Site, id: u64, state: &str) {
    let by_command = site.run(&format!("task {id} --output json"), &[]).await.json()["state"].clone();
    let by_panda = shown(&site.cluster.nodes.panda_addrs()[0], &id.into()).await.0;
    assert_eq!(
        json!([site.cluster.task(id).await.state, by_command, by_panda]),
        json!([state, state, state]),
        "task {id}"
    );
}

#[needs(panda)]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_door_gives_the_same_result_although_nodes_die_and_a_backup_is_restored() {
    let (mut site, venv) = (site(FILES).await, Venv::make().await);
    site.cluster.queue_with(QUEUE, pilots()).await;
    knows_the_queue(&site.cluster).await;
    site.write("tag.in", TAG);
    fs::create_dir(site.path("storage")).unwrap();
    let (half, go) = (JOBS / 2, site.path("go").display().to_string());
    let work = format!("until [ {{index}} -lt {half} -o -e {go} ]; do sleep 0.2; done; ./tag {{output}} {{inputs}}");
    let chains = [by_command(&site, &work).await, by_crate(&site, &work).await, by_prun(&site, &venv).await];
    // More slots than jobs can wait, so that both tasks get halfway.
    let worker = Program::start(&mut site.command(&["worker", "--queue", "Q", "--slots", &(JOBS + 4).to_string()]));
    pilot(&site, 1 + half / 2).await;
    for node in [1, 2] {
        site.cluster.kill_and_restart(node).await;
    }
    knows_the_queue(&site.cluster).await;
    pilot(&site, half / 2).await;
    for [first, follower] in chains {
        until("half of the work is done", async || site.finished(first).await == half).await;
        until("the task runs", async || site.cluster.task(first).await.state == "running").await;
        all_say(&site, first, "running").await;
        all_say(&site, follower, "pending").await;
    }
    assert_eq!(site.run("backup create @/backup", &[]).await.code, Some(0));
    let unknown_to_the_backup = site.task("--task-key late -- true", &[]).await;
    worker.signal(Signal::SIGKILL);
    site.cluster.nodes.stop().await.unwrap();
    site.cluster = restored(&site.path("backup"), "again", 3).await;
    knows_the_queue(&site.cluster).await;
    assert_ne!(site.task("--task-key late -- true", &[]).await, unknown_to_the_backup);
    site.write("go", "");
    let _worker = site.worker();
    pilot(&site, half + 1 + 1).await;
    check(&site, &venv, chains).await;
}

async fn check(site: &Site, venv: &Venv, chains: [[u64; 2]; 3]) {
    let mut expected: Vec<String> = site.all("seen built ").lines().map(str::to_owned).collect();
    expected.sort();
    let results =
        [("a/seen", 2, String::new()), ("b/seen", 2, String::new()), ("storage", 1, format!(".{}.", chains[2][1]))];
    for ([first, follower], (folder, merges, part)) in chains.into_iter().zip(results) {
        assert_eq!(steps(&site.ends(first, "done").await), [("build", 1), ("work", JOBS), ("merge", merges)]);
        assert_eq!(site.ends(follower, "done").await.parent, first);
        assert_eq!(lines(site, folder, &part), expected, "{folder}");
        for task in [first, follower] {
            all_say(site, task, "done").await;
        }
    }
    for [first, follower] in &chains[..2] {
        let found = TaskFiles::open(&site.cluster.client, *first).await.unwrap().files().await.unwrap();
        assert_eq!(found.iter().filter(|file| file.state == FileState::Done).count(), FILES);
        site.run(&format!("data get {follower} @/got{follower} --output json"), &[]).await.json();
        assert_eq!(lines(site, &format!("got{follower}"), ""), expected);
    }
    let listed = venv.run(&site.cluster.nodes.panda_addrs()[2], "pbook", &["show"]).await.stdout;
    for task in chains[2].map(|task| task.to_string()) {
        assert!(listed.lines().any(|line| line.contains(&task) && line.contains("done")), "{listed}");
    }
}
