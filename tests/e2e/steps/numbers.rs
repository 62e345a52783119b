//! Tasks that are split by events, and jobs with seeds.

use super::{CAT, site};

const SELECT: &str = "tail -n +$(({skip} + 1)) {input} | head -n {events} | sed 's/^/{first} /' > {output}";

#[tokio::test]
async fn each_event_of_each_file_is_read_once() {
    let site = site(0).await;
    site.write("in/a", "a1\na2\na3\na4\na5\n");
    site.write("in/b^x", "b1\nb2\n");
    site.write("list", &format!("{0}/a^5\r\n{0}/b^x\r\n", site.path("in").display()));
    let _worker = site.worker();
    let list = format!("@{}", site.path("list").display());
    let mut submit = site.command(&["submit", "--queue", "Q", "--events-per-job", "3"]);
    crate::common::run(submit.args(["--input", &list, "--", "true"])).await.refused(&["b^x", "FILE^EVENTS"]);
    let mut submit = site.command(&["submit", "--queue", "Q", "--events-per-job", "3", "--events-per-file", "2"]);
    crate::common::run(submit.args(["--input", &list, "--", "true"])).await.refused(&["same events", "{skip}"]);
    let line =
        "submit --queue Q --output json --events-per-job 3 --events-per-file 2 --output @/out --merged @/all --merge";
    let mut submit = site.command(&line.split(' ').collect::<Vec<_>>());
    let submitted = crate::common::run(submit.args([CAT, "--input", &list, "--", "sh", "-c", SELECT])).await;
    let task = submitted.json()["task_id"].as_u64().unwrap();
    assert_eq!(site.ends(task, "done").await.jobs, 3);
    assert_eq!(site.read("all"), "1 a1\n1 a2\n1 a3\n4 a4\n4 a5\n6 b1\n6 b2\n");
    let files = site.run(&format!("data ls {task} --output json"), &[]).await.json();
    assert_eq!(files.as_array().unwrap().len(), 2, "{files}");

    site.write("in/c", "c1\n");
    site.run(&format!("task extend {task} --input @/in/c^1 --output json"), &[]).await.json();
    site.ends(task, "done").await;
    assert!(site.read("all").ends_with("6 b2\n8 c1\n"));
}

#[tokio::test]
async fn a_simulation_gets_its_events_and_seeds_and_none_runs_without_them() {
    let site = site(0).await;
    let _worker = site.worker();
    let script = "seed=own; echo {seed} $MOSO_SEED ${seed} {first} {events} > {output}";
    let line = "--events 10 --events-per-job 4 --seed 70 --output @/out --merged @/all";
    let task = site.task(line, &["--merge", CAT, "--", "sh", "-c", script]).await;
    site.ends(task, "done").await;
    assert_eq!(site.read("all"), "70 70 own 1 4\n71 71 own 5 4\n72 72 own 9 2\n");
    site.run(&format!("task extend {task} --count 1"), &[]).await.refused(&["splits a fixed number of events"]);

    let seeded = site.task("--count 2 --seed 0", &["--", "sh", "-c", "echo {seed} {{events}} > @/seed{index}"]).await;
    site.ends(seeded, "done").await;
    assert_eq!(site.read("seed1"), "1 {events}\n");
    site.moso(&["submit", "--queue", "Q", "--", "sim", "-s", "{seed}"]).await.refused(&["no value without --seed"]);
}
