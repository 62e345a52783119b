//! A sample of everything that is stored or sent, from `tests/formats`, and functions that read and write them.
//! `tests/formats.rs` checks the folders of all versions, and the fuzz targets start from the newest samples.

mod api;
mod calls;
pub(crate) mod files;
pub(crate) mod meta;
pub(crate) mod peers;
mod records;
mod segments;
mod state;

pub use api::MESSAGES;
pub use records::submit_to;
pub use segments::write_folder;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

/// The beginnings of the names of those folders of a version that hold files exactly as its programs wrote them, instead of samples.
const RAW: [&str; 5] = ["cluster", "files", "history", "node", "objects"];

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
    Vec::new()
}

/// The newest sample of each name.
pub fn all() -> &'static [Sample] {
    static ALL: LazyLock<Vec<Sample>> = LazyLock::new(|| {
        let written = versions().into_iter().flat_map(|(_, folder)| read_folder(&folder));
        let mut samples: BTreeMap<_, _> = written.map(|sample| (sample.name.clone(), sample)).collect();
        for (name, bytes) in added() {
            let text = read(name, &bytes).expect("what was just written can be read").text;
            samples.insert(name.to_owned(), Sample { name: name.to_owned(), bytes, text });
        }
        samples.into_values().collect()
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
    let mut versions: Vec<(Vec<u32>, PathBuf)> =
        list(&folder()).filter(|(name, _)| name != "recorder").map(version).collect();
    versions.sort();
    versions
}

/// The samples in the folder of a version, by name.
pub fn read_folder(version: &Path) -> Vec<Sample> {
    let mut samples = Vec::new();
    for (kind, folder) in list(version).filter(|(kind, _)| !RAW.iter().any(|raw| kind.starts_with(raw))) {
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
