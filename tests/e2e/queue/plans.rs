//! Tasks that wait for others, and tasks that let a few jobs run first.

use crate::common::{
    Cluster, Run, counts, failure, in_shard, program, refused, report, result, retry, run, take, takes_nothing, task,
    until,
};
use crate::workers::worker;
use moso_client::v1::act_request::Action;
use moso_client::v1::{ExtendRequest, JobResult, Outcome, Plan, Release, Selector, TaskCause, TaskSpec, WaitCause};
use moso_client::{Code, Submission};
use moso_needs::needs;
use std::collections::BTreeSet;

async fn moso(cluster: &Cluster, line: &[&str]) -> Run {
    let mut command = tokio::process::Command::new(program("moso"));
    run(command.args(["--connect", &cluster.nodes.addrs().join(",")]).args(line).env("USER", "ann")).await
}

fn of(task: u64) -> Selector {
    Selector { tasks: vec![task], ..Selector::default() }
}

async fn submit(cluster: &Cluster, jobs: u32, plan: Plan) -> u64 {
    let task = TaskSpec { retry: retry(1, 0), ..task("Q") };
    cluster.client.submit(cluster.spread(Submission::new(task).array(jobs).plan(plan))).await.unwrap().task_id
}

fn after(task: u64) -> Plan {
    Plan { after: vec![task], ..Plan::default() }
}

async fn again(cluster: &Cluster, task: u64) -> u64 {
    cluster.client.retry(of(task)).await.unwrap().changed
}

/// Runs one job of the queue to this end.
async fn run_one(cluster: &Cluster, outcome: Outcome) {
    let mut session = cluster.session("wn1").await;
    let lease = take(&mut session, "Q", 1).await.remove(0);
    report(&mut session, vec![result(&lease, outcome)]).await;
}

