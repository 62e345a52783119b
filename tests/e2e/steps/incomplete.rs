//! An analysis with a corrupt input file is brought to a merged result.

use super::{CAT, COPY, site};
use crate::common::Program;
use crate::data::Site;
use crate::web;
use serde_json::json;

/// Logs its start, and copies its inputs unless one is corrupt.
const ANALYSE: &str = "echo {index} >> @/runs; ! grep -q corrupt {inputs} && cat {inputs} > {output}";

async fn analyse(site: &Site, files_per_job: u32) -> u64 {
    let line = format!("--max-attempts 1 --input @/in --files-per-job {files_per_job} --output @/out --merged @/all");
    site.task(&line, &["--merge", CAT, "--", "sh", "-c", ANALYSE]).await
}

/// The positions of the jobs that have started, once for each start.
fn runs(site: &Site) -> Vec<u32> {
    let mut runs: Vec<u32> = site.read("runs").lines().map(|line| line.parse().unwrap()).collect();
    runs.sort_unstable();
    runs
}

#[tokio::test]
async fn one_corrupt_file_among_3000_is_found_and_the_others_are_merged_without_repeating_a_job() {
    let site = site(0).await;
    (0..3_000).for_each(|number| site.write(&format!("in/{number:04}.txt"), &format!("{number}\n")));
    site.write("in/1234.txt", "corrupt\n");
    let _worker = site.worker();
    let task = analyse(&site, 20).await;
    let follower = site.task(&format!("--input task:{task} --output @/next --"), &COPY).await;
    let verdict = site.ends(task, "finished").await.verdict;
    assert!(verdict.contains("--files-per-job 1") && verdict.contains("--exclude-failed"), "{verdict}");
    assert!(site.run(&format!("data stuck {task}"), &[]).await.stderr.contains("--files-per-job 1"));

    let split = site.run(&format!("retry {task} --files-per-job 1 --output json"), &[]).await;
    assert_eq!(split.json()["changed"], 20);
    assert!(!site.ends(task, "finished").await.succeeded);
    let failed = site.run(&format!("data ls {task} --state failed --output json"), &[]).await.json();
    let corrupt = json!(site.path("in/1234.txt"));
    assert_eq!((failed.as_array().unwrap().len(), &failed[0]["file"]), (1, &corrupt));
    let groups = site.run(&format!("jobs --task {task} --by-failure --output json"), &[]).await.json();
    assert_eq!((groups.as_array().unwrap().len(), &groups[0]["jobs"]), (1, &json!(2)));

    // The second call stands for the repeat of one that was interrupted.
    for _ in 0..2 {
        site.run(&format!("retry {task} --exclude-failed --output json"), &[]).await.json();
    }
    let waited = site.run(&format!("wait {task} --output json"), &[]).await;
    assert_eq!((&waited.json()["state"], &waited.json()["incomplete"]), (&json!("finished"), &json!(true)));
    assert!(waited.stderr.contains("1234.txt"), "{}", waited.stderr);
    let others = site.all("").replace("corrupt\n", "");
    assert_eq!((site.read("all"), others.lines().count()), (others.clone(), 2_999));
    assert_eq!(runs(&site), Vec::from_iter(0..170));
    let files = site.run(&format!("data ls {task} --output json"), &[]).await.json();
    assert_eq!(files.as_array().unwrap().len(), 3_000);

    assert!(site.ends(follower, "finished").await.succeeded);
    assert_eq!(site.read("next/all"), others);
    let pages = web::Site::new(Program::start(&mut site.command(&["web", "--listen", "127.0.0.1:0"]))).await;
    for id in [task, follower] {
        let shown = site.run(&format!("task {id} --output json"), &[]).await.json();
        assert_eq!((&shown["incomplete"], &shown["missing"]["inputs"][0]["file"]), (&json!(true), &corrupt));
        let page = pages.page(&format!("/task/{id}")).await.body;
        assert!(page.contains("Missing from the result") && page.contains("1234.txt"), "{page}");
    }
}

#[tokio::test]
async fn a_named_file_is_excluded_and_comes_back_once_it_is_repaired() {
    let site = site(6).await;
    site.write("in/01.txt", "corrupt\n");
    let _worker = site.worker();
    let task = analyse(&site, 3).await;
    site.ends(task, "finished").await;
    site.run(&format!("retry {task} --exclude 04.txt"), &[]).await.refused(&["has finished"]);
    site.run(&format!("retry {task} --exclude 99.txt"), &[]).await.refused(&["not an input"]);

    site.run(&format!("retry {task} --exclude @/in/01.txt --output json"), &[]).await.json();
    assert!(site.ends(task, "finished").await.incomplete);
    assert_eq!((site.read("all").as_str(), runs(&site)), ("0\n2\n3\n4\n5\n", vec![0, 1, 2, 4]));

    site.write("in/06.txt", "6\n");
    assert_eq!(site.run(&format!("task extend {task} --output json"), &[]).await.json()["jobs"], 1);
    assert!(site.ends(task, "finished").await.succeeded);
    site.write("in/01.txt", "1\n");
    site.run(&format!("retry {task} --include-excluded --output json"), &[]).await.json();
    assert!(!site.ends(task, "done").await.incomplete);
    assert_eq!((site.read("all"), runs(&site)), (site.all(""), Vec::from_iter(0..6)));
}
