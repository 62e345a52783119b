//! Random corrections of a task with a build and a merge. Whenever it is done, its files are what a fresh run would write.

use crate::data::{Site, names};
use moso_data::Manifest;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use std::fs;
use std::time::{SystemTime, UNIX_EPOCH};

/// The seeds to try, as `FIRST..END`.
const SEEDS: &str = "MOSO_CHANGE_SEEDS";
const ACTIONS: usize = 12;

/// The numbers that the built program and the script put into each output.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
struct Code {
    source: usize,
    script: usize,
}

struct Analysis<'a> {
    site: &'a Site,
    random: StdRng,
    /// Its folder in the site's.
    top: String,
    task: u64,
    /// What the files hold now, whether or not the task has them.
    edited: Code,
    /// The task's versions, each with the time when the command that made it had returned.
    versions: Vec<(Code, u64)>,
    merge: usize,
    inputs: usize,
    log: Vec<String>,
}

impl Analysis<'_> {
    /// Replaces a file as an editor does.
    fn write(&self, name: &str, text: &str) {
        let [new, path] = ["new", name].map(|name| format!("{}/{name}", self.top));
        self.site.write(&new, text);
        fs::rename(self.site.path(&new), self.site.path(&path)).unwrap();
    }

    fn write_code(&self) {
        let (Code { source, script }, fails) = (self.edited, self.site.path(&self.top).join("fails"));
        let run = format!(r#"out=$1; shift; sleep 0.05; {{ echo $(cat program) {script}; cat "$@"; }} > "$out""#);
        self.write("source", &format!("{source}\n"));
        self.write("job.sh", &format!("test -e {}/$(basename $2) && exit 1\n{run}\n", fails.display()));
    }

    /// Each version has another size.
    fn write_input(&self, number: usize) {
        self.write(&format!("in/{number:02}"), &format!("input {number} {}\n", "x".repeat(self.log.len())));
    }

    fn merge_command(number: usize) -> String {
        format!("echo merge {number} > {{output}}; cat {{inputs}} >> {{output}}")
    }

    /// Returns what `moso` has printed, if it has succeeded.
    async fn moso(&mut self, line: &str, more: &[&str]) -> Option<String> {
        let run = self.site.run(&line.replace('@', &format!("@/{}", self.top)), more).await;
        self.log.push(format!("{line} {more:?}: {:?} {}", run.code, run.stderr));
        (run.code == Some(0)).then_some(run.stdout)
    }

    fn note_version(&mut self, code: Code) {
        self.versions.push((code, SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis() as u64));
    }

    fn code(&self) -> Code {
        self.versions.last().unwrap().0
    }

    async fn submit(&mut self, option: &str) -> bool {
        let line = format!(
            "submit --queue Q --output json --max-attempts 1 --send @/source --input @/in --output @/out --merged @/all \
             --files-per-job {} {option}",
            self.random.random_range(1..=2)
        );
        let (merge, script) = (Self::merge_command(self.merge), format!("@/{}/job.sh", self.top));
        let more =
            ["--build", "sleep 0.1; cp source program", "--merge", &merge, "--", "sh", &script, "{output}", "{inputs}"];
        let Some(reply) = self.moso(&line, &more).await else { return false };
        self.task = serde_json::from_str::<serde_json::Value>(&reply).unwrap()["task_id"].as_u64().unwrap();
        self.versions = vec![(self.edited, 0)];
        true
    }

    /// A retry also takes the current script. Returns whether it has succeeded.
    async fn retry(&mut self, options: &str, more: &[&str]) -> bool {
        let is_accepted = self.moso(&format!("retry {} {options}", self.task), more).await.is_some();
        let source = if options.contains("--send") { self.edited.source } else { self.code().source };
        let code = Code { source, ..self.edited };
        if code != self.code() {
            self.note_version(code);
        }
        is_accepted
    }

    async fn extend(&mut self) {
        let extended = self.moso(&format!("task extend {}", self.task), &[]).await;
        assert!(extended.is_some(), "{:#?}", self.log);
    }

    fn repair(&self) {
        let fails = self.site.path(&self.top).join("fails");
        names(&fails).iter().for_each(|name| fs::remove_file(fails.join(name)).unwrap());
    }

    async fn act(&mut self) {
        let (input, task, number) = (self.random.random_range(0..self.inputs), self.task, self.log.len() + 1);
        let action = self.random.random_range(0..11);
        self.log.push(format!("action {action}, input {input}"));
        match action {
            0 => {
                self.edited.script = number;
                self.write_code();
            }
            1 | 2 => {
                self.edited.source = number;
                self.write_code();
                // Only a live task can be changed without a retry.
                match self.moso(&format!("task change {task} --send @/source"), &[]).await {
                    Some(_) => self.note_version(Code { source: number, ..self.code() }),
                    None => _ = self.retry("--send @/source", &[]).await,
                }
            }
            3 => {
                self.merge = number;
                assert!(self.retry("--merge", &[&Self::merge_command(number)]).await, "{:#?}", self.log);
            }
            4 => {
                self.write_input(self.inputs);
                self.inputs += 1;
                self.extend().await;
            }
            5 => {
                self.write_input(input);
                self.extend().await;
            }
            6 => {
                self.write_input(input);
                self.retry("", &[]).await;
            }
            7 => self.write(&format!("fails/{input:02}"), ""),
            8 => {
                self.repair();
                let options = if self.random.random() { "--finished" } else { "" };
                self.retry(options, &[]).await;
            }
            9 => {
                self.check_end().await;
                assert!(self.submit("--overwrite").await, "{:#?}", self.log);
            }
            // It is refused unless it repeats the submission whose outputs are there.
            _ => {
                self.check_end().await;
                self.submit("").await;
            }
        }
    }

    /// Waits for the task's end, and returns whether it is done.
    async fn check_end(&mut self) -> bool {
        let (site, top) = (self.site, &self.top);
        let task = site.cluster.ended_task(self.task).await;
        self.log.push(format!("{}: {} {:?}", task.state, task.verdict, task.steps));
        let case = format!("seed {top}: {:#?}", self.log);
        assert_eq!(task.changed_ms.len() + 1, self.versions.len(), "{case}");
        if task.state != "done" {
            return false;
        }
        let manifest = Manifest::of_task(&site.cluster.client, self.task).await.unwrap().unwrap();
        let (mut merged, mut outputs, mut inputs) = (format!("merge {}\n", self.merge), Vec::new(), 0);
        for index in 0..task.jobs {
            let job = site.cluster.job(task.first_job_id + u64::from(index)).await;
            let version = job.version.max(1) as usize;
            let is_current =
                self.versions[version..].iter().all(|(_, since_ms)| job.started_ms.max(job.leased_ms) <= *since_ms);
            assert!(is_current, "{job:?} started with an old version of {:?}: {case}", self.versions);
            let (Code { source, script }, files) = (self.versions[version - 1].0, manifest.job(index).await.unwrap());
            let read: String = files.iter().map(|file| fs::read_to_string(&file.path).unwrap()).collect();
            let (name, fresh) = (files[0].name().to_owned(), format!("{source} {script}\n{read}"));
            assert_eq!(site.read(&format!("{top}/out/{name}")), fresh, "{job:?}: {case}");
            merged += &fresh;
            outputs.push(name);
            inputs += files.len();
        }
        let mut found = names(&site.path(top).join("out"));
        found.retain(|name| !name.starts_with('.'));
        assert_eq!((found, inputs, site.read(&format!("{top}/all"))), (outputs, self.inputs, merged), "{case}");
        true
    }
}

