//! What each job gets of its worker: GPUs, other counts, memory, a scratch folder and a container.

use super::{command, shell, start, waits_in};
use crate::common::{self, Cluster, Program, program, retry, run, until};
use moso_client::v1::{Needs, TaskSpec};
use moso_proto::pilot::error::OUT_OF_MEMORY;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;

async fn cluster() -> Cluster {
    let cluster = Cluster::single().await;
    cluster.queue("Q").await;
    cluster
}

fn counted(tag: &str, script: &str) -> TaskSpec {
    let needs = Some(Needs { tags: vec![format!("count:{tag}")], ..Needs::default() });
    TaskSpec { needs, retry: retry(1, 0), ..shell("Q", script) }
}

async fn output(cluster: &Cluster, job: u64) -> String {
    String::from_utf8(cluster.job_in(job, "finished").await.output.to_vec()).unwrap()
}

#[tokio::test]
async fn no_two_jobs_share_a_gpu_and_one_that_needs_all_gets_its_turn() {
    let (cluster, folder) = (cluster().await, tempfile::tempdir().unwrap());
    let script = format!(
        "cd {}; all=$(echo $CUDA_VISIBLE_DEVICES | tr , ' '); mkdir $all && sleep 0.0$((MOSO_JOB_ID % 9 + 1)) && rmdir $all && echo $all",
        folder.path().display()
    );
    let narrow = cluster.submit_array(counted("gpu=1", &script), 1_000_000).await.task_id;
    let _worker = Program::start(command(&cluster, "--cores 8").env("CUDA_VISIBLE_DEVICES", "4,5,6,7"));
    let counts = async || cluster.task(narrow).await;
    until("narrow jobs run", async || common::counts(&counts().await).get("finished") > Some(&20)).await;
    let wide = cluster.submit_apart(counted("gpu=4", &script), 1, narrow).await.first_job_id;
    let mut seen: Vec<String> = output(&cluster, wide).await.split_whitespace().map(str::to_owned).collect();
    seen.sort();
    assert_eq!(seen, ["4", "5", "6", "7"]);
    assert_eq!(common::counts(&counts().await).get("failed"), None);
}

#[tokio::test]
async fn a_job_waits_for_a_worker_that_has_enough_of_what_it_counts() {
    let cluster = cluster().await;
    let _small = start(&cluster, "--cores 4 --resource fpga=1");
    let two = cluster.submit_array(counted("fpga=2", "echo $MOSO_COUNT_FPGA"), 1).await.first_job_id;
    let one = cluster.submit_array(counted("fpga=1", "echo $MOSO_COUNT_FPGA"), 1).await.first_job_id;
    assert_eq!(output(&cluster, one).await, "1\n");
    assert_eq!(cluster.job(two).await.attempt, 0);
    let _large = start(&cluster, "--cores 4 --resource fpga=2");
    assert_eq!(output(&cluster, two).await, "2\n");
}

#[tokio::test]
async fn a_job_that_exceeds_its_memory_fails_alone() {
    let (cluster, folder) = (cluster().await, tempfile::tempdir().unwrap());
    let task = |script: &str| {
        let needs = Some(Needs { memory_mib: 50, ..Needs::default() });
        TaskSpec { needs, retry: retry(1, 0), ..shell("Q", script) }
    };
    let _worker = start(&cluster, "--cores 2");
    let modest = cluster.submit_array(task(&waits_in(folder.path())), 1).await.first_job_id;
    until("a job runs", async || folder.path().join("began-1").exists()).await;
    // `tail` keeps all of a line that does not end.
    let greedy = cluster.submit_array(task("(head -c 200M /dev/zero; sleep 600) | tail"), 1).await.first_job_id;
    let error = &cluster.job_in(greedy, "failed").await.errors[0];
    assert!(error.code == OUT_OF_MEMORY && error.text.contains("50 MiB"), "{error:?}");
    fs::write(folder.path().join("go"), "").unwrap();
    assert_eq!(output(&cluster, modest).await, "went\n");
}

