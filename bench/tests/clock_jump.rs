//! `chaos --kinds clock-jump` with real nodes. It needs libfaketime, and `moso-node` beside `moso-bench`.

#![allow(clippy::unwrap_used)]

use moso_needs::needs;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;

fn clock_jump() -> Command {
    let mut bench = Command::new(env!("CARGO_BIN_EXE_moso-bench"));
    bench.args("chaos --kinds clock-jump --faults 2 --calm 1s --hold-max 3s --job-max 1s --min-rate 0".split(' '));
    bench
}

fn run(command: &mut Command) -> (Option<i32>, String) {
    let output = command.output().unwrap();
    (output.status.code(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
}

#[needs(faketime)]
#[test]
fn nodes_run_under_libfaketime_and_their_clocks_jump() {
    let (code, printed) = run(&mut clock_jump());
    assert_eq!(code, Some(0), "{printed}");
    let offsets = printed.lines().filter_map(|line| line.split_once("its clock is off by ")?.1.strip_suffix(" s"));
    let hours: Vec<f64> = offsets.map(|seconds| (seconds.parse::<f64>().unwrap() / 3_600.0).abs().round()).collect();
    assert_eq!(hours, [1.0, 0.0, 1.0, 0.0], "{printed}");
}

#[needs(faketime)]
#[test]
fn a_node_that_hangs_under_libfaketime_does_not_hang_the_run() {
    let folder = tempfile::tempdir().unwrap();
    let node = folder.path().join("node");
    std::fs::write(&node, "#!/bin/sh\nexec sleep 600\n").unwrap();
    std::fs::set_permissions(&node, std::fs::Permissions::from_mode(0o755)).unwrap();
    let (code, printed) = run(clock_jump().args(["--bound", "1s"]).env("MOSO_NODE", node));
    assert_eq!(code, Some(2), "{printed}");
    assert!(
        printed.contains("clock-jump is not available") && printed.contains("cannot start a node with"),
        "{printed}"
    );
}