async fn run(site: &Site, seed: u64) {
    let (random, top) = (StdRng::seed_from_u64(seed), seed.to_string());
    let (task, edited, versions, merge, log) = Default::default();
    let mut analysis = Analysis { site, random, top, task, edited, versions, merge, inputs: 3, log };
    for folder in ["in", "fails"] {
        fs::create_dir_all(site.path(&analysis.top).join(folder)).unwrap();
    }
    (0..analysis.inputs).for_each(|number| analysis.write_input(number));
    analysis.write_code();
    assert!(analysis.submit("").await, "{:#?}", analysis.log);
    for _ in 0..ACTIONS {
        analysis.act().await;
        if analysis.random.random_ratio(1, 3) {
            analysis.check_end().await;
        }
    }
    analysis.repair();
    analysis.check_end().await;
    analysis.retry("", &[]).await;
    assert!(analysis.check_end().await, "a retry must complete the task of seed {seed}: {:#?}", analysis.log);
}

#[tokio::test]
async fn a_task_that_is_done_has_the_results_of_a_fresh_run() {
    let seeds = std::env::var(SEEDS).unwrap_or_else(|_| "0..4".into());
    let seeds = seeds.split_once("..").map(|(first, end)| first.parse::<u64>().unwrap()..end.parse().unwrap()).unwrap();
    for seeds in Vec::from_iter(seeds).chunks(4) {
        let site = Site::on(crate::common::Cluster::single().await, 0).await;
        let _workers = [site.worker(), site.worker()];
        futures::future::join_all(seeds.iter().map(|&seed| run(&site, seed))).await;
    }
}
