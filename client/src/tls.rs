//! TLS connections to nodes, and the token sent with each call.

use crate::error::{Error, Result};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use moso_proto::Secret;
use rustls::crypto::ring;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::{ClientConfig, RootCertStore};
use std::fmt::Display;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant, SystemTime};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tonic::metadata::{Ascii, MetadataValue};
use tonic::service::Interceptor;
use tonic::{Request, Status};

/// How often files are checked for a new token or certificate.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// How long one address of a host may stay silent before the next one is tried as well.
const STAGGER: Duration = Duration::from_millis(250);
/// Size limit of a token file, bytes.
const TOKEN_FILE_BYTES_MAX: u64 = 64 * 1024;

/// How to verify nodes, and how to identify the caller. The files are PEM, and are read again when they change.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TlsOptions {
    /// Certificates of trusted authorities. Required.
    pub ca: PathBuf,
    /// A user's certificate and private key, to identify the caller. If there is a token too, the token counts.
    pub identity: Option<(PathBuf, PathBuf)>,
    /// The name that nodes' certificates must have; `None`: the host in the node's address.
    pub server_name: Option<String>,
}

/// A token that identifies the caller.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Token {
    /// The token itself.
    Text(Secret),
    /// A file with the token, which is read again when it changes.
    File(PathBuf),
}

const BYTE_ORDER_MARK: &str = "\u{feff}";

/// A file's modification time and length.
type Stamp = Option<(SystemTime, u64)>;

fn stamp(path: &Path) -> Stamp {
    let meta = std::fs::metadata(path).ok()?;
    Some((meta.modified().ok()?, meta.len()))
}

/// A value made from files, and made again when they change. If that fails, the old value stays in use.
struct Following<T> {
    files: Vec<PathBuf>,
    state: Mutex<(Instant, Vec<Stamp>, T)>,
}

impl<T: Clone> Following<T> {
    fn new(files: Vec<PathBuf>, value: T) -> Self {
        let stamps = files.iter().map(|path| stamp(path)).collect();
        Following { files, state: Mutex::new((Instant::now(), stamps, value)) }
    }

    fn get(&self, make: impl FnOnce() -> Result<T>) -> T {
        let mut state = self.state.lock().expect("no code panics while it holds this lock");
        if state.0.elapsed() >= LOOK_EVERY {
            let now = self.files.iter().map(|path| stamp(path)).collect();
            state.0 = Instant::now();
            if state.1 != now {
                state.1 = now;
                match make() {
                    Ok(value) => state.2 = value,
                    Err(error) => {
                        tracing::warn!(%error, "cannot use a changed file; the previous version stays in use")
                    }
                }
            }
        }
        state.2.clone()
    }
}

/// Creates TLS connections.
#[derive(Clone)]
pub(crate) struct Tls {
    options: Arc<TlsOptions>,
    config: Arc<Following<Arc<ClientConfig>>>,
}

impl Tls {
    pub fn new(options: TlsOptions) -> Result<Self> {
        let mut files = vec![options.ca.clone()];
        files.extend(options.identity.iter().flat_map(|(cert, key)| [cert.clone(), key.clone()]));
        let config = Following::new(files, config(&options)?);
        Ok(Tls { options: Arc::new(options), config: Arc::new(config) })
    }

    /// Connects to a node, `host:port`.
    pub async fn connect(self, address: Arc<str>) -> std::io::Result<tokio_rustls::client::TlsStream<TcpStream>> {
        let config = self.config.get(|| config(&self.options));
        let host = address.rsplit_once(':').map_or(&*address, |(host, _)| host).trim_matches(['[', ']']);
        let name = self.options.server_name.as_deref().unwrap_or(host).to_owned();
        let name = ServerName::try_from(name).map_err(|error| std::io::Error::other(error.to_string()))?;
        TlsConnector::from(config).connect(name, connect(address).await?).await
    }
}

