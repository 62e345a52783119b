//! A sample of everything that is stored or sent, as the newest version wrote it to `tests/formats`, and functions that
//! read and write them. `tests/formats.rs` checks the folders of all versions, and the fuzz targets start from the
//! newest one.

mod api;
mod calls;
pub mod exchanges;
pub(crate) mod files;
pub(crate) mod meta;
pub(crate) mod peers;
mod records;
mod redo;
mod schedules;
mod scouts;
mod segments;
mod slices;
mod state;

pub use api::MESSAGES;
pub use records::submit_to;
pub use segments::write_folder;

use moso_queue::base::codec::encode_value;
use moso_queue::machine::tables::{FailedStarts, Setbacks};
use moso_queue::records::command::{Amend, Command, JobResult, Outcome, Rerun, Submit, Update};
use moso_queue::records::origin::{Origin, Trace, UniqueKey};
use moso_queue::records::workflow::{Outputs, Reopened};
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

/// Folders of a version that hold files exactly as its programs wrote them, instead of samples.
const RAW: [&str; 4] = ["files", "history", "node", "objects"];

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Sample {
    /// `KIND/TYPE` or `KIND/TYPE-DETAIL`. Kind and type say how it is read.
    pub name: String,
    pub bytes: Vec<u8>,
    /// The value, every field with its name.
    pub text: String,
}

/// Names and bytes of the samples that this version adds. Remove them once `MOSO_WRITE_FORMATS` has written them to the
/// folder of this version.
fn added() -> Vec<(&'static str, Vec<u8>)> {
    let returned = |outcome| JobResult { seq: 2, attempt: 1, outcome, report: None, then: None };
    let results =
        [Outcome::Declined, Outcome::NotStarted, Outcome::Postponed { delay_ms: 30_000 }].map(returned).into();
    let key =
        UniqueKey { key: "cat.png".into(), owner: "anna".into(), queue: "images".into(), body_type: "resize".into() };
    let trace = Trace { parent: "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01".into(), state: "a=1".into() };
    let keyed = Submit { origin: Origin::new(Some(key), Some(trace)), array: 1, ..Submit::default() };
    let keyed = Command::Submit(keyed.into());
    let seen = Outputs { jobs: 4, last_ms: 1_800_000_000_000, succeeded: Some(true) };
    let body_types = vec![(moso_proto::step::Role::Work, "command with files".into())];
    let amend = Some(Amend { body_types, ..Amend::default() }.into());
    let retyped = Rerun {
        round: 3,
        task: 1,
        ended: None,
        jobs: Vec::new(),
        attempts: 0,
        actor: "anna".into(),
        amend,
        outputs: Default::default(),
    };
    let limited = Submit { max_running: 20, array: 1_000, ..Submit::default() };
    let overlapping = Submit { allows_overlap: true, array: 1, ..Submit::default() };
    vec![
        ("command/results-returned", Command::Results { session: 7, results }.to_bytes()),
        ("command/again-body_type", Command::Rerun(retyped.into()).to_bytes()),
        ("command/submit-origin", keyed.to_bytes()),
        ("record/task-origin", records::task_of(&keyed)),
        (
            "command/update-parent_ended",
            Command::Update(Update::ParentEnded { round: 3, task: 1, seen }.into()).to_bytes(),
        ),
        ("command/submit-limit", Command::Submit(limited.into()).to_bytes()),
        (
            "command/update-arrived-ahead",
            Command::Update(Update::ArrivedAhead { task: 1, jobs: vec![(2, 5)] }.into()).to_bytes(),
        ),
        ("command/update-limit", Command::Update(Update::MaxRunning { task: 1, max_running: 5 }.into()).to_bytes()),
        ("command/update-resumed", Command::Update(Update::Resumed(Reopened { task: 1, round: 3 }).into()).to_bytes()),
        ("command/submit-overlap", Command::Submit(overlapping.into()).to_bytes()),
        (
            "record/setbacks",
            encode_value(&Setbacks {
                seq: 2,
                ignored: 5,
                returns: 4,
                obstacle: "no space".into(),
                lost_workers: 3,
                postponements: 1,
            }),
        ),
        ("record/failed_starts", encode_value(&FailedStarts { task: 1, count: 4, since_ms: 1_800_000_000_000 })),
    ]
}

