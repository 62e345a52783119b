//! The files to which a job writes its standard output and standard error.

use super::cannot;
use bytes::Bytes;
use moso_client::limits::OUTPUT_BYTES_MAX;
use moso_data::overwrite::{StreamFile, Writer};
use moso_data::streams::DISCARDED;
use moso_data::{Input, Result};
use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

/// Where they go, and who writes them.
#[derive(Clone)]
pub struct Wanted {
    pub paths: [Option<PathBuf>; 2],
    pub inputs: Vec<Input>,
    pub writer: Writer,
    /// What tells the job from others that might get the same names.
    pub job: String,
}

/// The open files of an attempt.
#[derive(Default)]
pub struct Streams {
    /// For the standard output and the standard error.
    pub files: [Option<File>; 2],
    kept: Vec<StreamFile>,
}

impl Streams {
    pub fn create(Wanted { paths, inputs, writer, job }: Wanted) -> Result<Streams> {
        let mut streams = Streams::default();
        for (at, path) in paths.iter().enumerate() {
            let Some(path) = path else { continue };
            let file = match &streams.files[0] {
                _ if path == Path::new(DISCARDED) => File::options().write(true).open(path),
                Some(stdout) if paths[0] == paths[1] => stdout.try_clone(),
                _ => {
                    let kept = StreamFile::create(path, &inputs, writer.job(&[&path.to_string_lossy(), &job]))?;
                    let file = kept.file().try_clone();
                    streams.kept.push(kept);
                    file
                }
            };
            streams.files[at] = Some(file.map_err(|error| cannot("write", path, error))?);
        }
        Ok(streams)
    }

    /// Also returns the end of all that the job has printed, with its standard error last, which tells why it failed.
    pub fn close(self, others: &[u8]) -> (Bytes, Result<()>) {
        let mut ends: Vec<Vec<u8>> = self.kept.iter().map(|kept| end_of(kept.file()).unwrap_or_default()).collect();
        ends.insert(if self.files[1].is_some() { 0 } else { ends.len() }, others.to_vec());
        ends.retain(|end| !end.is_empty());
        let last = ends.len().saturating_sub(1);
        ends[..last].iter_mut().filter(|end| !end.ends_with(b"\n")).for_each(|end| end.push(b'\n'));
        let all = Bytes::from(ends.concat());
        let closed = self.kept.into_iter().map(StreamFile::close).fold(Ok(()), Result::and);
        (all.slice(all.len().saturating_sub(OUTPUT_BYTES_MAX)..), closed)
    }
}

fn end_of(file: &File) -> Option<Vec<u8>> {
    let length = file.metadata().ok()?.len();
    let mut end = vec![0; length.min(OUTPUT_BYTES_MAX as u64) as usize];
    let from = length - end.len() as u64;
    file.read_exact_at(&mut end, from).ok().map(|()| end)
}
