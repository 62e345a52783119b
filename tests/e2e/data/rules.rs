//! A job's output is whole, is published with all that it wrote beside it, and replaces only moso's own.

use super::{Site, names};
use crate::common::until;

const ONCE: &str = "--queue Q --max-attempts 1 --input @/in";

impl Site {
    /// Runs a script for each input, and returns the first job's error. Empty: it has finished.
    async fn script(&self, options: &str, script: &str) -> String {
        self.error_of(self.submit(&format!("{ONCE} {options}"), &["bash", "-c", script]).await).await
    }

    async fn refuses(&self, options: &str, script: &str, words: &[&str]) {
        let line = format!("submit {ONCE} {options} -- bash -c");
        self.moso(&line.split_whitespace().chain([script]).collect::<Vec<_>>()).await.refused(words);
    }
}

#[tokio::test]
async fn an_output_is_whole_and_has_all_that_was_written_beside_it() {
    let site = Site::with(1).await;
    let _worker = site.worker();
    let late = "cat {input} > >(exec > {output}; until [ -e @/go ]; do sleep 0.05; done; cat)";
    let task = site.submit(&format!("{ONCE} --output @/late"), &["bash", "-c", late]).await;
    let job = site.cluster.task(task).await.first_job_id;
    until("the job says what it waits for", async || site.cluster.job(job).await.waits.contains("bash (process")).await;
    site.write("go", "");
    assert_eq!(site.error_of(task).await + &site.read("late/00.txt"), "0\n");

    let several = "o={output}; echo table > ${o%.shp}.dbf; echo real > $o.1; ln -s $o.1 $o; touch ${o%/*}/.lock made";
    let task = site.submit(&format!("{ONCE} --output @/maps/{{stem}}.shp --send @/go"), &["bash", "-c", several]).await;
    assert_eq!(site.error_of(task).await, "");
    let shown = site.moso(&["job", &site.cluster.task(task).await.first_job_id.to_string()]).await.stdout;
    assert!(shown.contains("not kept: \".lock\""), "{shown}");
    assert_eq!(site.moso(&["data", "get", &task.to_string(), "@/copy"]).await.code, Some(0));
    for folder in ["maps", "copy"] {
        assert_eq!(["00.shp", "00.dbf"].map(|name| site.read(&format!("{folder}/{name}"))), ["real\n", "table\n"]);
    }
    let linked = "echo kept > $TMPDIR/result; ln -s $TMPDIR/result {output}";
    let task = site.submit(&format!("{ONCE} --output @/scratch-link"), &["bash", "-c", linked]).await;
    assert_eq!(site.error_of(task).await + &site.read("scratch-link/00.txt"), "kept\n");
    let dies = "cat {input} > >(while [ -e /proc/$$/exe ]; do sleep 0.05; done; exec > {output}; \
                until [ -e @/fail ]; do sleep 0.05; done; exit 42)";
    let task = site.submit(&format!("{ONCE} --output @/dies"), &["bash", "-c", dies]).await;
    let job = site.cluster.task(task).await.first_job_id;
    until("the job waits for the writer", async || !site.cluster.job(job).await.waits.is_empty()).await;
    site.write("fail", "");
    assert!(site.error_of(task).await.contains("failed with exit code 42"));
    assert!(site.script("--output @/zipped", "cp {input} {output}; gzip {output}").await.contains("00.txt.gz"));
    assert!(site.script("--output @/pipe", "mkfifo {output}").await.contains("it is a pipe"));
    let changes = "cp {input} {output}; echo more >> {input}";
    assert!(site.script("--output @/changed", changes).await.contains("00.txt was changed while the job ran"));
    assert_eq!(["zipped", "pipe", "changed"].map(|folder| names(&site.path(folder)).len()), [0; 3]);
}