/// All samples of this version.
pub fn all() -> &'static [Sample] {
    static ALL: LazyLock<Vec<Sample>> = LazyLock::new(|| {
        let (_, newest) = versions().pop().expect("a version was released");
        let mut samples = read_folder(&newest);
        let added = added()
            .into_iter()
            .chain(schedules::samples())
            .chain(redo::samples())
            .chain(scouts::samples())
            .chain(slices::samples())
            .chain(state::samples())
            .map(|(name, bytes)| (name.to_owned(), bytes));
        for (name, bytes) in added.chain(exchanges::samples()) {
            if samples.iter().all(|written| written.name != name) {
                let text = read(&name, &bytes).expect("what was just written can be read").text;
                samples.push(Sample { name, bytes, text });
            }
        }
        samples
    });
    &ALL
}

pub fn bytes_of(name: &str) -> Vec<u8> {
    let sample = all().iter().find(|sample| sample.name == name);
    sample.unwrap_or_else(|| panic!("no sample {name}")).bytes.clone()
}

/// The folder with a folder for each version.
pub fn folder() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("formats")
}

/// The names and paths in a folder.
fn list(folder: &Path) -> impl Iterator<Item = (String, PathBuf)> {
    let entries = std::fs::read_dir(folder).expect("the folders of formats can be read");
    entries.map(|entry| {
        let entry = entry.expect("the folders of formats can be read");
        (entry.file_name().to_string_lossy().into_owned(), entry.path())
    })
}

/// The folder of each version, oldest first.
pub fn versions() -> Vec<(Vec<u32>, PathBuf)> {
    let numbers = |name: &str| -> Option<Vec<u32>> {
        name.strip_prefix('v')?.split('.').map(|number| number.parse().ok()).collect()
    };
    let version = |(name, path): (String, PathBuf)| {
        (numbers(&name).unwrap_or_else(|| panic!("{name} is not named as a version")), path)
    };
    let mut versions: Vec<(Vec<u32>, PathBuf)> = list(&folder()).map(version).collect();
    versions.sort();
    versions
}

/// The samples in the folder of a version, by name.
pub fn read_folder(version: &Path) -> Vec<Sample> {
    let mut samples = Vec::new();
    for (kind, folder) in list(version).filter(|(kind, _)| !RAW.contains(&kind.as_str())) {
        samples.extend(list(&folder).map(|(file, path)| {
            let content = std::fs::read_to_string(path).expect("a sample is text");
            parse(format!("{kind}/{}", file.trim_end_matches(".txt")), &content)
        }));
    }
    samples.sort_by(|a, b| a.name.cmp(&b.name));
    samples
}

/// A file has the bytes in hexadecimal, with a line like `00 * 4096` for a run; an empty line; the value.
fn parse(name: String, content: &str) -> Sample {
    let parts = content.strip_prefix('\n').map(|text| ("", text)).or_else(|| content.split_once("\n\n"));
    let (hex, text) = parts.expect("an empty line comes before the value");
    let byte = |word: &str| u8::from_str_radix(word, 16).expect("bytes are hexadecimal");
    let mut bytes = Vec::new();
    for line in hex.lines() {
        match line.split_once(" * ") {
            Some((word, count)) => bytes.resize(bytes.len() + count.parse::<usize>().expect("a count"), byte(word)),
            None => bytes.extend(line.split_whitespace().map(byte)),
        }
    }
    Sample { name, bytes, text: text.to_owned() }
}

/// The value in a sample.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Value {
    /// Every field with its name.
    pub text: String,
    /// The value encoded again. `None`: there is no function that encodes the whole.
    pub bytes: Option<Vec<u8>>,
}

impl Value {
    fn new(value: &impl std::fmt::Debug, bytes: impl Into<Vec<u8>>) -> Value {
        Value { bytes: Some(bytes.into()), ..Value::read_only(value) }
    }

    fn read_only(value: &impl std::fmt::Debug) -> Value {
        Value { text: format!("{value:#?}\n"), bytes: None }
    }
}

/// Reads a sample of this name.
///
/// # Errors
/// The message of the code that reads it.
pub fn read(name: &str, bytes: &[u8]) -> Result<Value, String> {
    let (kind, name) = name.split_once('/').ok_or_else(|| format!("{name}: no kind"))?;
    let what = name.split_once('-').map_or(name, |(what, _)| what);
    match kind {
        "command" => records::read_command(bytes),
        "entry" => records::read_commands(bytes),
        "record" => records::read_record(what, bytes),
        "raft" => records::read_raft(what, bytes),
        "store" => segments::read_value(what, bytes),
        "state" => state::read(what, bytes),
        "log" => segments::read_segment(bytes),
        "file" => files::read(what, bytes),
        "peer" => peers::read(bytes),
        "call" => calls::read(what, bytes),
        "meta" => meta::read(what, bytes),
        "api" => api::read(what, bytes),
        _ => Err(format!("unknown kind {kind:?}")),
    }
}

fn unknown(what: &str) -> String {
    format!("unknown type {what:?}")
}
