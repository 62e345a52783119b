//! The list of a task's input files, as the cluster keeps it. Its first line is JSON that says where the parts are and
//! where the jobs write. Each part is compressed JSON with the files of some consecutive jobs, so that a worker reads
//! only the part that it needs. The stamps of these files follow each part. A
//! task with parameters has parts with their rows instead.

use crate::error::{Error, Result};
use crate::location::Input;
use crate::parameters::{Parameters, Row};
use crate::split::{Events, Jobs, Pieces, SplitRule};
use crate::streams::Streams;
use crate::target::{Target, Targets};
use bytes::Bytes;
use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use moso_client::v1::TaskView;
use moso_client::{Client, Code};
use moso_proto::step::build_file;
use serde::{Deserialize, Serialize};
use std::io::{Read as _, Write as _};
use std::sync::Arc;
use tokio::sync::{Mutex, OnceCell};

/// Maximum number of files in a part, unless a single job has more. A part takes about 50 KiB.
const PART_FILES_MAX: usize = 10_000;
/// A part with parameters ends once its values have this size, bytes.
const PART_VALUE_BYTES: usize = 1 << 20;
/// Maximum length of the first line, bytes: enough for all parts of the longest list.
const HEAD_BYTES: u64 = 128 << 10;
/// Maximum size of the words in a [`Source`], bytes, because they are in the first line.
const SOURCE_BYTES_MAX: usize = 32 << 10;
/// Maximum size of an unpacked part, bytes. A larger one is damaged.
const PART_BYTES_MAX: u64 = 256 << 20;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Head {
    /// The number of files. The key tells manifests from other files that are kept for a task.
    moso_files: u64,
    /// The first job of each part, and where the part begins and ends after the first line.
    parts: Vec<(u32, u64, u64)>,
    #[serde(flatten)]
    targets: Targets,
    source: Option<Source>,
    /// Each part is a pair: the files of its jobs, and their events.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    has_events: bool,
    /// For each part, where its stamps end. Empty: no file has one.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    stamps: Vec<u64>,
    /// The names of the parameters, and the parts with their rows.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    columns: Vec<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    rows: Vec<(u32, u64, u64)>,
    /// Where the [`Pieces`] begin and end, if a retry has cut jobs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pieces: Option<(u64, u64)>,
}

/// Where a task has found its files, to look there again for new ones.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Source {
    /// Words for [`find`](crate::find) that mean the same in every working directory.
    pub words: Vec<String>,
    #[serde(rename = "portion")]
    pub rule: SplitRule,
    /// The manifest keeps the files' identities, by which a watch knows those that were renamed.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_watched: bool,
}

impl Source {
    /// Whether a manifest keeps it.
    pub fn fits(&self) -> bool {
        self.words.iter().map(String::len).sum::<usize>() < SOURCE_BYTES_MAX
    }
}

/// The files of consecutive jobs, and their events if these are counted.
type Part = Arc<(Vec<Vec<Input>>, Vec<Events>)>;

/// The parameters of consecutive jobs.
type Rows = Arc<Vec<Vec<String>>>;

const IN_MEMORY: &str = "strings and numbers can always be written to memory";

fn pack(value: &impl Serialize, out: &mut Vec<u8>) {
    let mut packed = GzEncoder::new(out, Compression::fast());
    // In one piece, because each write costs the encoder a microsecond.
    packed.write_all(&serde_json::to_vec(value).expect(IN_MEMORY)).expect(IN_MEMORY);
    packed.finish().expect(IN_MEMORY);
}

