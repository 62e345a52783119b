//! Tasks with a build, a merge, a parent or a key, judged by the content of the files that they end with.

mod incomplete;
mod numbers;
mod old;
mod random;
mod remake;
mod watch;

use crate::common::{Cluster, Program, Run, counts, report, result, take, until};
use crate::data::{Site, names};
use crate::web;
use moso_client::StagedCommand;
use moso_client::proto::object::Queue;
use moso_client::v1::{Outcome, TaskView};
use moso_needs::needs;
use serde_json::json;
use std::fs;

pub const CAT: &str = "cat {inputs} > {output}";
pub const COPY: [&str; 3] = ["cp", "{input}", "{output}"];

/// A site with a cluster of its own.
pub async fn site(inputs: usize) -> Site {
    Site::on(Cluster::start().await, inputs).await
}

impl Site {
    /// Runs `moso` with the words of a line, and then these arguments.
    pub async fn run(&self, line: &str, more: &[&str]) -> Run {
        self.moso(&line.split_whitespace().chain(more.iter().copied()).collect::<Vec<_>>()).await
    }

    /// Submits a task to Q, and returns its id.
    pub async fn task(&self, line: &str, more: &[&str]) -> u64 {
        let submitted = self.run(&format!("submit --queue Q --output json {line}"), more).await;
        submitted.json()["task_id"].as_u64().unwrap()
    }

    /// Waits until a task has ended in this state.
    pub async fn ends(&self, id: u64, state: &str) -> TaskView {
        let task = self.cluster.ended_task(id).await;
        if task.state != state {
            panic!("not {state}: {}", self.run(&format!("task {id}"), &[]).await.stdout);
        }
        task
    }

    pub async fn finished(&self, id: u64) -> u32 {
        counts(&self.cluster.task(id).await).get("finished").copied().unwrap_or(0)
    }

    /// The input files in the order of their names, with a word before each line.
    pub fn all(&self, word: &str) -> String {
        names(&self.path("in")).iter().map(|name| word.to_owned() + &self.read(&format!("in/{name}"))).collect()
    }
}

pub fn steps(task: &TaskView) -> Vec<(&str, u32)> {
    task.steps.iter().map(|step| (&*step.step, step.jobs)).collect()
}

#[tokio::test]
async fn a_retry_with_a_new_command_leads_to_a_whole_merge_and_so_does_an_extension() {
    let site = site(4).await;
    site.write("in/it's a; b.txt", "odd\n");
    let _worker = site.worker();
    let line = "--max-attempts 1 --input @/in --output @/out --merged @/out/all";
    let task = site.task(line, &["--merge", CAT, "--", "sh", "-c", "[ {index} != 1 ] && cp {input} {output}"]).await;
    assert_eq!(counts(&site.cluster.ended_task(task).await), [("failed", 1), ("finished", 4)].into());
    assert!(!site.path("out/all").exists(), "a part of the outputs is not merged");
    site.run(&format!("data get {task} @/got"), &[]).await.refused(&["no merged output yet"]);
    site.run(&format!("retry {task} --memory 3M --error 1"), &[]).await.refused(&["whole tasks"]);
    site.run(&format!("retry {task} --build make"), &[]).await.refused(&["no build step"]);
    site.run(&format!("retry {task} -- flock lock -c"), &["cat {input}"]).await.refused(&["a separate argument"]);

    let script = "[ $MOSO_MEMORY_MIB = 3 ] && cp {input} {output}";
    let retried = site.run(&format!("retry {task} --memory 3M --output json -- sh -c"), &[script]).await;
    assert_eq!(retried.json()["jobs"], json!([task + 2]));
    site.ends(task, "done").await;
    assert_eq!(site.read("out/all"), site.all(""));

    site.write("in/late.txt", "late\n");
    assert_eq!(site.run(&format!("task extend {task} --output json"), &[]).await.json()["jobs"], 1);
    let ended = site.ends(task, "done").await;
    assert_eq!((steps(&ended), ended.files.len()), (vec![("work", 6), ("merge", 2)], 1));
    assert_eq!(site.read("out/all"), site.all(""));
    let line = format!("--input task:{task} --output @/next --merged @/last");
    let follower = site.task(&line, &[&["--merge", CAT, "--"], &COPY[..]].concat()).await;
    let second = site.task(&format!("--input task:{follower} --output @/copy --"), &COPY).await;
    site.ends(second, "done").await;
    assert_eq!(site.read("last"), site.all(""), "a follower reads the newest merge, once");

    site.write("in/later.txt", "later\n");
    site.run(&format!("task extend {task} --output json"), &[]).await.json();
    assert_eq!(site.ends(second, "done").await.jobs, 2, "followers that had ended go on");
    assert_eq!((site.read("last"), site.read("copy/last")), (site.all(""), site.all("")));
}

