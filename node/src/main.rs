//! `moso-node`: one node of a moso cluster.

/// RocksDB uses it too.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

fn main() -> std::process::ExitCode {
    moso_node::program::main(std::env::args_os())
}
