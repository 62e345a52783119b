//! A result belongs to the submission that produced it, and is neither lost nor counted twice.

use super::{Site, names};
use crate::common::until;
use crate::steps::CAT;

impl Site {
    async fn line(&self, line: &str) -> crate::common::Run {
        self.moso(&Vec::from_iter(line.split(' '))).await
    }
}

#[tokio::test]
async fn only_the_very_same_submission_replaces_a_result() {
    let mut site = Site::with(0).await;
    let _worker = site.worker();
    site.write("work/fit.sh", r#"echo "$MASS" > "$1""#);
    let here = "submit --queue Q --here --output @/here --wait -- sh fit.sh {output}";
    let sent = "submit --queue Q --send . --output sent --wait -- sh fit.sh {output}";
    site.env.push(("MASS", "100".into()));
    for terminal in ["1", "2"] {
        site.env.extend(["KITTY_WINDOW_ID", "SSH_TTY"].map(|name| (name, terminal.into())));
        for line in [here, sent] {
            let run = site.line(line).await;
            assert_eq!(run.code, Some(0), "{run:?}");
        }
    }
    site.env.push(("MASS", "200".into()));
    site.line(here).await.refused(&["other variables", "--overwrite"]);
    site.env.pop();
    site.write("work/fit.sh", r#"echo edited > "$1""#);
    for line in [here, sent] {
        site.line(line).await.refused(&["scripts, uploads"]);
    }
    assert_eq!(site.read("here/0"), "100\n");
}

#[tokio::test]
async fn overwriting_leaves_each_input_in_one_output() {
    let site = Site::with(6).await;
    let _worker = site.worker();
    let submit = async |options: &str| {
        let line = format!("--queue Q --input @/in --files-per-job 2 {options}");
        site.submit(&line, &["sh", "-c", "until [ -e @/go ]; do sleep 0.05; done; cat {inputs} > {output}"]).await
    };
    site.write("go", "");
    for output in ["--output @/out", "--output @/out/{stem}.other"] {
        assert_eq!(site.cluster.ended_task(submit(output).await).await.state, "done");
    }
    site.write("out/04.txt", "edited");
    // Like `mv` and `cp -a`, this keeps the mark.
    std::fs::hard_link(site.path("out/02.txt"), site.path("out/kept.txt")).unwrap();
    std::fs::remove_file(site.path("in/00.txt")).unwrap();
    // No name is taken, because all of them have shifted.
    let again = "submit --queue Q --input @/in --files-per-job 2 --output @/out";
    site.line(&format!("{again} -- true {{output}}")).await.refused(&["counted twice", "--overwrite"]);

    let read = async || site.submit("--queue Q --input @/out/02.txt --not-before 1h", &["true"]).await;
    let reader = read().await;
    site.line(&format!("{again} --overwrite -- true {{output}}")).await.refused(&[&format!("--after {reader}")]);
    site.line(&format!("kill --task {reader}")).await;
    site.cluster.ended_task(reader).await;

    std::fs::remove_file(site.path("go")).unwrap();
    let task = submit("--output @/out --overwrite").await;
    let reader = read().await;
    site.write("go", "");
    until("the closing job has met the reader", async || {
        let steps = site.cluster.task(task).await.steps;
        let close = steps.iter().find(|step| step.step == "close").unwrap();
        close.jobs > 0 && site.cluster.job(close.first_job_id).await.attempt > 1
    })
    .await;
    assert!(site.path("out/02.txt").exists());
    site.line(&format!("kill --task {reader}")).await;
    assert_eq!(site.cluster.ended_task(task).await.state, "done");
    assert_eq!(names(&site.path("out")).join(" "), "00.other 01.txt 02.other 03.txt 04.other 04.txt 05.txt kept.txt");

    site.write("in/06.txt", "6\n");
    for line in [format!("task extend {task}"), format!("wait {task}"), format!("retry {task} --finished")] {
        let run = site.line(&line).await;
        assert_eq!(run.code, Some(0), "{run:?}");
    }
    assert_eq!(site.cluster.ended_task(task).await.state, "done");
}

#[tokio::test]
async fn a_repeat_leaves_no_merged_file_over_and_replaces_none_of_another_command() {
    let site = Site::with(4).await;
    let _worker = site.worker();
    let line = "--input @/in --output @/out --merged @/parts/{index} --merge-every 2";
    let commands = ["--merge", CAT, "--", "cp", "{input}", "{output}"];
    let submit = async |more: &str| site.ends(site.task(&format!("{line} {more}"), &commands).await, "done").await;
    let repeat = async || site.run(&format!("submit --queue Q {line}"), &commands).await;
    let remove = |name: &str| std::fs::remove_file(site.path(name)).unwrap();
    let first = submit("").await.task_id;
    site.write("in/04.txt", "4\n");
    site.run(&format!("task extend {first} --output json"), &[]).await.json();
    site.ends(first, "done").await;
    remove("in/04.txt");
    submit("").await;
    assert_eq!(site.numbers("parts"), [0, 1, 2, 3]);

    ["in/00.txt", "in/01.txt"].into_iter().for_each(remove);
    repeat().await.refused(&["--overwrite"]);
    submit("--overwrite").await;
    assert_eq!(site.numbers("parts"), [2, 3]);

    let last = submit("").await.task_id;
    site.run(&format!("retry {last} --output json"), &["--merge", "echo 7 > {output}; : {inputs}"]).await.json();
    site.ends(last, "done").await;
    repeat().await.refused(&["parts/0", "--overwrite"]);
    assert_eq!(site.numbers("parts"), [7]);
}

#[tokio::test]
async fn a_task_is_replaced_although_it_has_not_written_anything_yet() {
    let site = Site::with(4).await;
    let commands = ["--", "sh", "-c", CAT];
    let first = site.task("--input @/in --output @/out", &commands).await;
    let line = "--input @/in --files-per-job 2 --output @/out --overwrite";
    site.run(&format!("submit --queue Q {line}"), &commands).await.refused(&[&format!("--after {first}")]);
    let second = site.task(&format!("{line} --after {first}"), &commands).await;
    let _worker = site.worker();
    site.ends(second, "done").await;
    assert_eq!(site.numbers("out"), [0, 1, 2, 3]);
}

#[tokio::test]
async fn pieces_replace_other_files_only_if_the_retry_says_so() {
    let site = Site::with(2).await;
    let _worker = site.worker();
    let line = "--max-attempts 1 --input @/in --files-per-job 2 --output @/out --";
    let task = site.task(line, &["sh", "-c", r#"set -- {inputs}; [ -z "$2" ] && cat "$1" > {output}"#]).await;
    site.ends(task, "failed").await;
    site.write("out/01.txt", "foreign");
    site.line(&format!("retry {task} --files-per-job 1")).await.refused(&["--overwrite"]);
    site.line(&format!("retry {task} --files-per-job 1 --overwrite --output json")).await.json();
    site.ends(task, "done").await;
    assert_eq!(site.numbers("out"), [0, 1]);
}

#[tokio::test]
async fn the_files_of_a_job_without_outputs_are_kept() {
    let site = Site::with(0).await;
    let _worker = site.worker();
    // The archive of the first job travels with its result, and that of the second is a stored file.
    site.write("work/fit.sh", "mkdir plots; head -c ${MOSO_ARRAY_INDEX}00001 /dev/urandom > plots/a; touch $TMPDIR/t");
    let task = site.submit("--queue Q --count 2 --send fit.sh", &["sh", "fit.sh"]).await;
    assert_eq!(site.cluster.ended_task(task).await.state, "done");
    assert!(site.line(&format!("wait {task}")).await.stderr.contains("moso data get"));
    let run = site.line(&format!("data get {task} @/copy")).await;
    assert!(run.stdout.contains("2 files"), "{run:?}");
    assert_eq!([0, 1].map(|job| site.path(&format!("copy/{job}/plots/a")).metadata().unwrap().len()), [1, 100_001]);
}
