//! Joins the frames of an HTTP/2 connection into few writes. `h2` writes and flushes each frame of more than a few
//! hundred bytes alone, which costs a system call and a wake-up of the other side for every job.

use bytes::{Buf, BytesMut};
use std::io::{self, IoSlice};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker, ready};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::time::{Sleep, sleep};
use tonic::transport::server::Connected;

/// Maximum wait of a flush for a task that blocks its thread. Long, because the timer costs a wake-up.
const WAIT_MAX: Duration = Duration::from_millis(250);
/// Room for the usual small frames. The allocator has no cache for large buffers, so these are only made when needed.
const FIRST_BYTES: usize = 4 << 10;
/// After this many flushes in a row were put off for nothing, only one in as many is. That costs a further poll of the
/// connection, and a worker with one slot never has a second frame. It is prime, so that the trial does not always meet the
/// last frame of a regular burst.
const VAIN_MAX: u8 = 17;

/// Puts off a flush until the other tasks that are ready have run, because they may have frames too. Then the task is
/// woken, so the owner must flush or read whenever it is polled, as `h2` does.
pub struct Corked<IO> {
    io: IO,
    waiting: BytesMut,
    bytes_max: usize,
    /// The flush that was put off.
    later: Option<Arc<Later>>,
    /// Flushes since one that was put off last gained a further write. From [`VAIN_MAX`] on, it counts in a circle.
    vain: u8,
    /// Runs on after a flush, so that many share it.
    limit: Option<Pin<Box<Sleep>>>,
}

/// Tells the wake-up for a flush from those for more frames.
struct Later {
    due: AtomicBool,
    task: Waker,
}

impl Later {
    fn begin(task: &Waker) -> Arc<Later> {
        let later = Arc::new(Later { due: AtomicBool::new(false), task: task.clone() });
        // Unlike a task that wakes itself, one that yields is not stolen by an idle thread at once.
        let _ = pin!(tokio::task::yield_now()).poll(&mut Context::from_waker(&later.clone().into()));
        later
    }
}

impl Wake for Later {
    fn wake(self: Arc<Self>) {
        self.due.store(true, Ordering::Release);
        self.task.wake_by_ref();
    }
}

impl<IO: AsyncWrite + Unpin> Corked<IO> {
    /// At most `bytes_max` wait, and larger writes are not copied. An idle connection has no buffer.
    pub fn new(io: IO, bytes_max: usize) -> Self {
        Corked { io, waiting: BytesMut::new(), bytes_max, later: None, vain: 0, limit: None }
    }

    fn drain(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.waiting.is_empty() {
            match ready!(Pin::new(&mut self.io).poll_write(context, &self.waiting))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                written => self.waiting.advance(written),
            }
        }
        (self.waiting, self.later) = (BytesMut::new(), None);
        Poll::Ready(Ok(()))
    }

    /// Whether another thread must flush. A job that blocks its thread must not hold back the worker's heartbeats.
    fn is_late(&mut self, context: &mut Context<'_>) -> bool {
        let threads =
            || Handle::try_current().is_ok_and(|runtime| runtime.runtime_flavor() != RuntimeFlavor::CurrentThread);
        if self.limit.is_none() && threads() {
            self.limit = Some(Box::pin(sleep(WAIT_MAX)));
        }
        self.limit.take_if(|limit| limit.as_mut().poll(context).is_ready()).is_some()
    }

    fn flush(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if !self.waiting.is_empty() && self.later.is_none() {
            self.vain = if self.vain == 2 * VAIN_MAX - 1 { VAIN_MAX } else { self.vain + 1 };
        }
        if !self.waiting.is_empty() && self.vain <= VAIN_MAX {
            let later = self.later.get_or_insert_with(|| Later::begin(context.waker()));
            // If another task owns the connection now, the wake-up would not reach it.
            if !later.due.load(Ordering::Acquire) && later.task.will_wake(context.waker()) && !self.is_late(context) {
                return Poll::Ready(Ok(()));
            }
        }
        ready!(self.drain(context))?;
        Pin::new(&mut self.io).poll_flush(context)
    }
}

impl<IO: AsyncWrite + Unpin> AsyncWrite for Corked<IO> {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let bytes: usize = parts.iter().map(|part| part.len()).sum();
        if self.later.is_some() {
            self.vain = 0;
        }
        if self.waiting.len() + bytes > self.bytes_max {
            ready!(self.drain(context))?;
        }
        if bytes > self.bytes_max {
            return Pin::new(&mut self.io).poll_write_vectored(context, parts);
        }
        if self.waiting.is_empty() {
            self.waiting = BytesMut::with_capacity(self.bytes_max.min(FIRST_BYTES.max(2 * bytes)));
        }
        parts.iter().for_each(|part| self.waiting.extend_from_slice(part));
        Poll::Ready(Ok(bytes))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.drain(context))?;
        Pin::new(&mut self.io).poll_shutdown(context)
    }
}

