//! Finished jobs that run again.

use super::{CAT, COPY, site};
use serde_json::json;
use std::fs;

#[tokio::test]
async fn a_lost_output_is_remade_and_merged_and_its_readers_are_stale() {
    let site = site(2).await;
    site.write("word", "old\n");
    let _worker = site.worker();
    let word = site.path("word").display().to_string();
    let line = "--input @/in --output @/out/{index} --merged @/all";
    let task = site.task(line, &["--merge", CAT, "--", "cp", &word, "{output}"]).await;
    let follower = site.task(&format!("--input task:{task} --output @/copy --"), &COPY).await;
    site.ends(follower, "done").await;
    let (job, merge) = (task + 2, site.ends(task, "done").await.steps[1].first_job_id);

    fs::remove_file(site.path("out/1")).unwrap();
    site.write("word", "newer\n");
    site.run("retry --finished --queue Q", &[]).await.refused(&["by their IDs"]);
    let retried = site.run(&format!("retry --finished --job {job} --output json"), &[]).await;
    assert_eq!(retried.json()["jobs"], json!([job, merge]));
    site.ends(task, "done").await;
    assert_eq!(site.read("all"), "old\nnewer\n");

    let stale = site.ends(follower, "finished").await;
    assert!(stale.steps[0].stale == 1 && stale.verdict.contains("is stale"), "{stale:?}");
    assert_eq!(site.run(&format!("retry {follower} --output json"), &[]).await.json()["jobs"], json!([follower + 1]));
    site.ends(follower, "done").await;
    assert_eq!(site.read("copy/all"), "old\nnewer\n");
}
