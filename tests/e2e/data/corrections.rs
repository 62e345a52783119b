//! Retries that correct a task's table, environment or files.

use super::Site;
use crate::common::{take_one, until};
use serde_json::json;

/// Retries a task and waits for its end. Returns its state, and how often each job of the work has run.
async fn retry(site: &Site, id: u64, options: &str) -> (String, Vec<u32>) {
    site.moso(&Vec::from_iter(format!("retry {id} --json {options}").split(' '))).await.json();
    let (task, mut attempts) = (site.cluster.ended_task(id).await, Vec::new());
    for job in (task.first_job_id..).take(task.jobs as usize) {
        attempts.push(site.cluster.job(job).await.attempt);
    }
    (task.state, attempts)
}

#[tokio::test]
async fn a_corrected_cell_reruns_one_job() {
    let site = Site::with(0).await;
    let _worker = site.worker();
    site.write("work/scan.csv", "sample,width\na,1\nb,\nc,3\n");
    site.write("work/merge.sh", r#"echo $TITLE $(cat $(cat "$MOSO_INPUTS")) > "$MOSO_OUTPUT""#);
    let line = "--queue Q --parameters scan.csv --seed 7 --max-attempts 1 --output @/out/{sample} --env TITLE=old \
                --merged @/all --merge sh<merge.sh";
    let script = r#"test -n "$0" && echo "$0/$1" > "$2""#;
    let id = site.submit(line, &["sh", "-c", script, "{width}", "{seed}", "{output}"]).await;
    assert_eq!(site.cluster.ended_task(id).await.state, "finished");

    site.write("work/scan.csv", "sample,width\na,1\na,2\nc,3\n");
    site.moso(&["retry", &id.to_string(), "--parameters", "scan.csv"]).await.refused(&["would both write"]);

    // The merge has no job yet, and must get the variable too.
    site.write("work/scan.csv", "sample,width\na,1\nb,2\nc,3\n");
    assert_eq!(retry(&site, id, "--parameters scan.csv --env TITLE=new").await, ("done".into(), vec![1, 2, 1]));
    assert_eq!(site.read("all"), "new 1/7 2/8 3/9\n");

    site.write("work/scan.csv", "sample,width\na,1\nb,2\nc,4\n");
    assert_eq!(retry(&site, id, "--parameters scan.csv").await, ("done".into(), vec![1, 2, 2]));
    assert_eq!(site.read("all"), "new 1/7 2/8 4/9\n");
}

#[tokio::test]
async fn a_retry_gives_a_plain_command_its_directory_files_or_environment() {
    let mut site = Site::with(0).await;
    let _worker = site.worker();
    site.env.push(("ONLY_IN_THE_SHELL", "1".into()));
    site.write("src/run.sh", "true");
    for (argv, options) in [
        (["sh", "run.sh"], "--cwd @/src"),
        (["sh", "run.sh"], "--send @/src/run.sh"),
        (["printenv", "ONLY_IN_THE_SHELL"], "--here"),
    ] {
        let id = site.submit("--queue Q --max-attempts 1", &argv).await;
        assert_eq!(site.cluster.ended_task(id).await.state, "failed");
        assert_eq!(site.moso(&["task", &id.to_string(), "--json"]).await.json()["command"]["argv"], json!(argv));
        assert_eq!(retry(&site, id, options).await, ("done".into(), vec![2]), "{options}");
    }
}

#[tokio::test]
async fn a_retry_that_would_lose_or_mix_results_is_refused() {
    let site = Site::with(0).await;
    site.write("work/run.sh", "true");
    let id = site.submit("--queue Q --count 2 --cwd @/work", &["sh", "run.sh"]).await.to_string();

    let mut session = site.cluster.session("w").await;
    take_one(&mut session, "Q").await;
    site.moso(&["retry", &id, "--finished", "--env", "V=2"]).await.refused(&["old settings"]);
    assert!(site.moso(&["retry", &id, "--finished"]).await.stderr.contains("not restarted"));
    site.moso(&["task", "change", &id, "--env", "V=4", "--json"]).await.json();
    assert!(site.moso(&["task", &id]).await.stdout.contains("2, since"));
    let job = site.cluster.job(id.parse::<u64>().unwrap() + 1).await;
    assert_eq!(job.version, 1);
}

#[tokio::test]
async fn failed_reruns_keep_what_the_successful_run_has_printed() {
    let site = Site::with(0).await;
    let _worker = site.worker();
    let line = "--queue Q --count 1 --max-attempts 1 --output out --stdout fit";
    let id = site.submit(line, &["sh", "-c", "echo 42; touch {output}"]).await;
    assert_eq!(site.cluster.ended_task(id).await.state, "done");
    // The first rerun exits with 0, and fails only because its output is missing.
    for options in ["--finished -- echo {output}", "-- false {output}"] {
        assert_eq!(retry(&site, id, options).await.0, "failed");
        assert_eq!(site.read("work/fit.previous"), "42\n");
    }
    assert_eq!(retry(&site, id, "-- touch {output}").await.0, "done");
    assert!(!site.path("work/fit.previous").exists());
}

#[tokio::test]
async fn a_name_is_listed_as_a_directory_if_there_is_one() {
    let site = Site::with(0).await;
    site.write("work/out/0", "");
    assert!(site.moso(&["data", "ls", "out"]).await.stderr.contains("listing the directory"));
}

#[tokio::test]
async fn the_logs_of_last_are_those_of_the_task_while_it_has_no_jobs() {
    let mut site = Site::with(0).await;
    for name in ["HOME", "XDG_RUNTIME_DIR"] {
        site.env.push((name, site.path("work").display().to_string()));
    }
    let first = site.submit("--queue Q --count 1 --output @/a", &["touch", "{output}"]).await;
    site.submit(&format!("--queue Q --input task:{first} --output @/b"), &["cp", "{input}", "{output}"]).await;
    let logs = site.moso(&["logs", "last"]).await;
    assert!(logs.stderr.contains("there is no output"), "{logs:?}");
}

#[tokio::test]
async fn a_retry_with_a_new_command_ends_a_backoff() {
    let site = Site::with(0).await;
    let _worker = site.worker();
    let id = site.submit("--queue Q --retry-wait 20m --output @/out/{index}", &["sh", "-c", "false", "{output}"]).await;
    until("the job waits for its next attempt", async || site.cluster.job(id + 1).await.state == "defined").await;
    assert_eq!(retry(&site, id, "-- touch {output}").await, ("done".to_owned(), vec![2]));
}

#[tokio::test]
async fn a_change_stops_the_running_build_and_builds_again() {
    let site = Site::with(0).await;
    let _worker = site.worker();
    site.write("work/build.sh", &format!("touch {}; sleep 600", site.path("building").display()));
    let id = site.submit("--queue Q --max-attempts 1 --send build.sh --build sh<build.sh", &["cat", "program"]).await;
    until("the build runs", async || site.path("building").exists()).await;
    site.write("work/build.sh", "echo new > program");
    site.moso(&["task", "change", &id.to_string(), "--send", "build.sh", "--json"]).await.json();
    assert_eq!(site.cluster.ended_task(id).await.state, "done");
    let job = site.cluster.job(id + 1).await;
    assert_eq!((&job.output[..], job.version), (&b"new\n"[..], 2));
}
