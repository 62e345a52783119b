//! Many jobs from lists, tables and ranges; files for what they print; scripts that are sent again; and
//! the page that shows a task's files.

use super::{Site, names};
use crate::common::until;
use crate::web;
use nix::sys::signal::Signal;

#[tokio::test]
async fn each_job_gets_its_row_and_a_retry_runs_only_those_that_failed() {
    let site = Site::with(3).await;
    let _worker = site.worker();
    site.write("work/scan.csv", "\u{feff}Sample;Top mass;\r\ntt bar;-172.50;\r\n;;\r\nit's;;\r\nbad;1e3;\r\n");
    site.write(
        "work/fit.sh",
        r#"[ "$1" != bad ] || { echo no fit >&2; exit 3; }; echo "$#|$1|$2|$MOSO_PARAM_Sample" > "$3""#,
    );
    site.write("work/other.txt", "kept");
    let line = "--queue Q --parameters scan.csv --send fit.sh --send other.txt --max-attempts 1 --output @/out/{sample}.txt \
                --stderr logs/ --merged @/all --merge ./merge.sh --send merge.sh";
    site.write("work/merge.sh", "exit 1");
    let script = "sh fit.sh {sample} {top_mass} {output}";
    let id = site.submit(line, &["sh", "-c", script]).await;
    site.cluster.ended_task(id).await;
    assert_eq!(
        (site.read("out/tt bar.txt"), site.read("out/it's.txt")),
        ("3|tt bar|-172.50|tt bar\n".into(), "3|it's||it's\n".into())
    );
    assert_eq!(site.read("work/logs/2.err"), "no fit\n");
    let failed = site.moso(&["data", "ls", &id.to_string(), "--state", "failed", "--json"]).await.json();
    assert_eq!(
        failed,
        serde_json::json!([{ "job": id + 3, "state": "failed", "parameters": { "Sample": "bad", "Top_mass": "1e3" } }])
    );
    let shown = site.moso(&["job", &(id + 3).to_string()]).await.stdout;
    assert!(
        ["Sample=bad Top_mass=1e3", "exit code 3: no fit", "logs/2.err"].iter().all(|part| shown.contains(part)),
        "{shown}"
    );

    site.write("work/fit.sh", r#"cat other.txt > "$3""#);
    site.write("work/other.txt", "changed, but not sent");
    site.write("work/merge.sh", "#!/bin/sh\nwc -l < $MOSO_INPUTS > $MOSO_OUTPUT");
    std::fs::set_permissions(site.path("work/merge.sh"), std::os::unix::fs::PermissionsExt::from_mode(0o755)).unwrap();
    site.moso(&["retry", &id.to_string(), "--send", "fit.sh", "--send", "merge.sh", "--json"]).await.json();
    assert_eq!(site.cluster.ended_task(id).await.state, "done");
    assert_eq!(
        (site.read("out/bad.txt"), site.read("all"), site.read("work/logs/2.err")),
        ("kept".into(), "3\n".into(), String::new())
    );
    assert_eq!(site.cluster.job(id + 1).await.attempt, 1);
    site.moso(&["task", "extend", &id.to_string(), "--count", "1"]).await.refused(&["no parameters"]);
    site.moso(&["data", "get", &id.to_string(), "got", "--unmerged", "--json"]).await.json();
    assert_eq!(names(&site.path("work/got")), ["bad.txt", "it's.txt", "tt bar.txt"]);

    site.write("work/build.sh", "echo 'exit 1' > run.sh");
    let id = site.submit("--queue Q --send build.sh --build sh<build.sh --max-attempts 1", &["sh", "run.sh"]).await;
    assert_eq!(site.cluster.ended_task(id).await.state, "failed");
    site.write("work/build.sh", "echo 'exit 0' > run.sh");
    site.moso(&["retry", &id.to_string(), "--send", "build.sh", "--json"]).await.json();
    assert_eq!(site.cluster.ended_task(id).await.state, "done");
}

#[tokio::test]
async fn jobs_print_to_their_own_files_which_replace_only_those_of_earlier_attempts() {
    let site = Site::with(3).await;
    let worker = site.worker();
    let done = async |line: &str, argv: &[&str]| {
        let id = site.submit(line, argv).await;
        assert_eq!(site.cluster.ended_task(id).await.state, "done", "{line}");
    };
    let script = "echo {index} $MOSO_ARRAY_INDEX {seed}; echo oops > /dev/stderr";
    let line = "--queue Q --array 08-12:4,30 --seed 100 --stdout runs/{index}/log --stderr runs/{index}/log";
    for _ in 0..2 {
        done(line, &["sh", "-c", script]).await;
        assert_eq!(names(&site.path("work/runs")), ["08", "12", "30"]);
        assert_eq!(site.read("work/runs/08/log"), "08 08 108\noops\n");
    }
    site.write("work/runs/12/log", "my notes");
    let again: Vec<&str> = ["submit"].into_iter().chain(line.split(' ')).chain(["--", "sh", "-c", script]).collect();
    site.moso(&again).await.refused(&["runs/12/log", "--overwrite"]);
    site.moso(&["submit", "-q", "Q", "--count", "2", "--stdout", "%j.out", "--", "true"])
        .await
        .refused(&["both write"]);
    let over_inputs = ["submit", "-q", "Q", "--input", "@/in", "--stdout", "@/in/{name}", "--overwrite", "--", "true"];
    site.moso(&over_inputs).await.refused(&["overwrite the input"]);

    let watching =
        ["submit", "-q", "Q", "--watch", "1s", "--input", "@/in", "--stdout", "@/in/{name}.log", "--", "true"];
    site.moso(&watching).await.refused(&["mistaken for new input files"]);
    site.write("work/p.csv", "n,index\np,1\nq,1\n");
    let table = |more: &'static [&'static str]| {
        [&["submit", "-q", "Q", "--parameters", "p.csv"], more, &["--", "true"]].concat()
    };
    site.moso(&table(&["--overwrite", "--stdout", "{n}.csv"])).await.refused(&["overwrite the input"]);
    site.moso(&table(&["--seed", "1"])).await.refused(&["is a duplicate"]);

    site.write("work/commands", "echo one | tr a-z A-Z\r\n\r\nprintf '%s' \"$((1 + 1))\"\r\n");
    done("--queue Q --each-line commands --stdout lines/ --stderr /dev/null", &["sh", "-c", "{line}"]).await;
    assert_eq!((site.read("work/lines/0.out"), site.read("work/lines/1.out")), ("ONE\n".into(), "2".into()));

    let script = "echo attempt $MOSO_ATTEMPT; [ $MOSO_ATTEMPT -gt 1 ] || sleep 600";
    let id = site.submit("--queue Q --stdout live", &["sh", "-c", script]).await;
    let has = |text: &str| std::fs::read_to_string(site.path("work/live")).is_ok_and(|found| found == text);
    until("the file is there while the job runs", async || has("attempt 1\n")).await;
    worker.signal(Signal::SIGKILL);
    let _next = site.worker();
    assert_eq!(site.cluster.ended_task(id).await.state, "done");
    assert!(has("attempt 2\n"));
}

