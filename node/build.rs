//! Links RocksDB, and makes it allocate with jemalloc. The package `moso` uses this script too.

use std::path::Path;
use std::process::{Command, Stdio};

fn variable(name: &str) -> String {
    std::env::var(name).unwrap_or_default()
}

fn main() {
    // Without such a line, cargo runs the script again whenever a file of the package changes.
    println!("cargo::rerun-if-env-changed=ROCKSDB_LIB_DIR");
    if variable("CARGO_PKG_NAME") == "moso-node" && variable("ROCKSDB_LIB_DIR").ends_with("/rocksdb-empty") {
        link_rocksdb();
    }
    // Other systems have other linkers, or other names for these operators.
    if variable("CARGO_CFG_TARGET_OS") == "linux" && variable("CARGO_CFG_TARGET_POINTER_WIDTH") == "64" {
        allocate_with_jemalloc();
    }
}

/// Links the variant of `ops/rocksdb` that fits the profile, and compiles it first if this machine lacks it.
fn link_rocksdb() {
    let mut script = Command::new(Path::new(&variable("CARGO_MANIFEST_DIR")).join("../ops/rocksdb"));
    script.arg("--print").args((variable("PROFILE") == "release").then_some("--optimised"));
    let output = script.stderr(Stdio::inherit()).output().expect("ops/rocksdb can be started");
    assert!(output.status.success(), "ops/rocksdb failed; after `ops/rocksdb --clean`, cargo compiles RocksDB itself");
    println!("cargo::rerun-if-changed=../ops/rocksdb");
    println!("cargo::rerun-if-env-changed=CXX");
    let directory = String::from_utf8_lossy(output.stdout.trim_ascii_end());
    println!("cargo::rerun-if-changed={directory}/SHA256");
    println!("cargo::rustc-link-search=native={directory}");
    // The crate that calls the library comes later on the linker's command line.
    println!("cargo::rustc-link-lib=static:-bundle,+whole-archive=moso_rocksdb");
}

/// The package's programs must have jemalloc as their global allocator.
///
/// The linker replaces C++'s `new` and `delete`, which the other forms of these operators call. C's `malloc` is left
/// alone: jemalloc reads the clock while it starts, so a preloaded library that wraps the clock and calls `malloc`,
/// such as libfaketime, would deadlock the program before `main`.
fn allocate_with_jemalloc() {
    println!("cargo::rustc-link-arg-bins=-Wl,--defsym=_Znwm=_rjem_malloc,--defsym=_ZdlPv=_rjem_free");
}
