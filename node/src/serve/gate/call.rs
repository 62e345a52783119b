//! Limits a single call. It is admitted by name before its body is read. The body must arrive in time, and memory is
//! reserved as it does. The client must read the reply in time.

use super::connection::{Connection, time_for};
use super::framing::Framing;
use super::kind::{Admitted, Kind};
use super::{Gate, Reason};
use crate::serve::status::status_of;
use http_body::{Frame, SizeHint};
use parking_lot::Mutex;
use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use tokio::time::{Instant, Sleep};
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::http::{HeaderMap, Request, Response};
use tonic::codegen::{BoxFuture, StdError};
use tower::{Layer, Service};

/// Limits the calls of a server.
#[derive(Clone)]
pub struct CallLayer {
    pub gate: Arc<Gate>,
}

impl<S> Layer<S> for CallLayer {
    type Service = Calls<S>;

    fn layer(&self, inner: S) -> Calls<S> {
        Calls { inner, gate: self.gate.clone() }
    }
}

#[derive(Clone)]
pub struct Calls<S> {
    inner: S,
    gate: Arc<Gate>,
}

impl<S, B> Service<Request<Body>> for Calls<S>
where
    S: Service<Request<Body>, Response = Response<B>, Error = Infallible>,
    S::Future: Send + 'static,
    B: http_body::Body<Data = bytes::Bytes, Error: Into<StdError>> + Send + 'static,
{
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<Response<Body>, Infallible>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        self.inner.poll_ready(context)
    }

    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        let mut kind = Kind::of(request.uri().path());
        // The head stays in memory for as long as the call lasts.
        kind.bytes += head_bytes(request.headers());
        let connection = request.extensions().get::<Arc<Connection>>().cloned();
        let number = connection.as_ref().map_or(0, |connection| connection.begin());
        let call = Call { gate: self.gate.clone(), connection, number, held: Mutex::default() };
        match kind.admit(&self.gate) {
            Ok(held) => call.with_held(|own| *own = held),
            Err(status) => return Box::pin(std::future::ready(Ok(status.into_http()))),
        }
        if let Some(connection) = &call.connection {
            let caller = connection.caller().clone();
            request.extensions_mut().insert(caller);
        }
        let call = Arc::new(call);
        request.extensions_mut().insert(call.clone());
        let request = request.map(|body| Body::new(RequestBody::new(body, kind, call.clone())));
        let reply = self.inner.call(request);
        Box::pin(async move { Ok(reply.await?.map(|body| Body::new(ReplyBody { body: Body::new(body), call }))) })
    }
}

fn head_bytes(fields: &HeaderMap) -> usize {
    fields.iter().map(|(name, value)| name.as_str().len() + value.len()).sum()
}

/// A call in progress, and the memory reserved for it until both its body and its reply are dropped. Services find it
/// in the request's extensions.
pub struct Call {
    gate: Arc<Gate>,
    connection: Option<Arc<Connection>>,
    number: u64,
    held: Mutex<Admitted>,
}

impl Call {
    /// Shrinks the reservation to the size of the finished reply.
    pub fn made(&self, bytes: usize) {
        self.with_held(|held| {
            let less = bytes.min(held.bytes());
            held.resize(&self.gate, less)
        });
    }

    fn with_held<T>(&self, change: impl FnOnce(&mut Admitted) -> T) -> T {
        change(&mut self.held.lock())
    }
}

impl Drop for Call {
    fn drop(&mut self) {
        if let Some(connection) = &self.connection {
            connection.end(self.number);
        }
    }
}

struct RequestBody {
    body: Body,
    kind: Kind,
    call: Arc<Call>,
    framing: Framing,
    bytes: usize,
    /// When the rest of the current message must have arrived.
    until: Option<Pin<Box<Sleep>>>,
}

impl RequestBody {
    fn new(body: Body, kind: Kind, call: Arc<Call>) -> Self {
        RequestBody { body, kind, call, framing: Framing::default(), bytes: 0, until: None }
    }

    /// Reserves memory for data that has arrived.
    fn reserve(&mut self, data: &[u8]) -> Result<(), Status> {
        self.bytes += data.len();
        let before = self.framing.incomplete_bytes();
        self.framing.feed(data);
        let waiting = self.framing.incomplete_bytes();
        if waiting == 0 || waiting < before + data.len() {
            // A message is complete, and the next one gets its own time.
            self.until = None;
        }
        // Once complete, a message of a stream is passed on. The body of any other call stays in memory until the end.
        let here = if self.kind.stream { waiting } else { self.bytes };
        let (gate, kind) = (&self.call.gate, self.kind);
        match self.call.with_held(|held| held.resize(gate, kind.bytes + here)) {
            true => Ok(()),
            false => Err(status_of(gate.refuse(Reason::Memory))),
        }
    }

    /// Waits for more data, and fails when the time is up.
    fn wait(&mut self, context: &mut Context<'_>) -> Poll<Status> {
        if self.kind.stream && self.framing.incomplete_bytes() == 0 {
            return Poll::Pending;
        }
        let missing = self.framing.missing_bytes();
        let until =
            self.until.get_or_insert_with(|| Box::pin(tokio::time::sleep_until(Instant::now() + time_for(missing))));
        until.as_mut().poll(context).map(|()| status_of(self.call.gate.refuse(Reason::SlowRequest)))
    }
}

impl http_body::Body for RequestBody {
    type Data = bytes::Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<bytes::Bytes>, Status>>> {
        match Pin::new(&mut self.body).poll_frame(context) {
            Poll::Ready(Some(Ok(frame))) => {
                let reserved = frame.data_ref().map_or(Ok(()), |data| self.reserve(data));
                Poll::Ready(Some(reserved.map(|()| frame)))
            }
            Poll::Pending => self.wait(context).map(|status| Some(Err(status))),
            ended => ended,
        }
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// The body of a reply. The connection asks for the next part only once the client has room for it, so a late request
/// means that the client reads too slowly. Then [`Connection`] closes the connection.
struct ReplyBody {
    body: Body,
    call: Arc<Call>,
}

impl http_body::Body for ReplyBody {
    type Data = bytes::Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<bytes::Bytes>, Status>>> {
        let polled = Pin::new(&mut self.body).poll_frame(context);
        if let Some(connection) = &self.call.connection {
            match &polled {
                Poll::Ready(Some(Ok(frame))) => {
                    connection.gave(self.call.number, frame.data_ref().map_or(0, bytes::Bytes::len));
                }
                _ => connection.taken(self.call.number),
            }
        }
        polled
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