#[tokio::test]
async fn the_page_of_a_task_has_its_failed_files_and_its_neighbours() {
    let site = Site::with(3).await;
    let (_worker, pages) = (site.worker(), web::Site::start(&site.cluster).await);
    let line = "--queue q --name <b>copy --input @/in --output @/out --max-attempts 1";
    let copy = site.submit(line, &["sh", "-c", "grep -v 1 {input} > {output}"]).await;
    site.cluster.ended_task(copy).await;
    let sum =
        site.submit(&format!("--queue Q --input task:{copy} --output @/sums"), &["cp", "{input}", "{output}"]).await;
    let mail = site.submit(&format!("--queue Q --after {sum}"), &["true"]).await;

    let page = pages.page(&format!("/task/{copy}?json")).await.json();
    let files = page["files"].as_array().unwrap().iter();
    let files: Vec<_> =
        files.map(|job| (job["inputs"][0][0].as_str().unwrap().rsplit('/').next(), job["state"].as_str())).collect();
    assert_eq!(
        files,
        [("01.txt", "failed"), ("00.txt", "finished"), ("02.txt", "finished")]
            .map(|(name, state)| (Some(name), Some(state)))
    );
    let edges =
        serde_json::json!([{ "from": copy, "to": sum, "reads": true }, { "from": sum, "to": mail, "reads": false }]);
    assert_eq!(page["graph"]["edges"], edges);
    assert_eq!(pages.page(&format!("/task/{mail}?json")).await.json()["graph"]["edges"], edges);
    for path in [format!("/task/{sum}"), "/jobs".into()] {
        let text = pages.page(&path).await.body;
        assert!(text.contains("copy") && !text.contains("<b>copy"), "{text}");
    }

    let found =
        async |line: &str| pages.page(&format!("/jobs?json&q={line}")).await.json()["jobs"].as_array().map(Vec::len);
    let worker = site.cluster.job(copy + 1).await.worker;
    assert_eq!(found(&format!("task:%3Cb%3Ecopy+queue:q+since:1h+worker:{worker}")).await, Some(3));
    assert_eq!(found(&format!("task:{copy}+worker:{}", &worker[..worker.len() - 1])).await, Some(0));
    for refused in ["task:none", "state:pending", "since:soon"] {
        assert_eq!(found(refused).await, None, "{refused}");
    }
}