#[tokio::test]
async fn a_name_that_is_taken_is_refused() {
    let site = Site::with(2).await;
    let _worker = site.worker();
    let first = "echo $MOSO_TASK_ID > {output}";
    assert_eq!(site.script("--output @/out", first).await, "");
    let before = site.read("out/00.txt");
    assert_eq!(site.script("--output @/out", first).await, "", "the same task may run again");
    assert_ne!(site.read("out/00.txt"), before);
    site.refuses("--output @/out", "echo other > {output}", &["a different command", "--overwrite"]).await;
    site.refuses("--output @/out --files-per-job 2", first, &["a different command or inputs"]).await;
    let line = ["submit", "--queue", "Q", "--wait", "--output", "@/out", "--", "touch", "{output}"];
    assert!(site.moso(&line).await.stderr.contains("outputs of earlier tasks, such as"));
    site.write("out/01.txt", "edited");
    site.refuses("--output @/out", first, &["01.txt, which was created or modified outside moso"]).await;
    let task = site.submit(&format!("{ONCE} --output @/out --overwrite"), &["sh", "-c", "echo other > {output}"]).await;
    assert_eq!(site.error_of(task).await + &site.read("out/01.txt"), "other\n");

    site.write("copy/00.txt", "mine");
    let get = ["data", "get", &task.to_string(), "@/copy", "--overwrite"];
    site.moso(&get[..4]).await.refused(&["00.txt, which was created or modified outside moso"]);
    assert_eq!(site.read("copy/00.txt"), "mine");
    assert_eq!((site.moso(&get).await.code, site.read("copy/00.txt")), (Some(0), "other\n".into()));

    let shared = site
        .submit(&format!("{ONCE} --output @/logs"), &["sh", "-c", "o={output}; cp {input} $o; cp $o ${o%/*}/log"])
        .await;
    site.cluster.ended_task(shared).await;
    let stuck = site.moso(&["data", "stuck", &shared.to_string()]).await.stdout;
    assert!(stuck.contains("another job of this task has written"), "{stuck}");
    let [output, log] = &names(&site.path("logs"))[..] else { panic!("the other job has published nothing") };
    assert_eq!(site.read(&format!("logs/{output}")), site.read(&format!("logs/{log}")));
}

#[tokio::test]
async fn placeholders_and_sent_files_work_without_inputs() {
    let site = Site::with(0).await;
    let _worker = site.worker();
    let task = site.submit("--queue Q --count 2", &["sh", "-c", "echo '{{index}}' > @/part{index}"]).await;
    assert_eq!(site.cluster.ended_task(task).await.state, "done");
    assert_eq!([site.read("part0"), site.read("part1")], ["{index}\n"; 2]);
    site.moso(&["submit", "--queue", "Q", "--", "touch", "{output}"]).await.refused(&["no value without --output"]);
    for name in ["signal/cuts", "noise/cuts", "lib/fit"] {
        site.write(&format!("work/{name}"), &format!("{name} "));
    }
    let line = "--queue Q --send signal/cuts --send ./noise/cuts --send lib/fit --output @/out";
    let task =
        site.submit(line, &["sh", "-c", "cat signal/cuts noise/cuts lib/fit fit > {output}; [ ! -e cuts ]"]).await;
    assert_eq!(site.error_of(task).await + &site.read("out/0"), "signal/cuts noise/cuts lib/fit lib/fit ");
}

#[tokio::test]
async fn an_input_that_a_job_has_moved_is_not_deleted_with_it() {
    let site = Site::with(1).await;
    let worker = site.worker();
    let task = site.submit("--queue Q --input @/in --output @/out", &["sh", "-c", "mv {input} {output}; exit 1"]).await;
    let job = site.cluster.job(site.cluster.ended_task(task).await.first_job_id).await;
    let kept = format!("out/.moso-kept-{}.1", job.job_id);
    assert!(job.errors[1].text.contains(&kept), "{job:?}");
    assert_eq!(site.read(&format!("{kept}/00.txt")), "0\n");

    site.write("in/00.txt", "second");
    let task =
        site.submit("--queue Q --input @/in --output @/out", &["sh", "-c", "mv {input} {output}; sleep 600"]).await;
    until("the input is moved", async || !site.path("in/00.txt").exists()).await;
    drop(worker);
    let kept = format!("out/.moso-kept-{}.1/00.txt", site.cluster.task(task).await.first_job_id);
    until("the killed worker's guard has kept it", async || site.path(&kept).exists()).await;
}