#[tokio::test]
async fn a_failed_build_and_a_failed_merge_are_mended_and_no_worker_keeps_the_old_build() {
    let site = site(2).await;
    site.write("note", "");
    let _worker = site.worker();
    let line = "--max-attempts 1 --input @/in --send @/note --output @/out --merged @/all --build false --merge false";
    let task = site.task(line, &["--", "sh", "-c", "[ {index} = 0 ] || grep second word && cp word {output}"]).await;
    let retry = async |more: &[&str]| {
        site.run(&format!("retry {task} --output json"), more).await.json();
        site.cluster.ended_task(task).await
    };
    assert!(!site.cluster.ended_task(task).await.succeeded);
    assert_eq!(counts(&retry(&["--build", "echo first > word"]).await), [("failed", 1), ("finished", 1)].into());
    assert!(!retry(&["--build", "echo second > word"]).await.succeeded);
    let shown = site.run(&format!("task {task}"), &[]).await.stdout;
    assert!(shown.lines().any(|line| line.starts_with("merge") && line.contains("1 failed")), "{shown}");
    assert_eq!(retry(&["--merge", "cat word {inputs} > {output}"]).await.state, "done");
    assert_eq!(site.read("all"), "second\nfirst\nsecond\n");
}

#[tokio::test]
async fn a_follower_takes_outputs_as_they_come_where_they_are_seen() {
    let site = site(3).await;
    let far = tempfile::tempdir().unwrap();
    let tags = [site.path(""), far.path().to_owned()].map(|path| format!("file:{}", path.display()));
    site.cluster.queue_with("Q", Queue { tags: tags.to_vec(), ..Queue::default() }).await;
    let _worker = site.worker();
    let late = "until [ {index} != 0 -o -e @/go ]; do sleep 0.1; done; cp {input} {output}";
    let first = site.task(&format!("--input @/in --output {}", far.path().display()), &["--", "sh", "-c", late]).await;
    let early = format!("submit --queue Q --after {first} --input {} -- true", far.path().display());
    site.run(&early, &[]).await.refused(&[&format!("task:{first}")]);
    let line = format!("--input task:{first} --output @/out --merged @/all");
    let second = site.task(&line, &[&["--merge", CAT, "--"], &COPY[..]].concat()).await;
    until("two outputs are read", async || site.finished(second).await == 2).await;
    let follower = site.cluster.task(second).await;
    assert_eq!(follower.ended_ms, 0);
    assert_eq!(site.cluster.job(follower.first_job_id).await.needs.unwrap().tags.len(), 2);
    site.run(&format!("task extend {second}"), &[]).await.refused(&["extend that task"]);
    site.write("go", "");
    site.ends(second, "done").await;
    assert_eq!(site.read("all"), "0\n1\n2\n", "in the order of the first task's inputs, though the first came last");
}

#[tokio::test]
async fn a_task_is_changed_shown_and_killed_as_a_whole() {
    let site = site(3).await;
    site.write("note", "");
    let line = "--task-key whole --input @/in --send @/note --output @/out --merged @/all --build true --merge true";
    let task = site.task(line, &[&["--"], &COPY[..]].concat()).await;
    let follower = site.task(&format!("--input task:{task}"), &["--", "true"]).await;
    for line in [format!("explain {follower}"), format!("data stuck {follower}")] {
        let said = site.run(&line, &[]).await;
        assert!(said.stdout.contains(&format!("task {task}")), "{said:?}");
    }
    site.run(&format!("task change {task} --memory 5M --output json"), &[]).await.json();
    site.run(&format!("task change {task} --wall-time 1h --step work --output json"), &[]).await.json();
    let mut needs = Vec::new();
    for step in &site.cluster.task(task).await.steps[..2] {
        let job = site.cluster.job(step.first_job_id).await;
        needs.extend(job.needs.map(|needs| (job.step, needs.memory_mib, needs.wall_time_s)));
    }
    assert_eq!(needs, [("build".into(), 5, 0), ("work".into(), 5, 3_600)]);
    assert!(site.run(&format!("jobs --task {task}"), &[]).await.stdout.contains("build"));

    let pages = web::Site::new(Program::start(&mut site.command(&["web", "--listen", "127.0.0.1:0"]))).await;
    let page = pages.page(&format!("/task/{task}")).await.body;
    assert!(["<h2>Steps</h2>", "<td>build</td>", "<dd>whole</dd>"].iter().all(|part| page.contains(part)), "{page}");
    assert!(pages.page(&format!("/task/{follower}")).await.body.contains(&format!("/task/{task}")));

    site.run(&format!("kill --task {task} --followers --output json"), &[]).await.json();
    for id in [task, follower] {
        assert_eq!(site.ends(id, "aborted").await.stopped_by, "kill");
    }
    let shown = site.run(&format!("task {task}"), &[]).await.stdout;
    assert!(["whole", "stopped by", "STEP", "build"].iter().all(|part| shown.contains(part)), "{shown}");
    let _worker = site.worker();
    site.ends(site.task("", &["--", "true"]).await, "done").await;
    assert_eq!((names(&site.path("out")), site.path("all").exists()), (Vec::new(), false));
}