/// Encodes the manifest of these jobs.
pub(crate) fn write(jobs: &Jobs, targets: Targets, source: Option<Source>) -> Bytes {
    let (mut parts, mut stamps, mut body) = (Vec::new(), Vec::new(), Vec::new());
    let has_stamps = jobs.inputs.iter().any(|input| input.stamp.modified_ms > 0 || input.stamp.identity > 0);
    let is_watched = source.as_ref().is_some_and(|source| source.is_watched);
    let mut first = 0;
    while let rest @ [start, ..] = &jobs.ranges[first..] {
        let fit =
            rest.iter().take(PART_FILES_MAX).take_while(|job| job.end - start.start <= PART_FILES_MAX).count().max(1);
        let files: Vec<&[Input]> = rest[..fit].iter().map(|job| &jobs.inputs[job.clone()]).collect();
        let at = body.len() as u64;
        match jobs.events.get(first..first + fit) {
            Some(events) => pack(&(&files, events), &mut body),
            None => pack(&files, &mut body),
        }
        parts.push((first as u32, at, body.len() as u64));
        if has_stamps {
            let stored = |input: &Input| {
                (input.stamp.modified_ms, if is_watched || !input.is_path() { input.stamp.identity } else { 0 })
            };
            pack(&files.iter().copied().flatten().map(stored).collect::<Vec<_>>(), &mut body);
            stamps.push(body.len() as u64);
        }
        first += fit;
    }
    let (source, rows) = (source.filter(Source::fits), pack_rows(&jobs.parameters, &mut body));
    let pieces = (jobs.pieces != Pieces::default()).then(|| {
        let at = body.len() as u64;
        pack(&jobs.pieces, &mut body);
        (at, body.len() as u64)
    });
    let head = Head {
        moso_files: jobs.inputs.len() as u64,
        parts,
        targets,
        source,
        has_events: !jobs.events.is_empty(),
        stamps,
        columns: jobs.parameters.names().to_vec(),
        rows,
        pieces,
    };
    let mut file = serde_json::to_vec(&head).expect(IN_MEMORY);
    file.push(b'\n');
    file.append(&mut body);
    file.into()
}

/// Returns the first job of each part, and where the part begins and ends.
fn pack_rows(parameters: &Parameters, out: &mut Vec<u8>) -> Vec<(u32, u64, u64)> {
    let (mut parts, mut rows, mut bytes) = (Vec::new(), Vec::new(), 0);
    for index in 0..parameters.len() {
        rows.push(parameters.values(index).collect::<Vec<_>>());
        bytes += parameters.values(index).map(str::len).sum::<usize>();
        if rows.len() == PART_FILES_MAX || bytes >= PART_VALUE_BYTES || index + 1 == parameters.len() {
            let at = out.len() as u64;
            pack(&rows, out);
            parts.push(((index + 1 - rows.len()) as u32, at, out.len() as u64));
            (rows, bytes) = (Vec::new(), 0);
        }
    }
    parts
}

/// The input files of a task's jobs and the location of their outputs, read from the cluster as they are needed.
pub struct Manifest {
    client: Client,
    name: String,
    head: Head,
    /// Offset of the first part.
    start: u64,
    /// The part that was read last, with its number. Most jobs of a worker are in the same part.
    last: Mutex<Option<(usize, Part)>>,
    last_rows: Mutex<Option<(usize, Rows)>>,
    pieces: OnceCell<Pieces>,
}

impl Manifest {
    /// Opens the manifest that a job's body names.
    ///
    /// # Errors
    /// If the cluster does not have the file, or if it is not a manifest.
    pub async fn open(client: &Client, name: &str) -> Result<Manifest> {
        let begin = client.get_file(name, 0, HEAD_BYTES).await?;
        let (head, start) =
            read_head(&begin).ok_or_else(|| Error::Damaged(format!("the upload {name} is not a valid file list")))?;
        let (last, last_rows, pieces) = Default::default();
        Ok(Manifest { client: client.clone(), name: name.to_owned(), head, start, last, last_rows, pieces })
    }

    /// The manifest of a task: the longest, if the task was extended. `None`: the cluster keeps none for it.
    ///
    /// # Errors
    /// If a call of the cluster fails.
    pub async fn of_task(client: &Client, task: u64) -> Result<Option<Manifest>> {
        Manifest::of(client, &client.task(task).await?).await
    }

    pub(crate) async fn of(client: &Client, task: &TaskView) -> Result<Option<Manifest>> {
        let names = match task.steps.is_empty() {
            true => client.files_of(task.task_id).await?.into_iter().map(|file| file.name).collect(),
            false => task.files.clone(),
        };
        let mut longest: Option<Manifest> = None;
        // Each job may have stored a result.
        for name in names.iter().filter(|name| **name != build_file(task.task_id) && !name.starts_with("value.")) {
            let found = match Manifest::open(client, name).await {
                // The task's bundle.
                Err(Error::Damaged(_)) => continue,
                // The lists of a plain task expire one by one.
                Err(Error::Cluster(error)) if task.steps.is_empty() && error.code() == Some(Code::NotFound) => continue,
                found => found?,
            };
            longest = longest.into_iter().chain([found]).max_by_key(|manifest| manifest.head.moso_files);
        }
        Ok(longest)
    }

    /// Where the jobs write.
    pub fn output(&self) -> Option<&Target> {
        self.head.targets.output.as_ref()
    }

