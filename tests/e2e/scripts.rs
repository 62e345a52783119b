//! The suites that are not written in Rust. They are tests here, so that they run beside the others and declare their needs.

use crate::common::{checkout, installed, program};
use moso_needs::needs;
use std::process::{Command, Stdio};

/// Runs a command line in the checkout. `$PROGRAMS` is the directory of this build's programs.
fn passes(line: &str) {
    let mut shell = Command::new("bash");
    shell.args(["-c", line]).env("PROGRAMS", program("moso").parent().unwrap());
    let status = shell.current_dir(checkout()).stdin(Stdio::null()).status().unwrap();
    assert!(status.success(), "{line}: {status}");
}

#[needs(python, bubblewrap, cargo, time)]
#[test]
fn the_python_package_works_from_its_wheel() {
    passes(r#"client/python/tests/run "$PROGRAMS""#);
}

#[needs(packaging, python, root, time)]
#[test]
fn packages_are_installed_replaced_and_removed() {
    passes(r#"tests/packages/quick "$PROGRAMS""#);
}

#[needs(slurm, ip, root, time)]
#[test]
fn workers_are_provisioned_in_slurm() {
    passes(r#"tests/batch/slurm run tests/batch/trial slurm "$PROGRAMS""#);
}

#[needs(rucio, panda, time)]
#[tokio::test]
async fn pandas_production_tasks_run() {
    let (python, panda) = (installed("rucio").await, installed("panda").await);
    let script = "tests/e2e/panda/production/run_maps.py";
    passes(&format!(r#"'{}' -B {script} "$PROGRAMS" '{}'"#, python.display(), panda.display()));
}

#[needs(helm, python)]
#[test]
fn alerts_chart_and_compose_file_are_valid() {
    passes("tests/deploy/check");
}

#[test]
fn a_failed_allocation_of_rocksdb_aborts_with_a_message() {
    let directory = tempfile::tempdir().unwrap();
    let caller = "void *_rjem_malloc(size_t size) { return NULL; } int main() { moso_operator_new(77); }";
    std::fs::write(directory.path().join("a.c"), [include_str!("../../node/operator_new.c"), caller].concat()).unwrap();
    let ran = Command::new("sh")
        .args(["-c", "ulimit -c 0; cc a.c && ./a.out; echo $?"])
        .current_dir(&directory)
        .output()
        .unwrap();
    assert!(
        ran.stdout == b"134\n" && String::from_utf8_lossy(&ran.stderr).contains("cannot allocate 77 bytes"),
        "{ran:?}"
    );
}
