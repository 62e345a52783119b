//! Calls over HTTP/1.1 on a connection that stays open.

use anyhow::{Context, Result, anyhow, ensure};
use bytes::Bytes;
use http::{Method, Request, StatusCode, header};
use http_body_util::{BodyExt, Full, Limited};
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper_util::rt::TokioIo;
use moso_client::{ClientOptions, Token};
use moso_fs::text;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, pem::PemObject as _};
use tokio_rustls::rustls::{ClientConfig, RootCertStore, client::Resumption};

const REPLY_BYTES_MAX: usize = 16 << 20;

/// How often a token file is read again, because a login's token is renewed during a long run.
const TOKEN_INTERVAL: Duration = Duration::from_secs(1);

/// Opens connections with the CA and the credentials of a client.
pub struct Connector {
    tls: Option<TlsConnector>,
    token: Option<Token>,
    bearer: parking_lot::Mutex<Option<(Instant, String)>>,
}

impl Connector {
    pub fn new(options: &ClientOptions) -> Result<Connector> {
        let mut connector = Connector { tls: None, token: None, bearer: parking_lot::Mutex::default() };
        let Some(tls) = &options.tls else { return Ok(connector) };
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(certificates(&tls.ca)?);
        let builder = ClientConfig::builder_with_provider(Arc::new(moso_tls::provider()));
        let builder = builder.with_safe_default_protocol_versions()?.with_root_certificates(roots);
        let mut config = match &tls.identity {
            Some((cert, key)) => {
                builder.with_client_auth_cert(certificates(cert)?, PrivateKeyDer::from_pem_slice(&pem(key)?)?)?
            }
            None => builder.with_no_client_auth(),
        };
        // Real pilots are separate processes, so each of their connections costs a full handshake.
        config.resumption = Resumption::disabled();
        (connector.tls, connector.token) = (Some(Arc::new(config).into()), options.token.clone());
        Ok(connector)
    }

    pub async fn open(&self, address: &str) -> Result<Connection> {
        let Some(tls) = &self.tls else { return Connection::over(address, tcp(address).await?).await };
        let host = address.rsplit_once(':').map_or(address, |(host, _)| host).trim_matches(['[', ']']);
        let name = ServerName::try_from(host.to_owned()).with_context(|| format!("invalid address {address:?}"))?;
        let stream = tls.connect(name, tcp(address).await?).await;
        Connection::over(address, stream.with_context(|| format!("TLS handshake with {address} failed"))?).await
    }

    /// The current token.
    pub fn bearer(&self) -> Result<Option<String>> {
        let Some(token) = &self.token else { return Ok(None) };
        let mut cached = self.bearer.lock();
        if cached.as_ref().is_none_or(|(read, _)| read.elapsed() >= TOKEN_INTERVAL) {
            let token = match token {
                Token::Text(secret) => secret.reveal().to_owned(),
                Token::File(path) => text::read(path).with_context(|| format!("cannot read {}", path.display()))?,
            };
            *cached = Some((Instant::now(), token.trim().to_owned()));
        }
        Ok(cached.as_ref().map(|(_, token)| token.clone()))
    }
}

fn pem(path: &Path) -> Result<Vec<u8>> {
    std::fs::read(path).and_then(|bytes| text::pem(&bytes)).with_context(|| format!("cannot read {}", path.display()))
}

fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>> {
    Ok(CertificateDer::pem_slice_iter(&pem(path)?).collect::<Result<_, _>>()?)
}

async fn tcp(address: &str) -> Result<TcpStream> {
    let stream = TcpStream::connect(address).await.with_context(|| format!("cannot connect to {address}"))?;
    stream.set_nodelay(true).context("cannot configure the socket")?;
    Ok(stream)
}

pub struct Connection {
    address: String,
    /// Sent with each call.
    pub bearer: Option<String>,
    send: SendRequest<Full<Bytes>>,
}

impl Connection {
    async fn over(address: &str, stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static) -> Result<Connection> {
        let (send, connection) = handshake(TokioIo::new(stream)).await.context("HTTP handshake failed")?;
        // The connection's errors show up in the calls.
        tokio::spawn(async move { drop(connection.await) });
        Ok(Connection { address: address.to_owned(), bearer: None, send })
    }

    pub async fn call(&mut self, method: Method, path: &str, body: Vec<u8>) -> Result<Bytes> {
        let request = Request::builder().method(method).uri(path).header(header::HOST, &self.address);
        let mut request = request.header(header::CONTENT_TYPE, "application/json").body(Full::from(body))?;
        if let Some(bearer) = &self.bearer {
            request.headers_mut().insert(header::AUTHORIZATION, format!("Bearer {bearer}").try_into()?);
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
