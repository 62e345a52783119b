//! Tasks that keep looking for new input files.

use super::{CAT, COPY, site};
use crate::common::{Program, run, until};
use crate::data::Site;
use crate::security::{secure, token};
use moso_needs::needs;
use std::fs;

#[tokio::test]
async fn files_are_taken_as_they_come_until_the_watch_is_ended() {
    let mut site = site(0).await;
    site.run("submit --queue Q --watch 1s --input @/in --output @/in/{stem}.out -- true", &[])
        .await
        .refused(&["another directory"]);
    let line = "--watch 1s --input @/in --output @/out --merged @/all";
    let task = site.task(line, &[&["--merge", CAT, "--"], &COPY[..]].concat()).await;
    let _worker = site.worker();
    site.write("in/a", "a\n");
    until("the first file is done", async || site.finished(task).await == 1).await;
    site.cluster.kill_and_restart(1).await;
    site.run(&format!("task change {task} --output json -- sh -c"), &["tr b-z B-Z < {input} > {output}"]).await.json();
    site.write("in/b", "b\n");
    until("the second file is done", async || site.finished(task).await == 2).await;
    let view = site.cluster.task(task).await;
    assert!(view.state == "running" && view.verdict.contains("unwatch") && !site.path("all").exists(), "{view:?}");
    site.write("in/c", "c\n");
    site.run(&format!("task unwatch {task} --output json"), &[]).await.json();
    site.ends(task, "done").await;
    assert_eq!(site.read("all"), "a\nB\nC\n");
}

#[needs(time)]
#[tokio::test]
async fn the_end_of_a_watch_waits_for_files_that_still_grow_but_not_for_its_own_time() {
    let site = site(2).await;
    let _worker = site.worker();
    let watch = async |to: &str| site.task(&format!("--watch 1d --input @/in --output @/{to} --"), &COPY).await;
    let (ended, killed) = (watch("out").await, watch("other").await);
    assert_eq!(site.cluster.task(ended).await.jobs, 0, "the files may still be growing");
    site.run(&format!("task unwatch {ended} --output json"), &[]).await.json();
    site.write("in/01.txt", "1\nand the rest\n");
    assert_eq!(site.ends(ended, "done").await.jobs, 2);
    assert_eq!(site.read("out/01.txt"), "1\nand the rest\n");
    site.run(&format!("kill --task {killed} --output json"), &[]).await.json();
    assert_eq!(site.ends(killed, "aborted").await.jobs, 0);
}

#[tokio::test]
async fn a_watch_waits_for_a_folder_that_is_away_and_reads_a_file_again_that_has_changed() {
    let site = site(1).await;
    let _worker = site.worker();
    let task = site.task("--watch 1s --input @/in --output @/out --", &COPY).await;
    until("the file is done", async || site.finished(task).await == 1).await;
    fs::rename(site.path("in"), site.path("away")).unwrap();
    until("the task says so", async || site.cluster.task(task).await.verdict.contains("checking for new files failed"))
        .await;
    site.write("away/00.txt", "9\n");
    fs::rename(site.path("away"), site.path("in")).unwrap();
    until("the file is done again", async || site.read("out/00.txt") == "9\n").await;
    site.run(&format!("task unwatch {task} --output json"), &[]).await.json();
    site.ends(task, "done").await;
    assert_eq!(site.cluster.job(task + 1).await.attempt, 2);
}

#[tokio::test]
async fn a_file_is_read_once_under_any_name_and_equal_names_are_kept_apart() {
    let site = site(0).await;
    let _worker = site.worker();
    site.write("in/a/x", "a\n");
    let line = "--watch 1s --input @/in/*/* --output @/out --merged @/all";
    let task = site.task(line, &[&["--merge", CAT, "--"], &COPY[..]].concat()).await;
    until("the first file is done", async || site.finished(task).await == 1).await;
    // Without the time of a file's creation, moso cannot tell a renamed file from a new one.
    if fs::metadata(site.path("in/a/x")).unwrap().created().is_ok() {
        fs::rename(site.path("in/a/x"), site.path("in/a/renamed")).unwrap();
    }
    site.write("in/b/x", "b\n");
    std::os::unix::fs::symlink("x", site.path("in/b/latest")).unwrap();
    site.run(&format!("task unwatch {task} --output json"), &[]).await.json();
    site.ends(task, "done").await;
    assert_eq!(site.read("all"), "a\nb\n");
}

#[tokio::test]
async fn a_worker_that_may_not_submit_builds_watches_and_merges_for_the_owner() {
    let site = Site::on(secure().await, 1).await;
    let moso = |user: &str, role: &str, line: &str| {
        let mut command = site.command(&line.split(' ').collect::<Vec<_>>());
        command.env("MOSO_CA", &site.cluster.nodes.credentials().unwrap().ca);
        command.env("MOSO_TOKEN", token(&site.cluster, user, &[], &[role]));
        command
    };
    site.write("note", "");
    let line = "submit --queue * --output json --task-key k --send @/note --build true --watch 1s --input @/in --output @/out --merged @/all";
    let submit = async || {
        let submitted = run(moso("anna", "submitter", line).args(["--merge", CAT, "--"]).args(COPY)).await;
        submitted.json()["task_id"].as_u64().unwrap()
    };
    let task = submit().await;
    assert_eq!(submit().await, task);
    let _worker = Program::start(&mut moso("pilot", "worker:Q", "worker --queue Q --no-isolate"));
    site.write("in/01.txt", "1\n");
    until("both files are done", async || site.finished(task).await == 2).await;
    let unwatch = format!("task unwatch {task} --output json");
    run(&mut moso("bert", "submitter", &unwatch)).await.refused(&["belongs to anna"]);
    run(&mut moso("anna", "submitter", &unwatch)).await.json();
    assert_eq!(site.cluster.ended_task(task).await.state, "done");
    assert_eq!(site.read("all"), "0\n1\n");
}

#[tokio::test]
async fn no_output_of_a_follower_replaces_another() {
    let site = site(0).await;
    let _worker = site.worker();
    site.write("in/s.a", "a\n");
    let parent = site.task("--watch 1s --input @/in --output @/out --", &COPY).await;
    let follower = site.task(&format!("--input task:{parent} --output @/next/{{stem}}.h --"), &COPY).await;
    until("the first file is done", async || site.finished(follower).await == 1).await;
    site.write("in/s.b", "b\n");
    site.run(&format!("task unwatch {parent} --output json"), &[]).await.json();
    site.ends(follower, "finished").await;
    assert_eq!(site.read("next/s.h"), "a\n");
}