/// Connects to a node, `host:port`, without TLS.
pub(crate) async fn connect(address: Arc<str>) -> std::io::Result<TcpStream> {
    let stream = connect_any(tokio::net::lookup_host(&*address).await?).await?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

/// Connects to the first address that answers.
async fn connect_any(addresses: impl Iterator<Item = SocketAddr>) -> std::io::Result<TcpStream> {
    let mut error = std::io::Error::new(std::io::ErrorKind::NotFound, "the host has no address");
    let mut open = FuturesUnordered::new();
    for address in addresses {
        open.push(TcpStream::connect(address));
        match tokio::time::timeout(STAGGER, open.next()).await {
            Ok(Some(Ok(stream))) => return Ok(stream),
            Ok(Some(Err(refused))) => error = refused,
            Ok(None) | Err(_) => {}
        }
    }
    while let Some(result) = open.next().await {
        match result {
            Ok(stream) => return Ok(stream),
            Err(refused) => error = refused,
        }
    }
    Err(error)
}

/// Reads a text file, without the byte-order mark that editors on Windows put before it.
fn read_text(path: &Path) -> std::io::Result<Vec<u8>> {
    let mut bytes = std::fs::read(path)?;
    if bytes.starts_with(&[0xff, 0xfe]) || bytes.starts_with(&[0xfe, 0xff]) {
        return Err(std::io::Error::other("it is UTF-16 text; save it as UTF-8"));
    }
    if bytes.starts_with(BYTE_ORDER_MARK.as_bytes()) {
        bytes.drain(..BYTE_ORDER_MARK.len());
    }
    Ok(bytes)
}

fn config(options: &TlsOptions) -> Result<Arc<ClientConfig>> {
    let wrong = |path: &Path, error: &dyn Display| Error::invalid(format!("{}: {error}", path.display()));
    let read = |path: &Path| read_text(path).map_err(|error| wrong(path, &error));
    let certificates = |path: &Path| -> Result<Vec<CertificateDer<'static>>> {
        let bytes = read(path)?;
        let list: std::result::Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&bytes).collect();
        let list = list.map_err(|error| wrong(path, &error))?;
        if list.is_empty() { Err(wrong(path, &"it contains no certificate")) } else { Ok(list) }
    };
    let mut roots = RootCertStore::empty();
    for certificate in certificates(&options.ca)? {
        roots.add(certificate).map_err(|error| wrong(&options.ca, &error))?;
    }
    let builder = ClientConfig::builder_with_provider(Arc::new(ring::default_provider()))
        .with_safe_default_protocol_versions()
        .expect("the provider has what its own versions need")
        .with_root_certificates(roots);
    let mut config = match &options.identity {
        None => builder.with_no_client_auth(),
        Some((cert, key)) => {
            let private = PrivateKeyDer::from_pem_slice(&read(key)?).map_err(|error| wrong(key, &error))?;
            builder.with_client_auth_cert(certificates(cert)?, private).map_err(|error| wrong(cert, &error))?
        }
    };
    config.alpn_protocols = vec![b"h2".to_vec()];
    Ok(Arc::new(config))
}

/// Adds the token to each call.
#[derive(Clone, Default)]
pub(crate) struct Bearer {
    source: Option<Arc<Source>>,
}

enum Source {
    Text(MetadataValue<Ascii>),
    File(PathBuf, Following<MetadataValue<Ascii>>),
}

impl Bearer {
    pub fn new(token: Option<&Token>) -> Result<Self> {
        let source = match token {
            None => return Ok(Bearer::default()),
            Some(Token::Text(secret)) => Source::Text(header(secret.reveal())?),
            Some(Token::File(path)) => {
                Source::File(path.clone(), Following::new(vec![path.clone()], read_token(path)?))
            }
        };
        Ok(Bearer { source: Some(Arc::new(source)) })
    }
}

fn header(token: &str) -> Result<MetadataValue<Ascii>> {
    let value = MetadataValue::try_from(format!("Bearer {}", token.trim_start_matches(BYTE_ORDER_MARK).trim()));
    let mut value = value.map_err(|_| Error::invalid("the token contains invalid characters"))?;
    value.set_sensitive(true);
    Ok(value)
}

fn read_token(path: &Path) -> Result<MetadataValue<Ascii>> {
    let wrong = |error: &dyn Display| Error::invalid(format!("token file {}: {error}", path.display()));
    let meta = std::fs::metadata(path).map_err(|error| wrong(&error))?;
    if meta.len() > TOKEN_FILE_BYTES_MAX {
        return Err(wrong(&format!("it is larger than {TOKEN_FILE_BYTES_MAX} bytes")));
    }
    let text = read_text(path).map_err(|error| wrong(&error))?;
    header(std::str::from_utf8(&text).map_err(|error| wrong(&error))?)
}

impl Interceptor for Bearer {
    fn call(&mut self, mut request: Request<()>) -> std::result::Result<Request<()>, Status> {
        let value = match self.source.as_deref() {
            None => return Ok(request),
            Some(Source::Text(value)) => value.clone(),
            Some(Source::File(path, following)) => following.get(|| read_token(path)),
        };
        request.metadata_mut().insert("authorization", value);
        Ok(request)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::net::{TcpListener, TcpSocket};

    #[tokio::test]
    async fn an_address_that_stays_silent_is_passed_over() {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let silent = socket.listen(1).unwrap();
        let address = silent.local_addr().unwrap();
        // Once its queue is full, the kernel answers no further connection.
        let mut queued = Vec::new();
        while let Ok(stream) = tokio::time::timeout(Duration::from_millis(200), TcpStream::connect(address)).await {
            queued.push(stream.unwrap());
        }
        let live = TcpListener::bind("127.0.0.1:0").await.unwrap().into_std().unwrap();
        let live_address = live.local_addr().unwrap();
        let found = tokio::time::timeout(Duration::from_secs(2), connect_any([address, live_address].into_iter()));
        assert_eq!(found.await.unwrap().unwrap().peer_addr().unwrap(), live_address);
    }

    #[test]
    fn a_byte_order_mark_is_skipped() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("token");
        std::fs::write(&file, "\u{feff}abc\r\n").unwrap();
        assert_eq!(read_token(&file).unwrap().as_bytes(), b"Bearer abc");
        assert_eq!(header("\u{feff}abc").unwrap().as_bytes(), b"Bearer abc");
        std::fs::write(&file, b"\xff\xfea\0b\0").unwrap();
        let error = read_token(&file).unwrap_err().to_string();
        assert!(error.contains("UTF-16") && error.contains("token"), "{error}");
    }
}
