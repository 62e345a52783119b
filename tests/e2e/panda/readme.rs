//! The commands of `node/panda/docs/start.md`, as users type them, on a cluster with certificates.

use super::pilot::{START_PILOT, Version, configuration, storage};
use super::programs;
use crate::common::{Cluster, eventually, program, until};
use crate::security::raw;
use moso_client::v1::Selector;
use moso_local::LocalOptions;
use moso_needs::needs;
use std::fs;
use std::process::Stdio;
use tokio::process::Command;

/// How the page starts the package's pilot, and what it says to type for a newer one.
const PACKAGE: &str = "start_pilot.py panda-pilot-3.7.0.36";
const NEWER: &str = "pilot3/pilot.py -b -y";

#[needs(panda, root, time)]
#[tokio::test]
async fn the_readmes_commands_run_a_task() {
    run_a_task(Version::Package).await;
}

#[needs(panda, root, time, pilot3)]
#[tokio::test]
async fn a_newer_pilot_runs_the_readmes_task() {
    run_a_task(Version::Newer).await;
}

async fn run_a_task(version: Version) {
    let tree = version.tree().await;
    let (programs, folder) = (programs().await, tempfile::tempdir().unwrap());
    // `prun` asks before it takes all files of the home folder.
    let (at, home) = (folder.path(), folder.path().join("home"));
    fs::create_dir(&home).unwrap();
    let cluster = Cluster::start_with(LocalOptions { secure: true, ..LocalOptions::default() }).await;
    let (address, credentials) = (&cluster.nodes.panda_addrs()[0], cluster.nodes.credentials().unwrap());
    until("the node serves PanDA's programs", async || {
        raw::get(&credentials.ca, address, "/api/v1/system/is_alive", None).await.code == 200
    })
    .await;
    fs::write(at.join("pilot.cfg"), configuration(&tree, at, &format!("https://{address}"))).unwrap();
    fs::write(at.join("storages.json"), storage("SITE", "SITE_DATADISK").to_string()).unwrap();
    let name = if version == Version::Package { "panda-pilot-3.7.0.36" } else { "pilot3" };
    std::os::unix::fs::symlink(&tree, at.join(name)).unwrap();
    fs::copy(START_PILOT, at.join("start_pilot.py")).unwrap();

    let text = include_str!("../../../node/panda/docs/start.md");
    let blocks = text.split("```console\n").skip(1).map(|rest| rest.split_once("```").unwrap().0);
    let commands: Vec<&str> = blocks.flat_map(str::lines).map(|line| line.trim_start_matches("$ ")).collect();
    let venv = programs.join("venv");
    let mut commands = commands.join("\n").replace("PREFIX", venv.to_str().unwrap());
    if version == Version::Newer {
        assert!(commands.contains(PACKAGE) && text.contains(NEWER), "{text}");
        commands = commands.replace(PACKAGE, NEWER);
    }
    let mut bash = Command::new("unshare");
    bash.args(["--pid", "--fork", "--mount-proc", "--kill-child", "bash", "-ec", &commands]).current_dir(at);
    let path = std::env::var("PATH").unwrap_or_default();
    let path = format!("{}:{}:{path}", program("moso").parent().unwrap().display(), venv.join("bin").display());
    bash.env_clear().env("PATH", path).env("HOME", &home).env("NODE", address).env("CA", &credentials.folder);
    bash.env("MOSO_CONNECT", cluster.nodes.addrs().join(",")).env("MOSO_CA", &credentials.ca);
    bash.env("MOSO_TOKEN_FILE", &credentials.token).env("HARVESTER_PILOT_CONFIG", at.join("pilot.cfg"));
    let output = fs::File::create(at.join("output")).unwrap();
    bash.stdin(Stdio::null()).stdout(output.try_clone().unwrap()).stderr(output).kill_on_drop(true);
    let mut bash = bash.spawn().unwrap();

    let job = eventually("the pilot ends the job", async || {
        let jobs = cluster.list(Selector { owner: "me".into(), ..Selector::default() }, 10).await;
        let ended = jobs.into_iter().find(|job| job.ended_ms > 0 || job.attempt > 1);
        ended.or_else(|| bash.try_wait().unwrap().map(|_| Default::default()))
    })
    .await;
    let said = fs::read_to_string(at.join("output")).unwrap();
    assert_eq!((job.state.as_str(), job.owner.as_str()), ("finished", "me"), "{job:?}\n{said}");
}
