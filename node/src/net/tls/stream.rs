//! A connection, in plain text or with TLS.

use moso_credentials::certificate::Certificate;
use moso_proto::grant::Named;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio_rustls::TlsStream;
use tonic::transport::server::Connected;

/// The client, as far as the connection identifies it.
#[derive(Clone, Debug)]
pub struct Caller {
    /// `None` if it disconnected at once.
    pub address: Option<SocketAddr>,
    /// The names in the client's verified certificate; `Err` if they are not valid moso names.
    pub certificate: Option<Result<Arc<Named>, Arc<str>>>,
    /// When that certificate expires, Unix s; 0: there is none.
    pub certified_until_s: u64,
}

pub struct MaybeTlsStream {
    stream: Box<dyn Stream>,
    caller: Caller,
    is_direct: bool,
}

pub type ReadSide = Box<dyn AsyncRead + Send + Unpin>;
pub type WriteSide = Box<dyn AsyncWrite + Send + Unpin>;

trait Stream: AsyncRead + AsyncWrite + Send + Unpin {
    fn into_split(self: Box<Self>) -> (ReadSide, WriteSide);
}

impl Stream for TcpStream {
    fn into_split(self: Box<Self>) -> (ReadSide, WriteSide) {
        let (reader, writer) = TcpStream::into_split(*self);
        (Box::new(reader), Box::new(writer))
    }
}

impl<IO: AsyncRead + AsyncWrite + Send + Unpin + 'static> Stream for TlsStream<IO> {
    fn into_split(self: Box<Self>) -> (ReadSide, WriteSide) {
        let (reader, writer) = tokio::io::split(*self);
        (Box::new(reader), Box::new(writer))
    }
}

impl MaybeTlsStream {
    pub fn plain(stream: TcpStream) -> Self {
        let caller = Caller { address: stream.peer_addr().ok(), certificate: None, certified_until_s: 0 };
        MaybeTlsStream { stream: Box::new(stream), caller, is_direct: false }
    }

    /// `address` is that of the other side.
    pub fn tls<IO>(stream: TlsStream<IO>, address: Option<SocketAddr>) -> Self
    where
        IO: AsyncRead + AsyncWrite + Send + Unpin + 'static,
    {
        let session = stream.get_ref().1;
        let certificate = session.peer_certificates().map(|chain| {
            crate::net::tls::certificate::named(chain).map(Arc::new).map_err(|reason| Arc::from(reason.as_str()))
        });
        let first = session.peer_certificates().and_then(|chain| Certificate::read(chain.first()?).ok());
        let certified_until_s = first.map_or(0, |first| first.end_ms / 1_000);
        let caller = Caller { address, certificate, certified_until_s };
        let is_direct = session.alpn_protocol() == Some(moso_proto::direct::ALPN);
        MaybeTlsStream { stream: Box::new(stream), caller, is_direct }
    }

    /// Whether the client has chosen [`moso_proto::direct`] instead of HTTP/2.
    pub fn is_direct(&self) -> bool {
        self.is_direct
    }

    pub fn caller(&self) -> &Caller {
        &self.caller
    }

    /// Splits the connection, so that two tasks can use it.
    pub fn into_split(self) -> (ReadSide, WriteSide) {
        self.stream.into_split()
    }
}

impl Connected for MaybeTlsStream {
    type ConnectInfo = Caller;

    fn connect_info(&self) -> Caller {
        self.caller.clone()
    }
}

impl AsyncRead for MaybeTlsStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(context, buffer)
    }
}

impl AsyncWrite for MaybeTlsStream {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }
}
