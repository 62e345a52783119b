//! Types the commands of the README and the user's guide, and compares what they print with what these show.
//! As on a real cluster, the worker has another directory and environment than the user.

use crate::common::{Cluster, Program, checkout, program, run};
use moso_needs::needs;
use nix::sys::signal::Signal;
use nix::unistd::{User, geteuid};
use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt as _, chown};
use std::path::Path;
use tempfile::TempDir;
use tokio::process::Command;

/// The folder in which the guide's reader works.
const HOME: &str = "/home/ann";
const TUTORIAL: &str = include_str!("../../client/docs/tutorial.md");
const README: &str = include_str!("../../README.md");
const MASS_SCAN: &str = include_str!("guide/mass-scan.txt");
const SHELL: &str = include_str!("guide/shell.txt");
const ENVIRONMENT: &str = include_str!("../../client/docs/environment.md");
/// Gives the worker a Python that fails, and variables of its own.
const SITE_SOFTWARE: &str =
    "mkdir -p venv/bin; ln -sf /bin/false venv/bin/python; export PYTHONPATH=/site no_proxy=site.example";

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
    follow(TUTORIAL, 15).await;
}

#[tokio::test]
async fn the_first_job_prints_what_the_readme_shows() {
    follow(README, 4).await;
}

#[tokio::test]
async fn a_mass_scan_runs_in_its_owners_environment() {
    follow(MASS_SCAN, 10).await;
}

#[tokio::test]
async fn scripts_and_arrays_behave_as_in_a_batch_system() {
    follow(SHELL, 20).await;
}

#[needs(root)]
#[tokio::test]
async fn the_guides_work_with_a_worker_under_another_account() {
    tokio::join!(follow(TUTORIAL, 15), follow(README, 4), follow(MASS_SCAN, 10));
}

/// Somebody with a home directory and an active virtual environment. Only root can give each a separate Unix account.
struct Person {
    name: &'static str,
    account: &'static str,
    home: TempDir,
    umask: &'static str,
}

impl Person {
    fn new(name: &'static str, account: &'static str, umask: &'static str) -> Self {
        let home = tempfile::tempdir_in("/tmp").unwrap();
        fs::set_permissions(&home, Permissions::from_mode(0o755)).unwrap();
        if geteuid().is_root() {
            chown(&home, Some(User::from_name(account).unwrap().unwrap().uid.as_raw()), None).unwrap();
        }
        Person { name, account, home, umask }
    }

    fn shell(&self, cluster: &Cluster, line: &str) -> Command {
        let (name, home, nodes) = (self.name, self.home.path().display(), cluster.nodes.addrs().join(","));
        let path = format!("{}:{}", program("moso").parent().unwrap().display(), std::env::var("PATH").unwrap());
        let umask = self.umask;
        let profile = format!(
            "umask {umask}; export USER={name} HOME={home} XDG_RUNTIME_DIR={home} VIRTUAL_ENV={home}/venv \
             PATH=\"{home}/venv/bin:$PATH\" MOSO_CONNECT={nodes}"
        );
        let mut shell = Command::new(checkout().join("tests/suite/unprivileged"));
        shell.args(["env", "-i", &format!("PATH={path}"), "bash", "-c", &format!("{profile}; {line}")]);
        shell.current_dir(&self.home).env("PATH", path).env("MOSO_TEST_USER", self.account);
        shell
    }
}

async fn follow(guide: &str, steps_min: usize) {
    // The worker has the umask of the packaged unit, and the user follows the manual's recipe for a shared account.
    let (cluster, ann, site) =
        (Cluster::single().await, Person::new("ann", "games", "002"), Person::new("site", "daemon", "022"));
    let recipe = ENVIRONMENT.lines().find(|line| line.starts_with("chgrp analysis")).unwrap();
    assert_eq!(run(&mut ann.shell(&cluster, &recipe.replace("analysis", "$(id -g)"))).await.stderr, "");
    let (steps, mut workers) = (steps(guide), Vec::new());
    assert!(steps.len() >= steps_min, "{steps:?}");
    for (command, shown) in steps {
        if let Some(command) = command.strip_suffix('&') {
            workers.push(Program::start(&mut site.shell(&cluster, &format!("{SITE_SOFTWARE}; exec {command}"))));
            continue;
        }
        let printed = run(&mut ann.shell(&cluster, &format!("exec 2>&1; {command}"))).await.stdout;
        assert_eq!(words(&printed, ann.home.path()), words(&shown, ann.home.path()), "$ {command}\n{printed}");
    }
    for worker in workers {
        worker.signal(Signal::SIGTERM);
        worker.end().await;
    }
    assert_eq!(run(&mut ann.shell(&cluster, "rm -rf ./*")).await.stderr, "", "the user can delete their results");
}
