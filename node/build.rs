//! Makes RocksDB allocate with jemalloc, which the package's programs must have as their global allocator.
//!
//! The linker replaces C++'s `new` and `delete`, which the other forms of these operators call. C's `malloc` is left
//! alone: jemalloc reads the clock while it starts, so a preloaded library that wraps the clock and calls `malloc`,
//! such as libfaketime, would deadlock the program before `main`.

fn main() {
    // Without such a line, cargo runs the script again whenever a file of the package changes.
    println!("cargo::rerun-if-env-changed=CARGO_CFG_TARGET_OS");
    let target = |key: &str| std::env::var(format!("CARGO_CFG_TARGET_{key}")).unwrap_or_default();
    // Other systems have other linkers, or other names for these operators.
    if target("OS") == "linux" && target("POINTER_WIDTH") == "64" {
        println!("cargo::rustc-link-arg-bins=-Wl,--defsym=_Znwm=_rjem_malloc,--defsym=_ZdlPv=_rjem_free");
    }
}
