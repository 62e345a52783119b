//! A TLS connection that carries the messages of one worker's session, without HTTP/2.
//!
//! HTTP/2 passes each message through three tasks on either side. Here the session's own task reads and writes the
//! socket. A record has one byte for its kind, four for its length (big endian), and its content. The client begins with a
//! text, its `authorization` header, and the node accepts it with an empty text. Any other text from the node says why it
//! ends the stream.

use crate::codec;
use crate::shape::Shape;
use bytes::{Buf as _, BufMut as _, BytesMut};
use prost::Message;
use std::io;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite};
use tokio::time::{Instant, Sleep, sleep};

/// The protocol's name in the TLS handshake.
pub const ALPN: &[u8] = b"moso-session/1";

const HEAD_BYTES: usize = 5;
const MESSAGE: u8 = 0;
const TEXT: u8 = 1;
/// An empty record that shows that its sender is alive.
const PROBE: u8 = 2;
/// A side that has written nothing between two ticks sends a probe.
const TICK: Duration = Duration::from_secs(2);
/// Room for a read. A large message gets more, but only as its bytes arrive.
const READ_BYTES_MIN: usize = 2 << 10;
const READ_BYTES: usize = 8 << 10;
/// Larger buffers are freed when they are empty.
const KEPT_BYTES_MAX: usize = 16 << 10;

/// What the other side has sent.
#[derive(Debug, PartialEq, Eq)]
pub enum Record<M> {
    /// A message of `Workers/Session`.
    Message(M),
    /// Credentials, or the answer to them, or the reason for the end.
    Text(String),
}

/// One side of the connection. It makes progress only while its owner polls it.
pub struct Direct<IO> {
    io: IO,
    read: BytesMut,
    unwritten: BytesMut,
    /// The messages that were queued since everything was last written.
    queued: usize,
    is_flushed: bool,
    is_closed: bool,
    tick: Pin<Box<Sleep>>,
    has_written: bool,
    /// This grows tick by tick, so that a process that was suspended does not blame the other side.
    silence: Duration,
    silence_max: Duration,
}

impl<IO: AsyncRead + AsyncWrite + Unpin> Direct<IO> {
    /// Reading fails if no byte arrives for `silence_max`.
    pub fn new(io: IO, silence_max: Duration) -> Self {
        Direct {
            io,
            read: BytesMut::new(),
            unwritten: BytesMut::new(),
            queued: 0,
            is_flushed: true,
            is_closed: false,
            tick: Box::pin(sleep(TICK)),
            has_written: false,
            silence: Duration::ZERO,
            silence_max,
        }
    }

    /// Queues a message for the next poll.
    pub fn queue(&mut self, message: &impl Message) {
        self.begin(MESSAGE, message.encoded_len());
        message.encode_raw(&mut self.unwritten);
        self.queued += 1;
    }

    /// Queues a text for the next poll.
    pub fn queue_text(&mut self, text: &str) {
        self.begin(TEXT, text.len());
        self.unwritten.extend_from_slice(text.as_bytes());
    }

    fn begin(&mut self, kind: u8, bytes: usize) {
        self.unwritten.reserve(HEAD_BYTES + bytes);
        self.unwritten.put_u8(kind);
        self.unwritten.put_u32(u32::try_from(bytes).expect("messages are limited to a few MiB"));
        (self.is_flushed, self.has_written) = (false, true);
    }

    /// The number of messages that were queued since the socket last took everything.
    pub fn queued(&self) -> usize {
        self.queued
    }

    /// The bytes that the socket has not taken yet.
    pub fn unwritten_bytes(&self) -> usize {
        self.unwritten.len()
    }

    /// After a pending read: how many bytes of a record have arrived, and its whole size as far as that is known.
    pub fn incomplete_bytes(&self) -> (usize, usize) {
        (self.read.len(), self.head().map_or(self.read.len(), |(_, bytes)| HEAD_BYTES + bytes))
    }

    fn head(&self) -> Option<(u8, usize)> {
        let [kind, length @ ..] = *self.read.first_chunk::<HEAD_BYTES>()?;
        Some((kind, u32::from_be_bytes(length) as usize))
    }

