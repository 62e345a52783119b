//! Types the commands of the README and the user's guide, and compares what they print with what these show.

use crate::common::{Cluster, Program, program, run};
use std::path::Path;
use tokio::process::Command;

/// The folder in which the guide's reader works.
const HOME: &str = "/home/ann";

/// Each command of the blocks `console`, with its output.
fn steps(guide: &str) -> Vec<(String, String)> {
    let blocks = guide.split("```console\n").skip(1).filter_map(|rest| rest.split("```").next());
    let mut steps: Vec<(String, String)> = Vec::new();
    for line in blocks.flat_map(str::lines) {
        match (line.strip_prefix("$ "), steps.last_mut()) {
            (Some(command), _) => steps.push((command.into(), String::new())),
            (None, Some((command, _))) if command.ends_with('\\') => *command += &format!("\n{line}"),
            (None, step) => step.unwrap().1 += &format!("{line}\n"),
        }
    }
    steps
}

/// The words of an output, without the ids that each cluster chooses anew, and without what a task waits for at the moment.
fn words(output: &str, folder: &Path) -> Vec<String> {
    let output = output.replace(folder.to_str().unwrap(), HOME);
    let word =
        |word: &str| if word.bytes().filter(u8::is_ascii_digit).count() > 12 { "ID".into() } else { word.into() };
    output.lines().filter(|line| !line.starts_with("moso: it ")).flat_map(str::split_whitespace).map(word).collect()
}

#[tokio::test]
async fn the_tutorial_prints_what_the_guide_shows() {
    follow(include_str!("../../client/docs/tutorial.md"), 15).await;
}

#[tokio::test]
async fn the_first_job_prints_what_the_readme_shows() {
    follow(include_str!("../../README.md"), 4).await;
}

async fn follow(guide: &str, steps_min: usize) {
    let (cluster, folder) = (Cluster::start().await, tempfile::tempdir().unwrap());
    let path = format!("{}:{}", program("moso").parent().unwrap().display(), std::env::var("PATH").unwrap());
    let shell = |line: &str| {
        let mut shell = Command::new("bash");
        // Programs of tests start without the variables that name a cluster.
        let line = format!("export MOSO_CONNECT={} XDG_RUNTIME_DIR=$PWD; {line}", cluster.nodes.addrs().join(","));
        shell.args(["-c", &line]).current_dir(&folder).env("PATH", &path).env("USER", "ann");
        shell
    };
    let (steps, mut background) = (steps(guide), Vec::new());
    assert!(steps.len() >= steps_min, "{steps:?}");
    for (command, shown) in steps {
        if let Some(command) = command.strip_suffix('&') {
            background.push(Program::start(&mut shell(&format!("exec {command}"))));
            continue;
        }
        let printed = run(&mut shell(&format!("exec 2>&1; {command}"))).await.stdout;
        assert_eq!(words(&printed, folder.path()), words(&shown, folder.path()), "$ {command}\n{printed}");
    }
}
