//! A program on the client-side crates, against a cluster that the program `moso` runs by itself.

use crate::common::{Program, program, run, until};
use nix::sys::signal::Signal;
use std::fs;
use std::path::Path;
use tokio::process::Command;

#[tokio::test]
async fn the_example_submits_runs_and_sums_up_a_task_on_the_cluster_of_a_lone_moso() {
    // As after `cargo install`, there is no `moso-node` beside it.
    let folder = tempfile::tempdir().unwrap();
    let at = |name: &str| folder.path().join(name);
    fs::copy(program("moso"), at("moso")).unwrap();
    let command = |program: &Path, args: &[&str]| {
        let mut command = Command::new(program);
        command.args(args).current_dir(&folder).env("XDG_RUNTIME_DIR", folder.path());
        // Whoever runs the tests may be logged in to a real cluster.
        command.env("XDG_CONFIG_HOME", folder.path()).env_remove("MOSO_CONTEXT");
        command.env_remove("MOSO_CONNECT").env_remove("MOSO_NODE");
        command
    };
    let up = Program::start(&mut command(&at("moso"), &["up", "--nodes", "1", "--shards", "2"]));
    let create = async || run(&mut command(&at("moso"), &["queue", "create", "Q"])).await.code == Some(0);
    until("the cluster is up", create).await;

    fs::create_dir(at("in")).unwrap();
    let texts = [("a.txt", "one", "1"), ("b c.txt", "one two", "2"), ("it's.txt", "one two\nthree", "3")];
    for (name, text, _) in texts {
        fs::write(at("in").join(name), text).unwrap();
    }
    let example = run(&mut command(&program("examples/count_words"), &["Q", "in", "out"])).await;
    assert_eq!((example.code, &*example.stderr), (Some(0), ""), "{example:?}");
    assert!(example.stdout.lines().nth(1).unwrap().starts_with("finished,3,3,"), "{example:?}");
    for (name, _, words) in texts {
        assert_eq!(fs::read_to_string(at("out").join(name)).unwrap().trim(), words);
    }

    let help = run(&mut command(&at("moso"), &["node", "--help"])).await;
    assert!(help.stdout.contains("--check-config"), "{help:?}");
    up.signal(Signal::SIGTERM);
    assert_eq!(up.end().await.code, Some(0));
}