    /// Writes what is queued.
    pub fn poll_flush(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.is_flushed {
            return Poll::Ready(Ok(()));
        }
        let mut capacity = self.unwritten.capacity();
        while !self.unwritten.is_empty() {
            match ready!(Pin::new(&mut self.io).poll_write(context, &self.unwritten))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                written if written == self.unwritten.len() => self.unwritten.clear(),
                written => {
                    self.unwritten.advance(written);
                    // The buffer keeps the part that it has passed.
                    capacity = usize::MAX;
                }
            }
        }
        if capacity > KEPT_BYTES_MAX {
            self.unwritten = BytesMut::new();
        }
        ready!(Pin::new(&mut self.io).poll_flush(context))?;
        (self.is_flushed, self.queued) = (true, 0);
        Poll::Ready(Ok(()))
    }

    /// Writes what is queued, and ends this direction.
    pub fn poll_close(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.is_closed = true;
        ready!(self.poll_flush(context))?;
        Pin::new(&mut self.io).poll_shutdown(context)
    }

    /// Reads the next record, and meanwhile writes what is queued. `None`: the other side has ended its direction.
    ///
    /// # Errors
    /// The connection has failed or is silent, or the record is malformed or longer than `bytes_max`.
    pub fn poll_read<M: Message + Default + Shape>(
        &mut self,
        context: &mut Context<'_>,
        bytes_max: usize,
    ) -> Poll<io::Result<Option<Record<M>>>> {
        loop {
            if let Some(record) = self.take(bytes_max)? {
                return Poll::Ready(Ok(Some(record)));
            }
            if self.read.capacity() - self.read.len() < READ_BYTES_MIN {
                self.read.reserve(READ_BYTES.max(self.read.len()));
            }
            match pin!(self.io.read_buf(&mut self.read)).poll(context)? {
                Poll::Ready(0) if self.read.is_empty() => return Poll::Ready(Ok(None)),
                Poll::Ready(0) => return Poll::Ready(Err(io::ErrorKind::UnexpectedEof.into())),
                Poll::Ready(_) => self.silence = Duration::ZERO,
                Poll::Pending => break,
            }
        }
        self.poll_ticks(context, TICK).map(Err)
    }

    /// Writes what is queued, and probes, while the owner has no room for another record. Completes only with a failure.
    pub fn poll_without_reading(&mut self, context: &mut Context<'_>) -> Poll<io::Error> {
        self.poll_ticks(context, Duration::ZERO)
    }

    /// Each tick counts as this much silence.
    fn poll_ticks(&mut self, context: &mut Context<'_>, silence: Duration) -> Poll<io::Error> {
        while self.tick.as_mut().poll(context).is_ready() {
            self.silence += silence;
            if self.silence > self.silence_max {
                let text = format!("nothing has arrived for {:?}", self.silence_max);
                return Poll::Ready(io::Error::new(io::ErrorKind::TimedOut, text));
            }
            if !std::mem::take(&mut self.has_written) && self.is_flushed && !self.is_closed {
                self.begin(PROBE, 0);
            }
            self.tick.as_mut().reset(Instant::now() + TICK);
        }
        ready!(self.poll_flush(context)).err().map_or(Poll::Pending, Poll::Ready)
    }

    /// Takes a complete record from the buffer.
    fn take<M: Message + Default + Shape>(&mut self, bytes_max: usize) -> io::Result<Option<Record<M>>> {
        let invalid = |text: String| io::Error::new(io::ErrorKind::InvalidData, text);
        while let Some((kind, bytes)) = self.head() {
            if bytes > bytes_max {
                return Err(invalid(format!("a message has {bytes} bytes, but the limit is {bytes_max}")));
            } else if self.read.len() < HEAD_BYTES + bytes {
                break;
            }
            self.read.advance(HEAD_BYTES);
            let content = self.read.split_to(bytes).freeze();
            if bytes > KEPT_BYTES_MAX {
                self.read = BytesMut::from(&self.read[..]);
            }
            match kind {
                MESSAGE => {
                    let message = codec::decode(content).map_err(|status| invalid(status.message().to_owned()))?;
                    return Ok(Some(Record::Message(message)));
                }
                TEXT => return Ok(Some(Record::Text(String::from_utf8_lossy(&content).into_owned()))),
                PROBE => {}
                _ => return Err(invalid(format!("a record has the unknown kind {kind}"))),
            }
        }
        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::v1::{Hello, WorkerFrame};
    use std::future::poll_fn;
    use tokio::io::{AsyncWriteExt as _, DuplexStream, duplex};

    const SILENCE_MAX: Duration = Duration::from_secs(8);
    const BYTES_MAX: usize = 1 << 20;

    fn pair(pipe_bytes: usize) -> [Direct<DuplexStream>; 2] {
        <[_; 2]>::from(duplex(pipe_bytes)).map(|io| Direct::new(io, SILENCE_MAX))
    }

    fn frame(bytes: usize) -> WorkerFrame {
        WorkerFrame { hello: Some(Hello { worker: "w".repeat(bytes), ..Hello::default() }), ..WorkerFrame::default() }
    }

    async fn read(side: &mut Direct<DuplexStream>) -> io::Result<Option<Record<WorkerFrame>>> {
        poll_fn(|context| side.poll_read(context, BYTES_MAX)).await
    }

    #[tokio::test(start_paused = true)]
    async fn records_arrive_in_order_however_they_are_cut() {
        let frames = [0, 1, READ_BYTES, 3, 5 * KEPT_BYTES_MAX, READ_BYTES_MIN, 2].map(frame);
        for pipe_bytes in [1, 7, 4_096, BYTES_MAX] {
            let [mut near, mut far] = pair(pipe_bytes);
            near.queue_text("first");
            frames.iter().for_each(|frame| near.queue(frame));
            let reading = async {
                assert_eq!(read(&mut far).await.unwrap(), Some(Record::Text("first".into())));
                for frame in &frames {
                    assert_eq!(read(&mut far).await.unwrap(), Some(Record::Message(frame.clone())));
                }
                assert_eq!(read(&mut far).await.unwrap(), None);
            };
            tokio::join!(poll_fn(|context| near.poll_close(context)), reading).0.unwrap();
            assert!(near.queued() == 0 && near.unwritten.capacity().max(far.read.capacity()) <= KEPT_BYTES_MAX);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn an_idle_connection_lasts_until_one_side_hangs() {
        let [mut near, mut far] = pair(1_024);
        tokio::select! {
            ended = read(&mut near) => panic!("{ended:?}"),
            ended = read(&mut far) => panic!("{ended:?}"),
            () = sleep(10 * SILENCE_MAX) => {}
        }
        let began = Instant::now();
        assert_eq!(read(&mut near).await.unwrap_err().kind(), io::ErrorKind::TimedOut);
        assert!((SILENCE_MAX / 2..=SILENCE_MAX + TICK).contains(&began.elapsed()));
    }

    #[tokio::test(start_paused = true)]
    async fn a_side_without_room_shows_that_it_is_alive_and_notices_a_closed_socket() {
        let [mut near, mut far] = pair(1_024);
        tokio::select! {
            ended = read(&mut near) => panic!("{ended:?}"),
            error = poll_fn(|context| far.poll_without_reading(context)) => panic!("{error}"),
            () = sleep(10 * SILENCE_MAX) => {}
        }
        drop(near);
        assert_eq!(poll_fn(|context| far.poll_without_reading(context)).await.kind(), io::ErrorKind::BrokenPipe);
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_message_is_not_silence() {
        let ([mut source, _], (near, mut far)) = (pair(1), duplex(1_024));
        source.queue(&frame(20));
        let trickle = async {
            for byte in &source.unwritten {
                sleep(SILENCE_MAX - TICK).await;
                far.write_u8(*byte).await.unwrap();
            }
        };
        let mut near = Direct::new(near, SILENCE_MAX);
        assert_eq!(tokio::join!(read(&mut near), trickle).0.unwrap(), Some(Record::Message(frame(20))));
    }

    #[tokio::test(start_paused = true)]
    async fn malformed_records_end_the_stream_and_a_length_alone_takes_no_memory() {
        let cases: [(&[u8], _); 4] = [
            (&[MESSAGE, 0xff, 0xff, 0xff, 0xff], "the limit is"),
            (&[9, 0, 0, 0, 0], "unknown kind"),
            (&[MESSAGE, 0, 0, 0, 1, 0xff], "cannot decode"),
            (&[MESSAGE, 0, 0x10, 0, 0, 1], "end of file"),
        ];
        for (bytes, why) in cases {
            let (near, mut far) = duplex(1_024);
            far.write_all(bytes).await.unwrap();
            far.shutdown().await.unwrap();
            let mut near = Direct::new(near, SILENCE_MAX);
            let error = read(&mut near).await.unwrap_err().to_string();
            assert!(error.contains(why) && near.read.capacity() <= KEPT_BYTES_MAX, "{error}");
        }
    }
}
