//! The frames of a session in both directions, in a gRPC call or on a direct connection.

use crate::coordination::dispatch::Leases;
use crate::net::woken::Woken;
use crate::serve::gate::Held;
use crate::serve::gate::direct::DirectCall;
use futures::StreamExt as _;
use moso_base::limits::SLOW_MAX;
use moso_proto::v1;
use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use tokio::sync::mpsc::{self, error::TrySendError};
use tonic::{Status, Streaming};

/// Maximum frames queued for a worker. Each may contain the bodies of many jobs. The session ends if the worker does
/// not read them.
const SEND_QUEUE: usize = 4;

/// A frame to a worker.
#[derive(Default)]
pub struct Out {
    pub frame: v1::NodeFrame,
    /// Put into the frame when the stream takes it.
    pub leases: Leases,
    /// Memory for the frame.
    pub held: Held,
}

impl Out {
    fn into_frame(self) -> (v1::NodeFrame, Held) {
        let Out { mut frame, leases, held } = self;
        if let Some(reply) = &mut frame.lease {
            reply.leases = leases.delivered();
        }
        (frame, held)
    }
}

/// The reply of a gRPC call. Leases in frames that the worker never reads go back to their shards.
pub struct Frames {
    frames: mpsc::Receiver<Result<Out, Status>>,
    /// Memory for the frame that is being sent.
    held: Held,
}

impl Frames {
    pub fn new() -> (mpsc::Sender<Result<Out, Status>>, Frames) {
        let (send, frames) = mpsc::channel(SEND_QUEUE);
        (send, Frames { frames, held: Held::default() })
    }
}

impl futures::Stream for Frames {
    type Item = Result<v1::NodeFrame, Status>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.frames.poll_recv(context).map(|out| {
            // The previous frame has been sent.
            self.held = Held::default();
            Some(out?.map(|out| {
                let frame;
                (frame, self.held) = out.into_frame();
                frame
            }))
        })
    }
}

#[expect(clippy::large_enum_variant, reason = "a session has one, and never moves it")]
pub enum Transport {
    Grpc(Streaming<v1::WorkerFrame>, mpsc::Sender<Result<Out, Status>>),
    Direct(DirectCall),
}

/// The worker has gone, or has broken the protocol.
pub struct Gone;

impl From<io::Error> for Gone {
    fn from(error: io::Error) -> Gone {
        tracing::debug!(%error, "a worker's direct connection has failed");
        Gone
    }
}

/// Only the task that has created it may use it.
pub struct Stream {
    transport: Transport,
    woken: Woken,
}

impl Stream {
    pub async fn new(transport: Transport) -> Stream {
        Stream { transport, woken: Woken::new().await }
    }

    /// Completes when a gRPC call is cancelled. A direct connection fails in [`Stream::poll_frame`] instead.
    pub fn closed(&self) -> impl Future<Output = ()> + use<> {
        let send = if let Transport::Grpc(_, send) = &self.transport { Some(send.clone()) } else { None };
        async move {
            match send {
                Some(send) => send.closed().await,
                None => std::future::pending().await,
            }
        }
    }

    /// Reads the next frame if the session `has_room` for it. `None`: the worker sends no more. The caller must also poll
    /// without room, because that writes the queued frames and the probes.
    pub fn poll_frame(&mut self, has_room: bool) -> Poll<Result<Option<v1::WorkerFrame>, Gone>> {
        match (&mut self.transport, has_room) {
            (Transport::Grpc(inbound, _), true) => {
                self.woken.poll(|context| inbound.poll_next_unpin(context)).map(|frame| frame.transpose().or(Err(Gone)))
            }
            (Transport::Grpc(..), false) => Poll::Pending,
            (Transport::Direct(call), true) => self.woken.poll(|context| call.poll_frame(context)).map_err(Gone::from),
            (Transport::Direct(call), false) => {
                self.woken.force(|context| call.poll_without_reading(context)).map(|error| Err(error.into()))
            }
        }
    }

    /// Queues a frame, or returns it if the queue is full.
    pub fn try_send(&mut self, out: Out) -> Result<Option<Out>, Gone> {
        match &mut self.transport {
            Transport::Grpc(_, send) => match send.try_reserve() {
                Ok(permit) => permit.send(Ok(out)),
                Err(TrySendError::Full(())) => return Ok(Some(out)),
                Err(TrySendError::Closed(())) => return Err(Gone),
            },
            Transport::Direct(call) if call.queued() >= SEND_QUEUE => return Ok(Some(out)),
            Transport::Direct(call) => {
                let (frame, held) = out.into_frame();
                call.queue(&frame, held);
                self.woken.force(|context| call.begin_write(context))?;
            }
        }
        Ok(None)
    }

    /// Queues a frame when there is room.
    pub async fn send(&mut self, out: Out) -> Result<(), Gone> {
        match &mut self.transport {
            Transport::Grpc(_, send) => send.send(Ok(out)).await.or(Err(Gone)),
            Transport::Direct(call) => {
                poll_fn(|_| self.woken.force(|context| call.poll_flush(context))).await?;
                self.try_send(out).map(drop)
            }
        }
    }

    pub async fn end(self, status: Option<Status>) {
        match (self.transport, status) {
            (Transport::Grpc(..), None) => {}
            (Transport::Grpc(_inbound, send), Some(status)) => drop(send.send_timeout(Err(status), SLOW_MAX).await),
            (Transport::Direct(call), status) => call.end(status.as_ref().map(Status::message)).await,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::coordination::dispatch::tests::{alone, leases};
    use crate::shared_state::request::tests::released;

    #[tokio::test]
    async fn leases_in_unread_frames_go_back() {
        let ((router, inbox), (send, mut frames)) = (alone().await, Frames::new());
        for _ in 0..2 {
            let frame = v1::NodeFrame { lease: Some(v1::LeaseReply::default()), ..v1::NodeFrame::default() };
            assert!(send.send(Ok(Out { frame, leases: leases(&router), ..Out::default() })).await.is_ok());
        }
        let read = frames.next().await.unwrap().unwrap();
        assert_eq!(read.lease.unwrap().leases.len(), 1);
        assert!(inbox.is_empty());
        drop(frames);
        tokio::task::yield_now().await;
        assert_eq!(released(&inbox), Some((7, vec![5])));
        assert!(inbox.is_empty(), "leases in the first frame belong to the worker");
    }
}
