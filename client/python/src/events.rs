//! What the runtime has to tell Python, which takes it in batches: one wake-up then serves many short jobs.

use std::io::{self, Read as _, Write as _};
use std::os::fd::{AsRawFd as _, RawFd};
use std::os::unix::net::UnixStream;
use std::sync::{Mutex, MutexGuard, PoisonError};

/// The socket holds one byte while there are events, and none otherwise.
pub struct Events<T> {
    batch: Mutex<Vec<T>>,
    reader: UnixStream,
    writer: UnixStream,
}

impl<T> Events<T> {
    pub fn new() -> io::Result<Self> {
        let (reader, writer) = UnixStream::pair()?;
        reader.set_nonblocking(true)?;
        Ok(Events { batch: Mutex::default(), reader, writer })
    }

    fn batch(&self) -> MutexGuard<'_, Vec<T>> {
        self.batch.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn fileno(&self) -> RawFd {
        self.reader.as_raw_fd()
    }

    pub fn add(&self, event: T) {
        let mut batch = self.batch();
        batch.push(event);
        if batch.len() == 1 {
            // This cannot fail, because the socket is empty and its other end lives as long as this one.
            let _ = (&self.writer).write_all(&[0]);
        }
    }

    pub fn take(&self) -> io::Result<Vec<T>> {
        let mut batch = self.batch();
        if !batch.is_empty() {
            (&self.reader).read_exact(&mut [0])?;
        }
        Ok(std::mem::take(&mut *batch))
    }
}