#[tokio::test]
async fn a_job_has_all_its_outputs_or_none() {
    let site = site(2).await;
    let _worker = site.worker();
    let line =
        "--max-attempts 1 --input @/in --output @/out --extra-output log=@/out/{stem}.log --extra-output b=@/it's";
    let clash = format!("submit --queue Q {line} --extra-output c=@/out -- true");
    site.run(&clash, &[]).await.refused(&["two outputs would both write"]);
    let script = "cp {input} {output}; echo log {index} > {output.log}; [ {index} = 1 ] || echo b > {output.b}";
    let task = site.task(line, &["--merged", "@/all", "--merge", CAT, "--", "sh", "-c", script]).await;
    assert!(!site.cluster.ended_task(task).await.succeeded);
    assert!(site.run(&format!("task {task}"), &[]).await.stdout.contains("did not write {output.b}"));
    until("only the first job's outputs are there", async || names(&site.path("out")) == ["00.log", "00.txt"]).await;
    let script = script.replace("[ {index} = 1 ] || echo b > {output.b}", "echo B > \"$MOSO_OUTPUT_B\"");
    site.run(&format!("retry {task} --output json -- sh -c"), &[&script]).await.json();
    site.ends(task, "done").await;
    assert_eq!(site.run(&format!("data get {task} @/got --output json"), &[]).await.json()["files"], 5);
    let got = ["all", "log/01.log", "b/00.txt", "b/01.txt"].map(|name| site.read(&format!("got/{name}")));
    assert_eq!(got, ["0\n1\n", "log 1\n", "b\n", "B\n"]);
}

#[tokio::test]
async fn a_repeat_with_the_same_key_submits_nothing() {
    let site = site(2).await;
    let _worker = site.worker();
    let line = "submit --queue Q --task-key run7 --wait --input @/in --output @/out --merged @/all --merge";
    let submit = async || site.run(line, &[CAT, "--", "mv", "{input}", "{output}"]).await;
    let (first, second) = (submit().await, submit().await);
    assert_eq!((first.code, second.code, &first.stdout), (Some(0), Some(0), &second.stdout), "{first:?} {second:?}");
    assert!(second.stderr.contains("nothing new was submitted") && !first.stderr.contains("nothing new"), "{second:?}");
    assert_eq!(site.read("all"), "0\n1\n");
    let mine = site.task("--task-key plain -- true", &[]).await;
    assert_eq!(site.task("--task-key plain --priority 5 -- true", &[]).await, mine);
    site.run("submit --queue Q --task-key plain -- false", &[]).await.refused(&[&mine.to_string(), "another command"]);
    // Without the client's look for the key, as in a race.
    let submit = async |body: &'static str| {
        let task = moso_client::v1::TaskSpec { body: body.into(), ..crate::common::task("Q") };
        let work = moso_client::Submission::new(task).array(1);
        site.cluster.client.submit(work.steps(moso_client::v1::Steps { key: "raw".into(), ..Default::default() })).await
    };
    let (one, other) = tokio::join!(submit("one"), submit("other"));
    assert!(one.is_ok() != other.is_ok(), "{one:?} {other:?}");
    assert_eq!(one.and(other).unwrap_err().code(), Some(moso_client::Code::Conflict));
    assert_ne!(site.task("--task-key plain --owner other -- true", &[]).await, mine);
}