    /// Where they write their further outputs, each with its label.
    pub fn extra_outputs(&self) -> impl Iterator<Item = (&str, &Target)> {
        self.head.targets.extra.iter().map(|(label, target)| (label.as_str(), target))
    }

    /// The input files of the job at this position in the task.
    ///
    /// # Errors
    /// If the manifest cannot be read, or has no such job.
    pub async fn job(&self, index: u32) -> Result<Vec<Input>> {
        if !self.has_inputs() {
            return Ok(Vec::new());
        }
        let (part, at) = self.part_of(index).await?;
        Ok(part.0[at].clone())
    }

    /// The events of the job at this position. `None`: the task's files are not split by events.
    ///
    /// # Errors
    /// The same as [`job`](Self::job).
    pub async fn events(&self, index: u32) -> Result<Option<Events>> {
        if !self.head.has_events {
            return Ok(None);
        }
        self.part_of(index).await.map(|(part, at)| part.1.get(at).copied())
    }

    /// For a job that a retry has cut out of a larger one: the position of that job, and the number of its files that
    /// come before this job's. `None`: it is no such piece.
    ///
    /// # Errors
    /// If the manifest cannot be read.
    pub async fn origin(&self, index: u32) -> Result<Option<(u32, u32)>> {
        Ok(self.pieces().await?.origins.get(&index).copied())
    }

    async fn pieces(&self) -> Result<&Pieces> {
        let read = || async {
            let Some((at, end)) = self.head.pieces else { return Ok(Pieces::default()) };
            unpack(&self.client.get_file(&self.name, self.start.saturating_add(at), end.saturating_sub(at)).await?)
        };
        self.pieces.get_or_try_init(read).await
    }

    /// Where the jobs' standard output and standard error go.
    pub fn streams(&self) -> &Streams {
        &self.head.targets.streams
    }

    /// The names of the jobs' parameters.
    pub fn columns(&self) -> &[String] {
        &self.head.columns
    }

    /// The parameters of the job at this position.
    ///
    /// # Errors
    /// The same as [`job`](Self::job).
    pub async fn parameters(&self, index: u32) -> Result<Row> {
        let Some(number) = self.head.rows.partition_point(|&(first, ..)| first <= index).checked_sub(1) else {
            return Ok(Row::new());
        };
        let rows = self.rows(number).await?;
        let values = rows.get((index - self.head.rows[number].0) as usize);
        let values = values.ok_or_else(|| Error::Damaged(format!("the parameter table has no row for job {index}")))?;
        Ok(self.head.columns.iter().cloned().zip(values.iter().cloned()).collect())
    }

    async fn rows(&self, number: usize) -> Result<Rows> {
        let mut last = self.last_rows.lock().await;
        if let Some((_, rows)) = last.as_ref().filter(|(found, _)| *found == number) {
            return Ok(rows.clone());
        }
        let (_, at, end) = self.head.rows[number];
        let packed = self.client.get_file(&self.name, self.start.saturating_add(at), end.saturating_sub(at)).await?;
        Ok(last.insert((number, Arc::new(unpack(&packed)?))).1.clone())
    }

    /// The part with a job, and the job's position there.
    async fn part_of(&self, index: u32) -> Result<(Part, usize)> {
        let missing = || Error::Damaged(format!("the task's file list has no entry for job {index}"));
        let number =
            self.head.parts.partition_point(|&(first, ..)| first <= index).checked_sub(1).ok_or_else(missing)?;
        let (part, at) = (self.part(number).await?, (index - self.head.parts[number].0) as usize);
        if at < part.0.len() { Ok((part, at)) } else { Err(missing()) }
    }

    pub(crate) fn has_inputs(&self) -> bool {
        // A task that watches may have found none yet.
        !self.head.parts.is_empty() || self.head.source.is_some()
    }

    pub(crate) fn targets(&self) -> &Targets {
        &self.head.targets
    }

    pub(crate) fn source(&self) -> Option<&Source> {
        self.head.source.as_ref()
    }

    /// All jobs that read files, and the parameters of others.
    pub(crate) async fn jobs(&self) -> Result<Jobs> {
        let mut jobs = Jobs { pieces: self.pieces().await?.clone(), ..Jobs::default() };
        for number in 0..self.head.parts.len() {
            let part = self.part(number).await?;
            part.0.iter().enumerate().for_each(|(at, files)| jobs.push(files, part.1.get(at).copied()));
        }
        if !self.head.columns.is_empty() {
            jobs.parameters = Parameters::new(&self.head.columns)?;
        }
        for number in 0..self.head.rows.len() {
            self.rows(number).await?.iter().try_for_each(|row| jobs.parameters.push(row))?;
        }
        Ok(jobs)
    }