#[tokio::test]
async fn each_job_has_an_empty_scratch_folder_or_is_told_why_not() {
    let (cluster, folder) = (cluster().await, tempfile::tempdir().unwrap());
    let _worker = Program::start(command(&cluster, "--slots 1").env("TMPDIR", folder.path()));
    let script = "test -z \"$(ls -A $MOSO_SCRATCH)\" && touch $MOSO_SCRATCH/left && test -e $TMPDIR/left";
    let task = || TaskSpec { retry: retry(1, 0), ..shell("Q", script) };
    assert_eq!(cluster.ended_task(cluster.submit_array(task(), 3).await.task_id).await.state, "done");
    assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 0);

    fs::remove_dir(folder.path()).unwrap();
    let errors = cluster.job_in(cluster.submit_array(task(), 1).await.first_job_id, "failed").await.errors;
    assert!(errors[1].text.contains("could not create a scratch directory"), "{errors:?}");
    run(command(&cluster, "--scratch").arg(folder.path())).await.refused(&[&folder.path().to_string_lossy()]);
}

/// A script stands for Apptainer, which needs rights that a test may lack.
#[tokio::test]
async fn a_job_with_an_image_waits_for_a_worker_with_apptainer() {
    let (cluster, folder) = (cluster().await, tempfile::tempdir().unwrap());
    let (runtime, image) = (folder.path().join("apptainer"), folder.path().join("my image.sif"));
    fs::write(&runtime, "#!/bin/sh\nprintf '[%s]' \"$@\"\n").unwrap();
    fs::set_permissions(&runtime, fs::Permissions::from_mode(0o755)).unwrap();
    fs::write(&image, "").unwrap();
    let mut submit = tokio::process::Command::new(program("moso"));
    submit.args([
        "--json",
        "--connect",
        &cluster.nodes.addrs().join(","),
        "submit",
        "--queue=Q",
        "--gpus=1",
        "--image",
    ]);
    let job = run(submit.arg(&image).args(["--", "train", "a b"])).await.json()["first_job_id"].as_u64().unwrap();

    let _without = Program::start(command(&cluster, "--gpus 1").env("PATH", "/nowhere"));
    let other = moso_client::Command::new(["/bin/true"]).encode();
    let other = cluster.submit_array(TaskSpec { body: other, ..counted("gpu=1", "") }, 1).await.first_job_id;
    cluster.job_in(other, "finished").await;
    assert_eq!(cluster.job(job).await.attempt, 0);

    let _with = Program::start(command(&cluster, "").env("PATH", folder.path()).env("CUDA_VISIBLE_DEVICES", "3"));
    let called = output(&cluster, job).await;
    assert!(called.contains("[--nv]") && called.ends_with(&format!("[{}][train][a b]", image.display())), "{called}");
}

#[tokio::test]
async fn mig_instances_serve_only_jobs_that_need_one_gpu() {
    let (cluster, folder) = (cluster().await, tempfile::tempdir().unwrap());
    let worker = |devices| Program::start(command(&cluster, "--cores 4").env("CUDA_VISIBLE_DEVICES", devices));
    let pair = cluster.submit_array(counted("gpu=2", "echo $CUDA_VISIBLE_DEVICES"), 1).await.first_job_id;
    // Each of these ends only if the other runs at the same time.
    let both = "touch $CUDA_VISIBLE_DEVICES; until [ -e MIG-a -a -e MIG-b ]; do sleep 0.05; done";
    let singles = cluster.submit_array(counted("gpu=1", &format!("cd {}; {both}", folder.path().display())), 2).await;
    let _instances = worker("MIG-a,MIG-b");
    assert_eq!(cluster.ended_task(singles.task_id).await.state, "done");
    assert_eq!(cluster.job(pair).await.attempt, 0);

    let _mixed = worker("MIG-c,GPU-d,GPU-e");
    assert_eq!(output(&cluster, pair).await, "GPU-d,GPU-e\n");
    assert_eq!(cluster.job(pair).await.attempt, 1);
}
