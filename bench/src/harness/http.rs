//! Calls over HTTP/1.1 on a connection that stays open.

use anyhow::{Context, Result, anyhow, ensure};
use bytes::Bytes;
use http::{HeaderValue, Method, Request, StatusCode, header};
use http_body_util::{BodyExt, Full, Limited};
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper_util::rt::TokioIo;
use tokio::net::TcpStream;

const REPLY_BYTES_MAX: usize = 16 << 20;

pub struct Connection {
    address: String,
    /// Sent with each call.
    pub bearer: Option<String>,
    /// Whether replies may be compressed. `call` does not decompress them.
    pub gzip: bool,
    send: SendRequest<Full<Bytes>>,
}

impl Connection {
    pub async fn open(address: &str) -> Result<Connection> {
        let stream = TcpStream::connect(address).await.with_context(|| format!("cannot connect to {address}"))?;
        stream.set_nodelay(true).context("cannot configure the socket")?;
        let (send, connection) = handshake(TokioIo::new(stream)).await.context("HTTP handshake failed")?;
        // The connection's errors show up in the calls.
        tokio::spawn(async move { drop(connection.await) });
        Ok(Connection { address: address.to_owned(), bearer: None, gzip: false, send })
    }

    pub async fn call(&mut self, method: Method, path: &str, body: Vec<u8>) -> Result<Bytes> {
        let request = Request::builder().method(method).uri(path).header(header::HOST, &self.address);
        let mut request = request.header(header::CONTENT_TYPE, "application/json").body(Full::from(body))?;
        if let Some(bearer) = &self.bearer {
            request.headers_mut().insert(header::AUTHORIZATION, format!("Bearer {bearer}").try_into()?);
        }
        if self.gzip {
            request.headers_mut().insert(header::ACCEPT_ENCODING, HeaderValue::from_static("gzip"));
        }
        self.send.ready().await.with_context(|| format!("{} closed the connection", self.address))?;
        let response =
            self.send.send_request(request).await.with_context(|| format!("request to {} failed", self.address))?;
        let status = response.status();
        let body = Limited::new(response.into_body(), REPLY_BYTES_MAX).collect().await;
        let body = body.map_err(|error| anyhow!("{path}: {error}"))?.to_bytes();
        ensure!(status == StatusCode::OK, "{path} returned {status}: {}", String::from_utf8_lossy(&body));
        Ok(body)
    }
}