    async fn part(&self, number: usize) -> Result<Part> {
        let mut last = self.last.lock().await;
        if let Some((_, part)) = last.as_ref().filter(|(found, _)| *found == number) {
            return Ok(part.clone());
        }
        let (_, at, end) = self.head.parts[number];
        let all = self.head.stamps.get(number).map_or(end, |stamps| end.max(*stamps));
        let packed = self.client.get_file(&self.name, self.start.saturating_add(at), all.saturating_sub(at)).await?;
        let (files, stamps) = packed.split_at(packed.len().min(end.saturating_sub(at) as usize));
        let part = read_part(files, stamps, self.head.has_events)?;
        *last = Some((number, part.clone()));
        Ok(part)
    }
}

fn read_head(begin: &[u8]) -> Option<(Head, u64)> {
    let end = begin.iter().position(|&byte| byte == b'\n')?;
    Some((serde_json::from_slice(&begin[..end]).ok()?, end as u64 + 1))
}

fn read_part(files: &[u8], stamps: &[u8], has_events: bool) -> Result<Part> {
    let mut part: (Vec<Vec<Input>>, _) = if has_events { unpack(files)? } else { (unpack(files)?, Vec::new()) };
    let stamps: Vec<(u64, u64)> = if stamps.is_empty() { Vec::new() } else { unpack(stamps)? };
    for (input, (modified_ms, identity)) in part.0.iter_mut().flatten().zip(stamps) {
        (input.stamp.modified_ms, input.stamp.identity) = (modified_ms, identity);
    }
    Ok(Arc::new(part))
}

fn unpack<T: serde::de::DeserializeOwned>(packed: &[u8]) -> Result<T> {
    let mut text = Vec::new();
    let unpacked = GzDecoder::new(packed).take(PART_BYTES_MAX).read_to_end(&mut text);
    let value = unpacked.and_then(|_| Ok(serde_json::from_slice(&text)?));
    value.map_err(|error| Error::Damaged(format!("the task's file list is damaged: {error}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_takes_some_bytes() {
        let path = |n| format!("/eos/data/2026/run7/events_{n:07}.root");
        let inputs: Vec<Input> = (0..100_000).map(|n| Input::new(path(n), 2_000_000_000 + n)).collect();
        let jobs: Vec<_> = (0..10_000).map(|job| job * 10..job * 10 + 10).collect();
        let file = write(
            &Jobs { inputs: inputs.clone(), ranges: jobs, count: 10_000, ..Jobs::default() },
            Targets::default(),
            None,
        );
        assert!(file.len() < 1_200_000, "{} bytes", file.len());
        let (head, start) = read_head(&file[..HEAD_BYTES as usize]).unwrap();
        assert_eq!((head.moso_files, head.parts.len()), (100_000, 10));
        let (first, at, end) = head.parts[7];
        let part = GzDecoder::new(&file[(start + at) as usize..(start + end) as usize]);
        let part: Vec<Vec<Input>> = serde_json::from_reader(part).unwrap();
        assert_eq!((first, &part[3][..]), (7_000, &inputs[70_030..70_040]));
        assert!(read_head(b"\x1f\x8b archive\n").is_none());
    }

    #[test]
    fn the_manifest_of_version_0_2_is_read_and_written_alike() {
        let sample = include_bytes!("../../../tests/formats/v0.2/files/list.bin");
        let read = |file: &[u8]| {
            let (head, start) = read_head(file).unwrap();
            (head, read_part(&file[start as usize..], &[], false).unwrap())
        };
        let (head, part) = read(sample);
        let inputs: Vec<Input> = (1..=5).map(|n| Input::new(format!("/data/run7/part{n}.txt"), 8 * n)).collect();
        assert_eq!(part.0, [&inputs[..2], &inputs[2..4], &inputs[4..]]);

        let mut jobs = Jobs::default();
        jobs.add(inputs, SplitRule::files(2)).unwrap();
        let source = Source { words: vec!["/data/run7".into()], rule: SplitRule::files(2), is_watched: false };
        let targets = Targets { output: Target::parse("file:/data/out7", true).ok(), ..Targets::default() };
        let written = write(&jobs, targets, Some(source));
        assert_eq!(read(&written), (head, part));
        assert_eq!(written.split(|byte| *byte == b'\n').next(), sample.split(|byte| *byte == b'\n').next());
    }
}