impl<IO: AsyncRead + AsyncWrite + Unpin> AsyncRead for Corked<IO> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if !self.waiting.is_empty() {
            // If the socket is full, the task is woken when it has room.
            let _ = self.flush(context)?;
        }
        Pin::new(&mut self.io).poll_read(context, buffer)
    }
}

impl<IO: Connected> Connected for Corked<IO> {
    type ConnectInfo = IO::ConnectInfo;

    fn connect_info(&self) -> IO::ConnectInfo {
        self.io.connect_info()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;
    use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};

    const BYTES_MAX: usize = 16 << 10;

    #[tokio::test]
    async fn frames_leave_together_when_other_tasks_have_run() {
        let (near, mut far) = duplex(1_024);
        let (mut near, mut buffer) = (Corked::new(near, BYTES_MAX), [0; 64]);
        for by_read in [false, true] {
            for frame in [b"ab", b"cd"] {
                near.write_all(frame).await.unwrap();
                AsyncWriteExt::flush(&mut near).await.unwrap();
            }
            assert!(futures::poll!(pin!(near.read(&mut buffer))).is_pending());
            assert!(far.read(&mut buffer).now_or_never().is_none());
            tokio::task::yield_now().await;
            match by_read {
                true => assert!(futures::poll!(pin!(near.read(&mut buffer))).is_pending()),
                false => AsyncWriteExt::flush(&mut near).await.unwrap(),
            }
            assert_eq!(far.read(&mut buffer).await.unwrap(), 4);
            assert_eq!(near.waiting.capacity(), 0);
        }
    }

    #[tokio::test]
    async fn flushes_are_rarely_put_off_while_that_joins_nothing() {
        let (near, mut far) = duplex(1_024);
        let mut near = Corked::new(near, BYTES_MAX);
        let mut is_put_off = async |frames| {
            for _ in 0..frames {
                near.write_u8(1).await.unwrap();
                AsyncWriteExt::flush(&mut near).await.unwrap();
            }
            let is_put_off = !near.waiting.is_empty();
            tokio::task::yield_now().await;
            AsyncWriteExt::flush(&mut near).await.unwrap();
            assert_eq!(far.read(&mut [0; 8]).await.unwrap(), frames);
            is_put_off
        };
        for (frames, expected) in [(1, VAIN_MAX), (1, 1), (1, 1), (2, 9), (2, VAIN_MAX)] {
            let mut put_off = 0;
            for _ in 0..VAIN_MAX {
                put_off += u8::from(is_put_off(frames).await);
            }
            assert_eq!(put_off, expected, "{frames} frames at a time");
        }
    }

    #[tokio::test]
    async fn a_task_that_only_waits_for_the_answer_is_woken_to_flush() {
        let (near, mut far) = duplex(1_024);
        let asking = tokio::spawn(async move {
            let mut near = Corked::new(near, BYTES_MAX);
            near.write_u8(1).await.unwrap();
            AsyncWriteExt::flush(&mut near).await.unwrap();
            near.read_u8().await.unwrap()
        });
        assert_eq!(far.read_u8().await.unwrap(), 1);
        far.write_u8(2).await.unwrap();
        assert_eq!(asking.await.unwrap(), 2);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_task_that_blocks_its_thread_holds_no_frame_back() {
        let ((near, mut far), (release, released)) = (duplex(1_024), std::sync::mpsc::channel::<()>());
        tokio::spawn(async move {
            let mut near = Corked::new(near, BYTES_MAX);
            near.write_u8(1).await.unwrap();
            AsyncWriteExt::flush(&mut near).await.unwrap();
            // This thread runs it next.
            tokio::spawn(async move { released.recv_timeout(Duration::from_secs(60)) });
            near.read_u8().await
        });
        while far.read_u8().now_or_never().is_none() {
            // Wakes the other thread, which then looks after the timers.
            tokio::spawn(async {}).await.unwrap();
            std::thread::sleep(Duration::from_millis(5));
        }
        assert!(release.send(()).is_ok(), "the frame came only after the thread was free again");
    }

    #[tokio::test]
    async fn a_slow_reader_gets_everything_in_order() {
        let (near, mut far) = duplex(100);
        let frames =
            [7, BYTES_MAX, 1, 3 * BYTES_MAX, BYTES_MAX - 1, 2, 5].map(|bytes| vec![(bytes % 251) as u8; bytes]);
        let (mut near, mut read) = (Corked::new(near, BYTES_MAX), Vec::new());
        let write = async {
            for frame in &frames {
                near.write_all(frame).await.unwrap();
                assert!(near.waiting.len() <= BYTES_MAX);
            }
            near.shutdown().await.unwrap();
        };
        tokio::join!(write, far.read_to_end(&mut read)).1.unwrap();
        assert!(read == frames.concat());
    }
}
