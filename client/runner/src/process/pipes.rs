//! Reads a job's two pipes in the order in which it began to fill them.
//!
//! Pipes do not record when data was written, but epoll lists descriptors in the order in which they became ready. The
//! runtime does not pass that order on, so each job has an epoll instance of its own.

use rustix::event::Timespec;
use rustix::event::epoll::{self, CreateFlags, Event, EventData, EventFlags};
use rustix::io::{ioctl_fionbio, ioctl_fionread};
use std::fs::File;
use std::io::{self, PipeWriter, Read as _};
use std::os::fd::OwnedFd;
use tokio::net::unix::pipe::Receiver;

/// The size of the buffer that reads should use, in bytes.
pub const READ_BYTES: usize = 16 << 10;
/// So many reads empty the largest pipe, which holds 1 MiB.
pub const PIPE_READS_MAX: usize = (1 << 20) / READ_BYTES;
/// A level-triggered pipe would keep a place in the list after it has been emptied.
const INTEREST: EventFlags = EventFlags::IN.union(EventFlags::ET);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stream {
    /// Also carries the standard error if that has no pipe of its own.
    Stdout,
    Stderr,
}

impl Stream {
    fn key(self) -> EventData {
        EventData::new_u64(self as u64)
    }
}

/// The reading ends of a job's pipes.
pub struct Pipes {
    /// It becomes readable like a pipe, but is never read.
    epoll: Receiver,
    /// A pipe is removed when its end has been read.
    readers: [Option<File>; 2],
    /// The pipe that is being emptied, and for how many reads the other one has waited.
    turn: Option<(Stream, usize)>,
}

impl Pipes {
    pub fn new() -> io::Result<Pipes> {
        let epoll = Receiver::from_owned_fd_unchecked(epoll::create(CreateFlags::CLOEXEC)?)?;
        Ok(Pipes { epoll, readers: [None, None], turn: None })
    }

    /// Creates the pipe for a stream, and returns the job's end of it.
    pub fn open(&mut self, stream: Stream) -> io::Result<PipeWriter> {
        let (reader, writer) = io::pipe()?;
        ioctl_fionbio(&reader, true)?;
        epoll::add(&self.epoll, &reader, stream.key(), INTEREST)?;
        self.readers[stream as usize] = Some(OwnedFd::from(reader).into());
        Ok(writer)
    }

    /// The pipes whose end has not been read yet.
    pub fn readers(&self) -> impl Iterator<Item = &File> {
        self.readers.iter().flatten()
    }

    /// Waits for data. Returns `None` once all pipes have ended. Cancel-safe.
    pub async fn read(&mut self, buffer: &mut [u8]) -> Option<(Stream, usize)> {
        loop {
            let read = self.try_read(buffer);
            if read.is_some() || self.readers().next().is_none() {
                return read;
            }
            self.epoll.readable().await.ok()?;
            // Clears the readiness before the next attempt, so that no later write is missed.
            let _ = self.epoll.try_io::<()>(|| Err(io::ErrorKind::WouldBlock.into()));
        }
    }

    /// Returns the stream and the number of bytes, or `None` if the pipes are empty. This asks the kernel, since the
    /// runtime may not have noticed a write yet.
    pub fn try_read(&mut self, buffer: &mut [u8]) -> Option<(Stream, usize)> {
        while self.readers().next().is_some() {
            let (stream, waited) = self.turn.take().or_else(|| Some((self.next_ready()?, 0)))?;
            let Some(mut reader) = self.readers[stream as usize].as_ref() else { continue };
            match reader.read(buffer) {
                Ok(count @ 1..) => {
                    if count == buffer.len() && waited < PIPE_READS_MAX {
                        self.turn = Some((stream, waited + usize::from(self.other_has_data(stream))));
                    } else {
                        // Lists the pipe again if it has more data or has ended. This cannot fail for a registered pipe.
                        let _ = epoll::modify(&self.epoll, reader, stream.key(), INTEREST);
                    }
                    return Some((stream, count));
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                Ok(0) | Err(_) => self.readers[stream as usize] = None,
            }
        }
        None
    }

    fn next_ready(&self) -> Option<Stream> {
        let mut events = [Event { flags: EventFlags::empty(), data: EventData::new_u64(0) }];
        let count = epoll::wait(&self.epoll, &mut events, Some(&Timespec::default())).ok()?;
        let key = events[..count].first()?.data;
        Some(if key == Stream::Stdout.key() { Stream::Stdout } else { Stream::Stderr })
    }

    fn other_has_data(&self, stream: Stream) -> bool {
        self.readers[1 - stream as usize].iter().any(|other| ioctl_fionread(other).is_ok_and(|bytes| bytes > 0))
    }
}

#[cfg(test)]
mod tests {
    use super::Stream::{Stderr, Stdout};
    use super::*;
    use std::io::Write as _;

    fn both() -> (Pipes, [PipeWriter; 2]) {
        let mut pipes = Pipes::new().unwrap();
        let writers = [Stdout, Stderr].map(|stream| pipes.open(stream).unwrap());
        (pipes, writers)
    }

    #[tokio::test]
    async fn the_pipe_that_was_written_first_is_emptied_first() {
        let (mut pipes, mut writers) = both();
        // Capital letters go to the standard error.
        for (written, expected) in [("Ab", "Ab"), ("aB", "aB"), ("ABCde", "ABCde"), ("abcdE", "abcdE"), ("aBc", "acB")]
        {
            for letter in written.bytes() {
                writers[usize::from(letter.is_ascii_uppercase())].write_all(&[letter]).unwrap();
            }
            let (mut read, mut buffer) = (String::new(), [0; 2]);
            while let Some((_, count)) = pipes.try_read(&mut buffer) {
                read += str::from_utf8(&buffer[..count]).unwrap();
            }
            assert_eq!(read, expected);
        }
    }

    #[tokio::test]
    async fn a_busy_pipe_delays_the_other_by_at_most_its_capacity() {
        let (mut pipes, [mut stdout, mut stderr]) = both();
        stdout.write_all(&[0; 4 * PIPE_READS_MAX]).unwrap();
        for _ in 0..PIPE_READS_MAX {
            assert_eq!(pipes.try_read(&mut [0]), Some((Stdout, 1)));
        }
        stderr.write_all(&[0]).unwrap();
        drop((stdout, stderr));
        let mut streams = Vec::new();
        while let Some((stream, _)) = pipes.read(&mut [0]).await {
            streams.push(stream);
        }
        assert_eq!(streams.iter().position(|stream| *stream == Stderr), Some(PIPE_READS_MAX + 1));
        assert_eq!(streams.len(), 3 * PIPE_READS_MAX + 1);
    }
}
