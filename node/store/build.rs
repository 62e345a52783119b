//! Links the RocksDB library that `ops/rocksdb` compiles.

use std::path::Path;
use std::process::{Command, Stdio};

fn variable(name: &str) -> String {
    std::env::var(name).unwrap_or_default()
}

fn main() {
    println!("cargo::rerun-if-env-changed=ROCKSDB_LIB_DIR");
    if variable("ROCKSDB_LIB_DIR").ends_with("/rocksdb-empty") {
        link_rocksdb();
    }
}

/// Links the variant of `ops/rocksdb` that fits the profile, and compiles it first if this machine lacks it.
fn link_rocksdb() {
    let mut script = Command::new(Path::new(&variable("CARGO_MANIFEST_DIR")).join("../../ops/rocksdb"));
    script.arg("--print").args((variable("PROFILE") == "release").then_some("--optimised"));
    let output = script.stderr(Stdio::inherit()).output().expect("ops/rocksdb can be started");
    assert!(output.status.success(), "ops/rocksdb failed; after `ops/rocksdb --clean`, cargo compiles RocksDB itself");
    println!("cargo::rerun-if-changed=../../ops/rocksdb");
    println!("cargo::rerun-if-env-changed=CXX");
    let directory = String::from_utf8_lossy(output.stdout.trim_ascii_end());
    println!("cargo::rerun-if-changed={directory}/SHA256");
    println!("cargo::rustc-link-search=native={directory}");
    // The crate that calls the library comes later on the linker's command line.
    println!("cargo::rustc-link-lib=static:-bundle,+whole-archive=moso_rocksdb");
}
