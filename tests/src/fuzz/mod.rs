//! Fuzzing: a target is a function that takes any bytes, and panics if a decoder or the code behind it breaks a
//! promise. The runner in `src/bin/fuzz.rs` and libFuzzer (`tests/fuzz`) call the same functions.
//!
//! ```text
//! engine.rs mutate.rs               the runner's loop; changes of inputs
//! input.rs reached.rs               helpers of targets: an input as a script; what an input reached
//! peers.rs                          bytes from other nodes
//! records.rs meta.rs                raft messages, commands of the log, stored records
//! store.rs files.rs                 segments of the log, stored values and keys, files
//! api.rs                            requests and replies of the API
//! tokens.rs                         tokens, key sets and documents of issuers
//! ```
//!
//! Where a checksum guards the bytes, the target computes it: otherwise it would refuse every changed input.

mod api;
pub mod engine;
mod files;
mod input;
mod meta;
mod mutate;
mod peers;
mod reached;
mod records;
mod store;
mod tokens;

pub use reached::taken;

use crate::samples::{self, Sample};
use std::path::{Path, PathBuf};

#[derive(Clone, Copy)]
pub struct Target {
    /// Also the name of its folder in the corpus.
    pub name: &'static str,
    /// Panics if something is wrong.
    pub run: fn(&[u8]),
    /// Valid inputs.
    pub seeds: fn() -> Vec<Vec<u8>>,
    /// Bytes that it may hold for any input, plus [`BYTES_PER_BYTE`].
    pub base_bytes: usize,
}

/// Bytes that a target may hold for each byte of its input. The widest decoded item, a job of a submission, takes about
/// 100 bytes for 5; a growing list holds it twice, and the checks copy it.
pub const BYTES_PER_BYTE: usize = 200;

const KIB: usize = 1024;
const MIB: usize = 1024 * KIB;

const fn target(name: &'static str, run: fn(&[u8]), seeds: fn() -> Vec<Vec<u8>>, base_bytes: usize) -> Target {
    Target { name, run, seeds, base_bytes }
}

pub const ALL: [Target; 22] = [
    target("peer_stranger", peers::stranger, peers::stream_seeds, 256 * KIB),
    target("peer_stream", peers::stream, peers::stream_seeds, MIB),
    target("peer_frame", peers::frame, peers::frame_seeds, 256 * KIB),
    target("peer_call", peers::call, || numbered_seeds("call", &peers::BODIES), 256 * KIB),
    target("peer_hints", peers::hints, || seeds_of("call/hint-"), 256 * KIB),
    target("raft_wire", records::wire, || seeds_of("raft/"), 64 * KIB),
    target("command", records::command, || seeds_of("command/"), 64 * KIB),
    target("entry", records::entry, || seeds_of("entry/"), 64 * KIB),
    target("record", records::record, || numbered_seeds("record", &records::KINDS), 64 * KIB),
    target("store_value", store::value, || numbered_seeds("store", &store::VALUES), 64 * KIB),
    target("store_key", store::key, store::key_seeds, 64 * KIB),
    target("log_segments", store::segments, store::segment_seeds, MIB),
    target("identity", files::identity, files::identity_seeds, 256 * KIB),
    target("config", files::config, files::config_seeds, 512 * KIB),
    target("trace", files::trace, files::trace_seeds, 256 * KIB),
    target("meta_command", meta::command, meta::command_seeds, MIB),
    target("meta_record", meta::record, || seeds_of("meta/"), MIB),
    target("api_submit", api::submit, || seeds_of("api/SubmitRequest"), 64 * KIB),
    target("api_worker", api::worker, || seeds_of("api/WorkerFrame"), 64 * KIB),
    target("api_select", api::select, api::select_seeds, 512 * KIB),
    target("api_message", api::message, api::message_seeds, 64 * KIB),
    target("token", tokens::token, tokens::token_seeds, 256 * KIB),
];

pub fn find(name: &str) -> Option<&'static Target> {
    ALL.iter().find(|target| target.name == name)
}

/// Inputs that once found a bug, in a folder for each target.
pub fn corpus() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("fuzz/corpus")
}

/// The inputs in a folder, always in the same order; none if there is no folder.
///
/// # Errors
/// If they cannot be read.
pub fn inputs_in(folder: &Path) -> std::io::Result<Vec<Vec<u8>>> {
    if !folder.exists() {
        return Ok(Vec::new());
    }
    let paths = std::fs::read_dir(folder)?.map(|entry| Ok(entry?.path()));
    let mut paths = paths.collect::<std::io::Result<Vec<_>>>()?;
    paths.sort();
    paths.into_iter().map(std::fs::read).collect()
}

/// The bytes of all samples whose names begin like this.
fn seeds_of(name: &str) -> Vec<Vec<u8>> {
    samples::all().iter().filter(|sample| sample.name.starts_with(name)).map(|sample| sample.bytes.clone()).collect()
}

/// All samples of a kind, each behind a byte that says which of `names` it is.
fn numbered_seeds(kind: &str, names: &[&str]) -> Vec<Vec<u8>> {
    let numbered = |sample: &Sample| {
        let name = sample.name.strip_prefix(kind)?.strip_prefix('/')?;
        let what = name.split_once('-').map_or(name, |(what, _)| what);
        let number = names.iter().position(|known| *known == what).expect("all samples of the kind are listed");
        Some([&[number as u8], sample.bytes.as_slice()].concat())
    };
    samples::all().iter().filter_map(numbered).collect()
}