#[tokio::test]
async fn ten_scouts_save_a_thousand_broken_jobs() {
    let cluster = Cluster::single().await;
    cluster.queue("Q").await;
    let _worker = worker(&cluster, "Q", "4");
    let folder = tempfile::tempdir().unwrap();
    let table = folder.path().join("table");
    let script = format!("[ -e {} ] || {{ echo no calibration table; exit 3; }}", table.display());
    let line = ["submit", "--queue", "Q", "--array", "1000", "--scouts", "10", "--retry-on", "3:stop", "--wait"];
    let ended = moso(&cluster, &[&line[..], &["--", "sh", "-c", &script]].concat()).await;
    ended.refused(&[
        "10 of its 10 first jobs failed, so the others were closed",
        "moso jobs --task",
        "no calibration table",
    ]);
    let id: u64 = ended.stdout.lines().next().unwrap().parse().unwrap();
    let counts = |view: &moso_client::v1::TaskView| format!("{:?}", crate::common::counts(view));
    assert_eq!(counts(&cluster.task(id).await), r#"{"closed": 990, "failed": 10}"#);
    let failed = Selector { states: vec!["failed".into()], ..of(id) };
    for job in cluster.list(failed, 100).await {
        assert_eq!(
            (job.attempt, &job.output[..]),
            (1, &b"no calibration table\n"[..]),
            "a rule says that it is in vain"
        );
    }

    std::fs::write(table, "").unwrap();
    let retried = moso(&cluster, &["retry", &id.to_string()]).await;
    assert!(retried.stdout.contains("1000 run again"), "{retried:?}");
    // A job that had failed, and one that was closed. Waiting for all jobs would take too long on a busy machine.
    for job in [id + 1, id + 11] {
        cluster.job_in(job, "finished").await;
    }
}

#[tokio::test]
async fn the_others_ask_for_the_memory_that_scouts_needed() {
    let cluster = Cluster::single().await;
    cluster.queue("Q").await;
    let id = submit(&cluster, 5, Plan { scouts: 2, ..Plan::default() }).await;
    assert_eq!(cluster.task(id).await.state, "scouting");
    let mut session = cluster.session("wn1").await;
    let scouts = take(&mut session, "Q", 2).await;
    takes_nothing(&mut session, "Q").await;
    let why = cluster.client.explain(id + 5).await.unwrap();
    let gate = why.gates.iter().find(|gate| gate.name == "scouts").unwrap();
    assert!(!gate.passed && gate.detail.contains("its first 2 jobs"), "{why:?}");
    assert_eq!((why.cause(), cluster.task(id).await.cause()), (WaitCause::Scouts, TaskCause::Scouts));
    let used = |lease| JobResult { memory_peak_kib: 1_000 * 1_024, ..result(lease, Outcome::Finished) };
    report(&mut session, scouts.iter().map(used).collect()).await;
    let job = cluster.job_in(id + 5, "activated").await;
    // 1,000 MiB and a tenth, in steps of 64.
    assert_eq!(job.needs.unwrap().memory_mib, 1_152);
    assert!(cluster.task(id).await.verdict.contains("2 of its 2 first jobs finished"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_chain_over_three_shards_goes_on_without_a_node() {
    let mut cluster = Cluster::start().await;
    cluster.queue("Q").await;
    let mut chain: Vec<u64> = Vec::new();
    for shard in 1..=3 {
        // These shards are led by different nodes.
        let here = in_shard(Submission::new(TaskSpec { retry: retry(3, 0), ..task("Q") }).array(2), shard);
        let plan = chain.last().map_or_else(Plan::default, |&last| after(last));
        chain.push(cluster.client.submit(here.plan(plan)).await.unwrap().task_id);
    }
    assert_eq!(cluster.task(chain[2]).await.verdict, format!("it waits for task {} (pending)", chain[1]));
    run_one(&cluster, Outcome::Finished).await;
    cluster.nodes.kill(2).unwrap();
    for _ in 0..5 {
        run_one(&cluster, Outcome::Finished).await;
    }
    for id in chain {
        assert_eq!(cluster.ended_task(id).await.state, "done");
    }
}

#[tokio::test]
async fn a_successor_waits_until_the_failed_task_was_retried() {
    let cluster = Cluster::start().await;
    cluster.queue("Q").await;
    let first = submit(&cluster, 1, Plan::default()).await;
    let next = submit(&cluster, 1, after(first)).await;
    let any = submit(&cluster, 1, Plan { after_any: true, ..after(first) }).await;
    let mut session = cluster.session("wn1").await;
    let lease = take(&mut session, "Q", 1).await.remove(0);
    report(&mut session, vec![failure(&lease, 7, "no disk")]).await;
    let told = format!(
        "task {first} ended as failed: `moso retry {first}` reruns the unfinished jobs, or \
         `moso release --now --task {next}` starts this task anyway"
    );
    assert_eq!(cluster.task(next).await.verdict, told);
    assert_eq!(cluster.client.explain(next + 1).await.unwrap().verdict, told);
    run_one(&cluster, Outcome::Finished).await;
    assert_eq!(cluster.ended_task(any).await.state, "done", "for this one any end suffices");
    takes_nothing(&mut session, "Q").await;
    assert_eq!(cluster.task(next).await.state, "pending");

    assert_eq!(again(&cluster, first).await, 1);
    run_one(&cluster, Outcome::Finished).await;
    cluster.job_in(next + 1, "activated").await;
    run_one(&cluster, Outcome::Finished).await;
    assert_eq!(cluster.ended_task(next).await.state, "done");
    // A task that has long ended does not keep others waiting.
    let late = submit(&cluster, 1, after(first)).await;
    cluster.job_in(late + 1, "activated").await;
}

#[tokio::test]
async fn people_start_end_and_move_tasks_that_wait() {
    let cluster = Cluster::start().await;
    cluster.queue("Q").await;
    cluster.queue("other").await;
    let first = submit(&cluster, 1, Plan::default()).await;
    let mut chain = vec![first];
    for _ in 0..3 {
        chain.push(submit(&cluster, 1, after(*chain.last().unwrap())).await);
    }
    let left = cluster.act(of(chain[1]), Action::Release(Release::default())).await;
    assert_eq!((left.changed, left.waiting), (0, 1));
    moso(&cluster, &["release", &chain[1].to_string()]).await.refused(&["--now"]);
    assert_eq!(cluster.act(of(chain[1]), Action::Release(Release { now: true })).await.changed, 1);
    assert_eq!(cluster.job(chain[1] + 1).await.state, "activated");
    let pending = moso(&cluster, &["--output", "json", "tasks", "--state", "pending"]).await.json();
    assert_eq!(pending.as_array().unwrap().len(), 2, "{pending}");

    let moved = |dry: &'static str| {
        let id = chain[2].to_string();
        let cluster = &cluster;
        async move { moso(cluster, &["move", "--task", &id, "--to", "other", dry]).await }
    };
    assert!(moved("--dry-run").await.stdout.contains("1 would change"));
    assert!(moved("--output=json").await.json()["changed"] == 1);
    assert_eq!(cluster.job(chain[2] + 1).await.queue, "other");
    moso(&cluster, &["move", "--task", &first.to_string(), "--to", "nowhere"]).await.refused(&["nowhere"]);

    let (downstream, _) =
        cluster.client.newest_tasks(Selector { upstream: vec![chain[1]], ..Selector::default() }, 9).await.unwrap();
    assert_eq!(downstream.iter().map(|task| task.task_id).collect::<Vec<_>>(), [chain[2]]);
    let killed = moso(&cluster, &["kill", "--followers", "--task", &chain[1].to_string()]).await;
    assert!(killed.stdout.contains("3 jobs match, 3 changed"), "{killed:?}");
    until("the others have ended", async || cluster.task(chain[3]).await.state == "aborted").await;
    moso(&cluster, &["kill", "--followers", "--queue", "Q"]).await.refused(&["--task"]);
}

#[tokio::test]
async fn a_task_limits_its_running_jobs() {
    let cluster = Cluster::single().await;
    cluster.queue("Q").await;
    let submitted = moso(&cluster, &["submit", "--json", "--queue", "Q", "--array", "1-6%2", "--", "true"]).await;
    let id = submitted.json()["task_id"].to_string();
    let limit = async |jobs| moso(&cluster, &["task", "change", &id, "--max-running", jobs, "--json"]).await.json();
    let shown = moso(&cluster, &["task", &id]).await.stdout;
    assert!(shown.lines().any(|line| line.contains("max running") && line.ends_with('2')), "{shown}");
    let site = crate::web::Site::start(&cluster).await;
    assert!(site.page(&format!("/task/{id}")).await.body.contains("at most 2 at once"));

    let mut session = cluster.session("wn1").await;
    let leases = take(&mut session, "Q", 2).await;
    takes_nothing(&mut session, "Q").await;
    // Both results are accepted, so the lower limit has stopped neither job.
    limit("1").await;
    report(&mut session, leases.iter().map(|lease| result(lease, Outcome::Finished)).collect()).await;
    take(&mut session, "Q", 1).await;
    takes_nothing(&mut session, "Q").await;
    limit("0").await;
    take(&mut session, "Q", 3).await;
}

#[tokio::test]
async fn failures_pause_a_task_and_its_goal_ends_it() {
    let cluster = Cluster::single().await;
    cluster.queue("Q").await;
    let line = ["submit", "--queue", "Q", "--array", "20", "--max-attempts", "1", "--pause-on", "50%"];
    let submitted = moso(&cluster, &[&line[..], &["--pause-after", "4", "--goal", "60%", "--", "true"]].concat()).await;
    let id: u64 = submitted.stdout.trim().parse().unwrap();
    let next = submit(&cluster, 1, after(id)).await;
    let mut session = cluster.session("wn1").await;
    let leases = take(&mut session, "Q", 5).await;
    let good = |lease| result(lease, Outcome::Finished);
    let bad = |lease| failure(lease, 7, "no disk");
    report(&mut session, vec![good(&leases[0]), good(&leases[1]), bad(&leases[2]), bad(&leases[3])]).await;
    let paused = cluster.task(id).await;
    let verdict =
        format!("2 of 4 jobs have failed, so the others are held: run `moso release --task {id}` to continue");
    assert_eq!((paused.state.as_str(), &paused.verdict), ("paused", &verdict));
    let why = cluster.client.explain(id + 20).await.unwrap().verdict;
    assert!(why.contains("2 of 4 jobs have failed"), "{why}");
    takes_nothing(&mut session, "Q").await;

    let released = moso(&cluster, &["release", "--task", &id.to_string()]).await;
    assert!(released.stdout.contains("15 jobs match, 15 changed"), "{released:?}");
    // Together with the earlier ones, too many would have failed.
    report(&mut session, vec![bad(&leases[4])]).await;
    let leases = take(&mut session, "Q", 11).await;
    report(&mut session, leases[..10].iter().map(good).collect()).await;
    let ended = cluster.ended_task(id).await;
    assert_eq!(format!("{:?}", counts(&ended)), r#"{"closed": 5, "failed": 3, "finished": 12}"#);
    assert_eq!((ended.state.as_str(), ended.succeeded), ("finished", true));
    assert_eq!(ended.verdict, "12 of its 20 jobs have finished, which was its goal");
    assert_eq!(refused(&mut session, good(&leases[10])).await, Code::AlreadyEnded);
    run_one(&cluster, Outcome::Finished).await;
    assert_eq!(cluster.ended_task(next).await.state, "done", "it waited for the goal only");

    let _worker = worker(&cluster, "Q", "2");
    let line = ["submit", "--queue", "Q", "--array", "2", "--retry-on", "1:stop", "--goal", "50%", "--wait"];
    let half = moso(&cluster, &[&line[..], &["--", "sh", "-c", "exit $MOSO_ARRAY_INDEX"]].concat()).await;
    assert_eq!(half.code, Some(0), "half of the jobs are enough: {half:?}");
}

#[tokio::test]
async fn a_task_gets_more_jobs_also_after_its_end() {
    let cluster = Cluster::start().await;
    cluster.queue("Q").await;
    let id = submit(&cluster, 2, Plan { goal_permille: 500, ..Plan::default() }).await;
    let extend = |jobs| ExtendRequest { task_id: id, jobs, ..ExtendRequest::default() };
    let mut request = ExtendRequest { submission_id: Submission::new(task("Q")).id().to_vec().into(), ..extend(2) };
    let added = cluster.client.extend(request.clone()).await.unwrap();
    assert_eq!((added.task_id, added.first_job_id, added.repeated), (id, id + 3, false));
    let repeated = cluster.client.extend(request.clone()).await.unwrap();
    assert!(repeated.repeated && cluster.task(id).await.jobs == 4, "a lost answer adds nothing: {repeated:?}");
    request.jobs = 3;
    assert_eq!(cluster.client.extend(request).await.unwrap_err().code(), Some(Code::Conflict));

    run_one(&cluster, Outcome::Finished).await;
    assert_eq!(cluster.task(id).await.ended_ms, 0, "half of four are two");
    run_one(&cluster, Outcome::Finished).await;
    assert_eq!(cluster.ended_task(id).await.state, "finished");
    let late = moso(&cluster, &["task", "extend", &id.to_string(), "--count", "4"]).await;
    assert!(late.stdout.contains(&format!("4 more jobs: {} to {}", id + 5, id + 8)), "{late:?}");
    let next = submit(&cluster, 1, after(id)).await;
    assert_eq!(cluster.job(id + 4).await.state, "closed");
    assert_eq!(cluster.job(id + 5).await.state, "activated");
    let mut session = cluster.session("wn1").await;
    let leases = take(&mut session, "Q", 2).await;
    assert_eq!(leases.iter().map(|lease| lease.index).collect::<Vec<_>>(), [4, 5]);
    report(&mut session, leases.iter().map(|lease| result(lease, Outcome::Finished)).collect()).await;
    let ended = cluster.ended_task(id).await;
    assert_eq!(format!("{:?}", counts(&ended)), r#"{"closed": 4, "finished": 4}"#);
    cluster.job_in(next + 1, "activated").await;
    let too_many = cluster.client.extend(extend(9_000_000)).await.unwrap_err();
    assert_eq!(too_many.code(), Some(Code::TooLarge));
}

#[tokio::test]
async fn new_files_of_a_folder_extend_their_task() {
    let cluster = Cluster::single().await;
    cluster.queue("Q").await;
    let _worker = worker(&cluster, "Q", "2");
    let folder = tempfile::tempdir().unwrap();
    let at = |name: &str| folder.path().join(name).display().to_string();
    std::fs::create_dir(at("in")).unwrap();
    let write = |name: &str| std::fs::write(at(&format!("in/{name}")), name).unwrap();
    ["b", "c"].into_iter().for_each(write);
    let (input, output) = (at("in"), format!("file:{}", at("out")));
    let line = [
        "submit", "--queue", "Q", "--input", &input, "--output", &output, "--wait", "--", "cp", "{inputs}", "{output}",
    ];
    let ended = moso(&cluster, &line).await;
    assert_eq!(ended.code, Some(0), "{ended:?}");
    let id = ended.stdout.lines().next().unwrap().to_owned();
    assert!(moso(&cluster, &["task", "extend", &id]).await.stdout.contains("no new files"));
    ["a", "d"].into_iter().for_each(write);
    let extended = moso(&cluster, &["task", "extend", &id]).await;
    assert!(extended.stdout.contains("2 more jobs"), "{extended:?}");
    assert_eq!(cluster.ended_task(id.parse().unwrap()).await.state, "done");
    for name in ["a", "b", "c", "d"] {
        assert_eq!(std::fs::read_to_string(at(&format!("out/{name}"))).unwrap(), name);
    }
    let files = moso(&cluster, &["--output", "json", "data", "ls", &id, "--state", "done"]).await.json();
    assert_eq!(files.as_array().unwrap().len(), 4, "{files}");

    // The task takes the files of a writing task as they come. The writer makes its second file only after the first
    // was read.
    let read = at("out/e");
    let script = format!("cp {input}/a {input}/e; until [ -e {read} ]; do sleep 0.1; done; cp {input}/a {input}/f");
    let writer = moso(&cluster, &["submit", "--queue", "Q", "--", "sh", "-c", &script]).await.stdout;
    let followed = moso(&cluster, &["task", "extend", &id, "--until", writer.trim()]).await;
    assert!(
        followed.stdout.contains("2 more jobs") && followed.stderr.matches("1 new file (").count() == 2,
        "{followed:?}"
    );
    moso(&cluster, &["task", "extend", &id, "--count", "1"]).await.refused(&["read input files"]);
}

/// What a user does with broken code, by the command alone.
#[needs(time)]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_task_is_mended_measured_and_merged_at_two_sites_without_a_node() {
    let mut cluster = Cluster::start().await;
    cluster.queue("CERN-1").await;
    cluster.queue("BNL").await;
    let _workers = [worker(&cluster, "CERN-1", "4"), worker(&cluster, "BNL", "4")];
    let folder = tempfile::tempdir().unwrap();
    let at = folder.path().display();
    let submit = async |cluster: &Cluster, more: &str, script: String| -> u64 {
        let line = format!("submit --queue CERN*,BNL {more} --retry-on 137:memory*2 --retry-on");
        let line: Vec<&str> = line.split(' ').chain(["text:no such file:stop", "--", "sh", "-c", &script]).collect();
        let run = moso(cluster, &line).await;
        run.stdout.trim().parse().unwrap_or_else(|_| panic!("{run:?}"))
    };
    // Jobs wait until both sites have one, so that a slow worker gets some too.
    let both = format!("touch {at}/$MOSO_QUEUE; until [ -e {at}/BNL -a -e {at}/CERN-1 ]; do sleep 0.1; done");
    let first = submit(&cluster, "--array 20 --scouts 10", format!("cat {at}/table || exit; {both}")).await;
    // The fifth job is killed the first time, as if for its memory.
    let work = format!(
        "sleep 1; [ $MOSO_ARRAY_INDEX = 4 ] && mkdir {at}/killed && kill -9 $$; echo $MOSO_MEMORY_MIB > {at}/$MOSO_JOB_ID.out"
    );
    let second = submit(&cluster, &format!("--array 8 --scouts 4 --after {first}"), work).await;
    let third = submit(&cluster, &format!("--after {second}"), format!("cat {at}/*.out > {at}/merged")).await;

    let broken = cluster.ended_task(first).await;
    // Not earlier: a lease that is lost with its node would count as a scout's attempt.
    cluster.nodes.kill(1).unwrap();
    assert_eq!((broken.state.as_str(), counts(&broken)), ("failed", [("closed", 10), ("failed", 10)].into()));
    let failed = cluster.list(of(first), 20).await.into_iter().filter(|job| job.state == "failed");
    for job in failed {
        let error = job.errors[0].text.as_str();
        assert!(job.attempt == 1 && error.contains("table: No such file or directory"), "{job:?}");
    }
    std::fs::write(folder.path().join("table"), "").unwrap();
    let retried = moso(&cluster, &["retry", &first.to_string()]).await;
    assert!(retried.stdout.contains("20 run again"), "{retried:?}");
    for task in [first, second, third] {
        assert_eq!(cluster.ended_task(task).await.state, "done");
    }
    let sites: BTreeSet<String> = cluster.list(of(first), 20).await.into_iter().map(|job| job.queue).collect();
    assert_eq!(sites, ["BNL", "CERN-1"].map(str::to_owned).into());
    let merged = std::fs::read_to_string(folder.path().join("merged")).unwrap();
    assert_eq!(merged.lines().count(), 8);
    let memory = async |index| cluster.job(second + 1 + index).await.needs.unwrap().memory_mib;
    let (killed, other) = (memory(4).await, memory(5).await);
    assert!(other > 0 && killed == 2 * other, "the scouts needed {other} MiB, the killed job got {killed}");
}
