//! Makes RocksDB allocate with jemalloc. The package `moso` uses this script too.

fn variable(name: &str) -> String {
    std::env::var(name).unwrap_or_default()
}

fn main() {
    // Without such a line, cargo runs the script again whenever a file of the package changes.
    println!("cargo::rerun-if-changed=../node/build.rs");
    let has_node = variable("CARGO_PKG_NAME") != "moso" || !variable("CARGO_FEATURE_SERVER").is_empty();
    // Other systems have other linkers, or other names for these operators.
    if has_node && variable("CARGO_CFG_TARGET_OS") == "linux" && variable("CARGO_CFG_TARGET_POINTER_WIDTH") == "64" {
        allocate_with_jemalloc();
    }
}

/// The package's programs must have jemalloc as their global allocator.
///
/// The linker replaces C++'s `new` and `delete`, which the other forms of these operators call. C's `malloc` is left
/// alone: jemalloc reads the clock while it starts, so a preloaded library that wraps the clock and calls `malloc`,
/// such as libfaketime, would deadlock the program before `main`.
fn allocate_with_jemalloc() {
    const SOURCE: &str = "../node/operator_new.c";
    println!("cargo::rerun-if-changed={SOURCE}");
    for object in cc::Build::new().file(SOURCE).emit_rerun_if_env_changed(false).compile_intermediates() {
        println!("cargo::rustc-link-arg-bins={}", object.display());
    }
    println!("cargo::rustc-link-arg-bins=-Wl,--defsym=_Znwm=moso_operator_new,--defsym=_ZdlPv=_rjem_free");
}
