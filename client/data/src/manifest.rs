//! The list of a task's input files, as the cluster keeps it: a line that says where its parts are and where the jobs write, and
//! the parts, each with the files of some consecutive jobs. A worker reads only the part that it needs.

use super::Input;
use super::cut::Portion;
use super::target::Target;
use anyhow::{Context, Result, bail};
use bytes::Bytes;
use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use moso_client::Client;
use serde::{Deserialize, Serialize};
use std::io::{Read as _, Write as _};
use std::ops::Range;
use std::sync::Arc;
use tokio::sync::Mutex;

/// Files in a part, unless a single job has more. A part takes some 50 KiB.
const PART_FILES: usize = 10_000;
/// Bytes in which the first line must end: enough for all parts of the longest list.
const HEAD_BYTES: u64 = 128 << 10;
/// Bytes of the words in a [`Source`].
const SOURCE_BYTES_MAX: usize = 32 << 10;
/// Bytes of a part when it is read. Longer ones are damaged.
const PART_BYTES_MAX: u64 = 256 << 20;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Head {
    /// Tells lists from other files that are kept for a task.
    moso_files: u64,
    /// The first job of each part, and where the part begins and ends after the first line.
    parts: Vec<(u32, u64, u64)>,
    output: Option<Target>,
    source: Option<Source>,
}

/// Where a task has found its files, to look there again for new ones.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Source {
    /// For [`find`](super::find::find), whatever the folder is in which it runs.
    pub words: Vec<String>,
    pub portion: Portion,
}

/// Files of consecutive jobs.
pub type Part = Arc<Vec<Vec<Input>>>;

/// Writes the list for jobs that read these ranges of the files.
pub fn write(inputs: &[Input], jobs: &[Range<usize>], output: Option<Target>, source: Option<Source>) -> Result<Bytes> {
    let (mut parts, mut body) = (Vec::new(), Vec::new());
    let mut first = 0;
    while first < jobs.len() {
        let start = jobs[first].start;
        let fits = jobs[first..].iter().take_while(|job| job.end - start <= PART_FILES).count().max(1);
        let files: Vec<&[Input]> = jobs[first..first + fits].iter().map(|job| &inputs[job.clone()]).collect();
        let at = body.len() as u64;
        let mut packed = GzEncoder::new(&mut body, Compression::fast());
        // In one piece: each write costs the packer a microsecond.
        packed.write_all(&serde_json::to_vec(&files)?)?;
        packed.finish()?;
        parts.push((u32::try_from(first)?, at, body.len() as u64));
        first += fits;
    }
    // The first line must be short.
    let source = source.filter(|source| source.words.iter().map(String::len).sum::<usize>() < SOURCE_BYTES_MAX);
    let mut file = serde_json::to_vec(&Head { moso_files: inputs.len() as u64, parts, output, source })?;
    file.write_all(b"\n")?;
    file.append(&mut body);
    Ok(file.into())
}

/// A list in the cluster.
pub struct List {
    client: Client,
    name: String,
    head: Head,
    /// Where the parts begin.
    start: u64,
    /// The part that was read last, with its number: most jobs of a worker are in the same.
    last: Mutex<Option<(usize, Part)>>,
}

impl List {
    pub async fn open(client: &Client, name: &str) -> Result<List> {
        let begin = client.get_file(name, 0, HEAD_BYTES).await?;
        let Some((head, start)) = read_head(&begin) else { bail!("{name} is not a list of files") };
        Ok(List { client: client.clone(), name: name.to_owned(), head, start, last: Mutex::default() })
    }

    /// The list of a task's input files, if it has any: the longest, if more were added later.
    pub async fn of_task(client: &Client, task: u64) -> Result<Option<List>> {
        let mut longest: Option<List> = None;
        for file in client.files_of(task).await? {
            let found = List::open(client, &file.name).await.ok();
            let files = |list: &List| list.head.moso_files;
            longest = longest.into_iter().chain(found).max_by_key(files);
        }
        Ok(longest)
    }

    /// All files, and those of each job.
    pub async fn all(&self) -> Result<(Vec<Input>, Vec<Range<usize>>)> {
        let (mut inputs, mut jobs) = (Vec::new(), Vec::new());
        for number in 0..self.parts() {
            for job in &*self.part(number).await?.1 {
                jobs.push(inputs.len()..inputs.len() + job.len());
                inputs.extend_from_slice(job);
            }
        }
        Ok((inputs, jobs))
    }

    pub fn source(&self) -> Option<&Source> {
        self.head.source.as_ref()
    }

    pub fn parts(&self) -> usize {
        self.head.parts.len()
    }

    /// Where the jobs write.
    pub fn output(&self) -> Option<&Target> {
        self.head.output.as_ref()
    }

    /// The first job of a part, and the files of its jobs.
    pub async fn part(&self, number: usize) -> Result<(u32, Part)> {
        let &(first, at, end) = self.head.parts.get(number).context("the list has no such part")?;
        let mut last = self.last.lock().await;
        if let Some((_, part)) = last.as_ref().filter(|(found, _)| *found == number) {
            return Ok((first, part.clone()));
        }
        let packed = self.client.get_file(&self.name, self.start + at, end.saturating_sub(at)).await?;
        let mut text = Vec::new();
        GzDecoder::new(&*packed).take(PART_BYTES_MAX).read_to_end(&mut text)?;
        let part: Part = serde_json::from_slice(&text).context("the list of files is damaged")?;
        *last = Some((number, part.clone()));
        Ok((first, part))
    }

    /// The files of a job.
    pub async fn job(&self, index: u32) -> Result<Vec<Input>> {
        if self.head.parts.is_empty() {
            return Ok(Vec::new());
        }
        let number = self.head.parts.partition_point(|&(first, ..)| first <= index).saturating_sub(1);
        let (first, part) = self.part(number).await?;
        let files = part.get((index - first) as usize);
        Ok(files.with_context(|| format!("the list of files ends before job {index}"))?.clone())
    }
}

fn read_head(begin: &[u8]) -> Option<(Head, u64)> {
    let end = begin.iter().position(|&byte| byte == b'\n')?;
    Some((serde_json::from_slice(&begin[..end]).ok()?, end as u64 + 1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_takes_some_bytes() {
        let path = |n| format!("/eos/data/2026/run7/events_{n:07}.root");
        let inputs: Vec<Input> = (0..100_000).map(|n| Input { path: path(n), bytes: 2_000_000_000 + n }).collect();
        let jobs: Vec<_> = (0..10_000).map(|job| job * 10..job * 10 + 10).collect();
        let file = write(&inputs, &jobs, None, None).unwrap();
        assert!(file.len() < 1_200_000, "{} bytes", file.len());
        let (head, start) = read_head(&file[..HEAD_BYTES as usize]).unwrap();
        assert_eq!((head.moso_files, head.parts.len()), (100_000, 10));
        let (first, at, end) = head.parts[7];
        let part = GzDecoder::new(&file[(start + at) as usize..(start + end) as usize]);
        let part: Vec<Vec<Input>> = serde_json::from_reader(part).unwrap();
        assert_eq!((first, &part[3][..]), (7_000, &inputs[70_030..70_040]));
        assert!(read_head(b"\x1f\x8b archive\n").is_none());
    }
}
