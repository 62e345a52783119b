//! No task destroys data that it did not write, and no file's name runs.

use super::{Site, names, stores};
use moso_needs::needs;
use std::fs;
use std::os::unix::fs::symlink;

impl Site {
    /// Waits for a task of one job, and returns the job's first error. Empty: it has finished.
    pub(super) async fn error_of(&self, task: u64) -> String {
        let job = self.cluster.job(self.cluster.ended_task(task).await.first_job_id).await;
        assert_eq!(job.errors.is_empty(), job.state == "finished", "{job:?}");
        job.errors.first().map(|error| error.text.clone()).unwrap_or_default()
    }
}

#[tokio::test]
async fn what_appears_after_the_submission_is_not_replaced_either() {
    let site = Site::with(1).await;
    let copy = ["cp", "{input}", "{output}"];
    let over_folder = site.submit("--queue Q --input @/in --output @/one/{stem}", &copy).await;
    let over_input = site.submit("--queue Q --input @/in --output @/two", &copy).await;
    let late = ["sh", "-c", "mkdir @/three/00.txt; echo precious > @/three/00.txt/notes; mkdir {output}"];
    let while_running = site.submit("--queue Q --input @/in --output @/three", &late).await;
    site.write("one/00/notes", "precious");
    fs::remove_dir(site.path("two")).unwrap();
    symlink("in", site.path("two")).unwrap();
    let _worker = site.worker();
    assert!(site.error_of(over_folder).await.contains("would replace a directory"));
    assert!(site.error_of(over_input).await.contains("would overwrite the input"));
    assert!(site.error_of(while_running).await.contains("would replace a directory"));
    let kept = ["one/00/notes", "in/00.txt", "three/00.txt/notes"].map(|name| site.read(name));
    assert_eq!(kept, ["precious", "0\n", "precious\n"]);
}

#[tokio::test]
async fn fetched_outputs_do_not_replace_the_inputs() {
    let site = Site::with(1).await;
    let _worker = site.worker();
    let task = site.submit("--queue Q --input @/in --output @/out", &["sh", "-c", "echo result > {output}"]).await;
    assert_eq!(site.error_of(task).await, "");
    site.moso(&["data", "get", &task.to_string(), "@/in"]).await.refused(&["would overwrite the input"]);
    assert_eq!(site.read("in/00.txt"), "0\n");
}

#[tokio::test]
async fn links_and_folders_arrive_whole() {
    let site = Site::with(1).await;
    let _worker = site.worker();
    let link = site.submit("--queue Q --input @/in --output @/links", &["ln", "-sr", "{input}", "{output}"]).await;
    let script = ["sh", "-c", "mkdir -p {output}/part; cp {input} {output}/part/0"];
    let folder = site.submit("--queue Q --input @/in --output @/folders/{stem}", &script).await;
    assert_eq!(site.error_of(link).await + &site.error_of(folder).await, "");
    assert_eq!(site.moso(&["data", "get", &folder.to_string(), "@/copy"]).await.code, Some(0));
    assert_eq!([site.read("links/00.txt"), site.read("copy/00/part/0")], ["0\n", "0\n"]);
}

#[tokio::test]
async fn a_name_is_read_or_refused_but_never_run() {
    let site = Site::with(0).await;
    let name = "a $(touch RAN) 'b'.txt";
    site.write(&format!("in/{name}"), "data");
    let _worker = site.worker();
    let wrapped = ["env", "-i", "timeout", "600", "sh", "-c", "cat \"{input}\" > '{output}'"];
    assert_eq!(site.error_of(site.submit("--queue Q --input @/in --output @/out", &wrapped).await).await, "");
    assert_eq!(site.read(&format!("out/{name}")), "data");
    let nested = ["submit", "--queue", "Q", "--input", "@/in", "--", "flock", "lock", "-c", "cat {input}"];
    site.moso(&nested).await.refused(&["a separate argument"]);
    assert!(!names(&site.path("work")).contains(&"RAN".to_owned()));
}

#[needs(rucio)]
#[tokio::test]
async fn a_name_in_rucio_belongs_to_the_job_that_wrote_it_first() {
    let (mut site, python) = (Site::with(1).await, stores().await);
    let _rucio = site.rucio(&python).await;
    let line = |set: &str| format!("--queue Q --input @/in --output rucio:user.me:{set}/{{stem}}.hist");
    // Both are accepted, because the name is still free.
    let first = site.submit(&line("first"), &["sh", "-c", "echo attempt $MOSO_ATTEMPT > {output}"]).await;
    let second =
        site.submit(&format!("{} --after {first}", line("second")), &["sh", "-c", "echo other > {output}"]).await;
    let _worker = site.worker();
    assert_eq!(site.error_of(first).await, "");
    assert!(site.error_of(second).await.contains("Rucio already has a different file named user.me:00.hist"));
    let third = format!("submit {} -- true", line("third"));
    site.moso(&third.split(' ').collect::<Vec<_>>()).await.refused(&["a different file named user.me:00.hist"]);
    assert_eq!(site.moso(&["data", "get", &first.to_string(), "@/copy"]).await.code, Some(0));
    assert_eq!(site.read("copy/00.hist"), "attempt 1\n");
}