#[needs(time)]
#[tokio::test]
async fn a_merge_reads_outputs_that_were_not_reported_and_more_names_than_an_argument_holds() {
    let site = site(0).await;
    // Without tags, because the session below offers none.
    site.cluster.queue("Q").await;
    let long = "n".repeat(200);
    (0..700).for_each(|number| site.write(&format!("in/{long}{number:03}"), &format!("{number}\n")));
    let task =
        site.task("--input @/in --output @/out --merged @/all", &[&["--merge", CAT, "--"], &COPY[..]].concat()).await;
    let mut silent = site.cluster.session("reports no outputs").await;
    let leases = take(&mut silent, "Q", 700).await;
    assert!(leases.iter().all(|lease| lease.body_type == StagedCommand::BODY_TYPE));
    for name in names(&site.path("in")) {
        fs::copy(site.path("in").join(&name), site.path("out").join(&name)).unwrap();
    }
    let (hidden, last) = (site.path("hidden"), site.path(&format!("out/{long}699")));
    fs::rename(&last, &hidden).unwrap();
    report(&mut silent, leases.iter().rev().map(|lease| result(lease, Outcome::Finished)).collect()).await;
    let _worker = site.worker();
    assert!(!site.cluster.ended_task(task).await.succeeded, "an output is missing");
    assert!(site.run(&format!("task {task}"), &[]).await.stdout.contains("cannot read the input"));
    fs::rename(&hidden, &last).unwrap();
    site.run(&format!("retry {task} --output json"), &[]).await.json();
    site.ends(task, "done").await;
    assert_eq!(site.read("all"), site.all(""));
}

#[tokio::test]
async fn a_merge_that_cannot_work_or_would_destroy_a_file_is_refused() {
    let site = site(2).await;
    site.write("mine", "precious");
    for (line, why) in [
        ("--input @/in --merged @/all", "specify an output location"),
        ("--input @/in --output @/out --merged @/mine", "was created or modified outside moso"),
        ("--input @/in --output @/out --merged @/in/00.txt", "overwrite the input"),
        ("--input @/in --output @/out --merged @/out/01.txt", "would both write"),
        ("--count 100000 --output @/out --merged @/all", "$MOSO_INPUTS"),
    ] {
        site.run(&format!("submit --queue Q {line} --merge"), &[CAT, "--", "true"]).await.refused(&[why]);
    }
    let silent = site.task("--input @/in -- true", &[]).await;
    site.run(&format!("submit --queue Q --input task:{silent} -- true"), &[]).await.refused(&["no outputs to read"]);
    let task =
        site.task("--input @/in --output @/out --merged @/all", &[&["--merge", CAT, "--"], &COPY[..]].concat()).await;
    site.write("all", "precious too");
    let _worker = site.worker();
    assert!(!site.cluster.ended_task(task).await.succeeded);
    assert_eq!([site.read("mine"), site.read("all")], ["precious", "precious too"]);
}

#[tokio::test]
async fn an_input_that_was_rewritten_is_read_as_it_is_and_merged_again() {
    let site = site(2).await;
    let line = "--max-attempts 1 --input @/in --output @/out --merged @/all";
    let task = site.task(line, &[&["--merge", CAT, "--"], &COPY[..]].concat()).await;
    site.write("in/01.txt", "9\n");
    let earlier = std::time::SystemTime::now() - std::time::Duration::from_secs(60);
    fs::File::open(site.path("in/01.txt")).unwrap().set_modified(earlier).unwrap();
    let _worker = site.worker();
    site.ends(task, "done").await;
    assert_eq!(site.read("all"), "0\n9\n");
    site.write("in/00.txt", "corrected\n");
    site.run(&format!("retry {task} --output json"), &[]).await.json();
    site.ends(task, "done").await;
    assert_eq!(site.read("all"), "corrected\n9\n");
}

#[tokio::test]
async fn a_follower_reads_no_output_that_was_written_again() {
    let site = site(1).await;
    let _worker = site.worker();
    let parent = site.task("--input @/in --output @/out --", &COPY).await;
    site.ends(parent, "done").await;
    let output = fs::File::open(site.path("out").join(&names(&site.path("in"))[0])).unwrap();
    output.set_modified(output.metadata().unwrap().modified().unwrap() + std::time::Duration::from_secs(5)).unwrap();
    let follower = site.task(&format!("--max-attempts 1 --input task:{parent} --output @/next --"), &COPY).await;
    site.ends(follower, "failed").await;
    assert_eq!(names(&site.path("next")), [""; 0]);
}

#[tokio::test]
async fn a_task_that_is_done_keeps_a_change_for_its_extension() {
    let site = site(1).await;
    let _worker = site.worker();
    let task =
        site.task("--input @/in --output @/out --merged @/all", &[&["--merge", CAT, "--"], &COPY[..]].concat()).await;
    site.ends(task, "done").await;
    let first = site.read("all");
    let change = ["--merge", "cat {inputs} | tr n N > {output}", "--", "sh", "-c", "echo new > {output}"];
    assert_eq!(site.run(&format!("retry {task} --output json"), &change).await.json()["changed"], 1);
    site.ends(task, "done").await;
    assert_eq!(site.read("all"), first.replace('n', "N"), "only the merge runs again");
    site.write("in/late.txt", "late\n");
    site.run(&format!("task extend {task} --output json"), &[]).await.json();
    site.ends(task, "done").await;
    assert_eq!(site.read("all"), first.replace('n', "N") + "New\n");
}
