//! The files to which a job writes its standard output and standard error.
//!
//! The job gets pipes, which a thread copies to the files. Given a file itself, `echo > /dev/stderr` would empty it.

use super::cannot;
use crate::outage::may_go_on_blocking;
use bytes::Bytes;
use moso_client::limits::OUTPUT_BYTES_MAX;
use moso_client::{Job, LiveOutput};
use moso_data::overwrite::{ClosedStream, StreamFile, Writer};
use moso_data::streams::DISCARDED;
use moso_data::{Input, Result};
use std::fs::File;
use std::io::{self, Read as _, Write as _};
use std::os::fd::OwnedFd;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

/// Maximum time for copying what is left in a pipe. Only a process that has escaped from the job keeps it open longer.
const DRAIN: Duration = Duration::from_secs(120);
/// Bytes that are copied at a time: what a pipe holds.
const PART_BYTES: usize = 64 << 10;

/// Where they go, and who writes them.
#[derive(Clone)]
pub struct Wanted {
    pub paths: [Option<PathBuf>; 2],
    pub inputs: Vec<Input>,
    pub writer: Writer,
    /// What tells the job from others that might get the same names.
    pub input: String,
}

/// The open files of an attempt.
#[derive(Default)]
pub struct Streams {
    /// What the job gets as its standard output and its standard error.
    pub files: [Option<File>; 2],
    copies: Vec<Copy>,
}

struct Copy {
    to: StreamFile,
    path: PathBuf,
    thread: JoinHandle<io::Result<()>>,
}

impl Copy {
    /// Also returns the pipe.
    fn start(to: StreamFile, path: &Path, live: LiveOutput) -> io::Result<(Copy, File)> {
        let ((mut printed, pipe), mut file) = (io::pipe()?, to.file().try_clone()?);
        // Not `io::copy`, whose `splice` locks the pipe while the file system is slow.
        let copy = move || {
            let mut part = vec![0; PART_BYTES];
            loop {
                match printed.read(&mut part) {
                    Ok(0) => return Ok(()),
                    Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                    read => {
                        let bytes = &part[..read?];
                        live.append(bytes);
                        file.write_all(bytes)?;
                    }
                }
            }
        };
        let thread = std::thread::Builder::new().name("stream".into()).spawn(copy)?;
        Ok((Copy { to, path: path.to_owned(), thread }, OwnedFd::from(pipe).into()))
    }

    /// Also returns the end of the file.
    fn close(self) -> (Vec<u8>, Result<ClosedStream>) {
        let began = Instant::now();
        while !self.thread.is_finished() && began.elapsed() < DRAIN {
            std::thread::sleep(began.elapsed().min(Duration::from_millis(100)));
        }
        let copied = self.thread.is_finished().then(|| self.thread.join().ok()).flatten();
        let copied =
            copied.unwrap_or_else(|| Err(io::Error::other("a process left behind by the job is still writing to it")));
        let copied = copied.map_err(|error| cannot("write", &self.path, error));
        (end_of(self.to.file()).unwrap_or_default(), copied.and(self.to.close_unconfirmed()))
    }
}

impl Streams {
    pub fn create(Wanted { paths, inputs, writer, input }: Wanted, job: &Job) -> Result<Streams> {
        let (mut streams, is_current) = (Streams::default(), || may_go_on_blocking(job));
        for (at, path) in paths.iter().enumerate() {
            let Some(path) = path else { continue };
            let file = match &streams.files[0] {
                _ if path == Path::new(DISCARDED) => File::options().write(true).open(path),
                Some(stdout) if paths[0] == paths[1] => stdout.try_clone(),
                _ => {
                    let writer = writer.job(&[&path.to_string_lossy(), &input]);
                    let started = Copy::start(
                        StreamFile::create(path, &inputs, writer, job.id, is_current)?,
                        path,
                        job.live_output(),
                    );
                    started.map(|(copy, pipe)| {
                        streams.copies.push(copy);
                        pipe
                    })
                }
            };
            streams.files[at] = Some(file.map_err(|error| cannot("write", path, error))?);
        }
        Ok(streams)
    }

    /// Also returns the end of all that the job has printed, with its standard error last, which tells why it failed.
    pub fn close(self, others: &[u8]) -> (Bytes, Result<Vec<ClosedStream>>) {
        let has_stderr = self.files[1].is_some();
        drop(self.files);
        let (mut ends, closed): (Vec<_>, Vec<_>) = self.copies.into_iter().map(Copy::close).unzip();
        ends.insert(if has_stderr { 0 } else { ends.len() }, others.to_vec());
        ends.retain(|end| !end.is_empty());
        let last = ends.len().saturating_sub(1);
        ends[..last].iter_mut().filter(|end| !end.ends_with(b"\n")).for_each(|end| end.push(b'\n'));
        let all = Bytes::from(ends.concat());
        (all.slice(all.len().saturating_sub(OUTPUT_BYTES_MAX)..), closed.into_iter().collect())
    }
}

fn end_of(file: &File) -> Option<Vec<u8>> {
    let length = file.metadata().ok()?.len();
    let mut end = vec![0; length.min(OUTPUT_BYTES_MAX as u64) as usize];
    let from = length - end.len() as u64;
    file.read_exact_at(&mut end, from).ok().map(|()| end)
}
