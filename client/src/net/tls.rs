//! TLS connections to nodes, and the token sent with each call.

use crate::error::{Error, Result};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use moso_fs::text;
use moso_proto::Secret;
use moso_proto::grant::Named;
use rustls::pki_types::pem::{self, PemObject};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::{ClientConfig, ConfigBuilder, RootCertStore, WantsVerifier};
use std::fmt::Display;
use std::io::Read as _;
use std::net::SocketAddr;
#[cfg(unix)]
use std::os::unix::fs::MetadataExt as _;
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
/// Size limit of a file with certificates, bytes: many times all that a system trusts.
const PEM_FILE_BYTES_MAX: u64 = 16 << 20;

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

/// A file's modification time and length, and its inode with the time of its last change: copies may keep the former.
type Stamp = Option<(SystemTime, u64, (u64, i64, i64))>;

fn stamp(path: &Path) -> Stamp {
    let meta = std::fs::metadata(path).ok()?;
    #[cfg(unix)]
    let inode = (meta.ino(), meta.ctime(), meta.ctime_nsec());
    #[cfg(not(unix))]
    let inode = Default::default();
    Some((meta.modified().ok()?, meta.len(), inode))
}

/// A value made from files, and made again when they change. If that fails, the old value stays in use.
struct Following<T> {
    files: Vec<PathBuf>,
    state: Mutex<(Instant, Vec<Stamp>, T)>,
}

impl<T: Clone> Following<T> {
    fn new(files: Vec<PathBuf>, make: impl FnOnce() -> Result<T>) -> Result<Self> {
        // Before the files are read, so that no change is missed.
        let stamps = files.iter().map(|path| stamp(path)).collect();
        Ok(Following { files, state: Mutex::new((Instant::now(), stamps, make()?)) })
    }

    fn get(&self, make: impl FnOnce() -> Result<T>) -> T {
        self.not_older_than(LOOK_EVERY, make)
    }

    fn not_older_than(&self, age: Duration, make: impl FnOnce() -> Result<T>) -> T {
        let mut state = self.state.lock().expect("no code panics while it holds this lock");
        if state.0.elapsed() >= age {
            let now = self.files.iter().map(|path| stamp(path)).collect();
            state.0 = Instant::now();
            if state.1 != now {
                state.1 = now;
                match make() {
                    Ok(value) => state.2 = value,
                    Err(error) => {
                        tracing::warn!(%error, "cannot reload a changed file; the previous version stays in use")
                    }
                }
            }
        }
        state.2.clone()
    }
}

pub(crate) type TlsStream = tokio_rustls::client::TlsStream<TcpStream>;

/// Creates TLS connections.
#[derive(Clone)]
pub(crate) struct Tls {
    options: Arc<TlsOptions>,
    config: Arc<Following<Arc<ClientConfig>>>,
    /// Nodes of other clusters than this one are refused.
    cluster: Option<Arc<str>>,
}

impl Tls {
    pub fn new(options: TlsOptions) -> Result<Self> {
        let mut files = vec![options.ca.clone()];
        files.extend(options.identity.iter().flat_map(|(cert, key)| [cert.clone(), key.clone()]));
        let config = Following::new(files, || config(&options))?;
        Ok(Tls { options: Arc::new(options), config: Arc::new(config), cluster: None })
    }

    /// With certificates that are in no file.
    pub fn fixed(config: ClientConfig) -> Self {
        let config = Following { files: Vec::new(), state: Mutex::new((Instant::now(), Vec::new(), Arc::new(config))) };
        Tls { options: Arc::default(), config: Arc::new(config), cluster: None }
    }

    /// Refuses nodes whose certificates name another cluster.
    pub fn of_cluster(self, cluster: &str) -> Self {
        Tls { cluster: Some(cluster.into()), ..self }
    }

    /// Connects to a node, `host:port`, for gRPC.
    pub async fn connect(self, address: Arc<str>) -> std::io::Result<TlsStream> {
        self.connect_for(b"h2", address).await
    }

    /// The same for a protocol with this ALPN name.
    pub async fn connect_for(self, protocol: &[u8], address: Arc<str>) -> std::io::Result<TlsStream> {
        let config = self.config.get(|| config(&self.options));
        let host = address.rsplit_once(':').map_or(&*address, |(host, _)| host).trim_matches(['[', ']']);
        let name = self.options.server_name.as_deref().unwrap_or(host).to_owned();
        let name = ServerName::try_from(name).map_err(|error| std::io::Error::other(error.to_string()))?;
        let (connector, tcp) = (TlsConnector::from(config), connect(address).await?);
        let stream = connector.with_alpn(vec![protocol.to_vec()]).connect(name, tcp).await?;
        if let Some(wanted) = self.cluster
            && let Some(Named { cluster, .. }) = stream.get_ref().1.peer_certificates().and_then(named)
            && *cluster != *wanted
        {
            return Err(std::io::Error::other(format!(
                "expected cluster {wanted:?}, but connected to a node of cluster {cluster:?}"
            )));
        }
        Ok(stream)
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

/// A user's certificate, those that lead to its authority, and its private key.
pub(crate) type Identity = (Vec<CertificateDer<'static>>, PrivateKeyDer<'static>);

fn wrong(path: &Path, error: impl Display) -> Error {
    Error::invalid(format!("{}: {error}", path.display()))
}

/// Reads a file, or a pipe, unless it is larger than `bytes_max`.
fn read(path: &Path, bytes_max: u64) -> std::io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    match std::fs::File::open(path)?.take(bytes_max + 1).read_to_end(&mut bytes)? as u64 > bytes_max {
        true => Err(std::io::Error::other(format!("it is larger than {bytes_max} bytes"))),
        false => Ok(bytes),
    }
}

fn read_pem(path: &Path) -> Result<Vec<u8>> {
    read(path, PEM_FILE_BYTES_MAX).and_then(|bytes| text::pem(&bytes)).map_err(|error| wrong(path, error))
}

pub(crate) fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>> {
    certificates_in(&read_pem(path)?, path)
}

fn certificates_in(pem: &[u8], path: &Path) -> Result<Vec<CertificateDer<'static>>> {
    let list: std::result::Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem).collect();
    let list = list.map_err(|error| wrong(path, error))?;
    if list.is_empty() { Err(wrong(path, "it contains no certificate in PEM format")) } else { Ok(list) }
}

pub(crate) fn identity(cert: &Path, key: &Path) -> Result<Identity> {
    let pem = read_pem(cert)?;
    let chain = certificates_in(&pem, cert)?;
    // One file with both is read once, because it may be replaced meanwhile.
    let pem = if key == cert { pem } else { read_pem(key)? };
    let private = PrivateKeyDer::from_pem_slice(&pem).map_err(|error| match error {
        pem::Error::NoItemsFound => wrong(key, "it contains no unencrypted private key in PEM format"),
        error => wrong(key, error),
    });
    Ok((chain, private?))
}

/// The cluster and the node or user that the first certificate of a chain names.
pub(crate) fn named(chain: &[CertificateDer<'_>]) -> Option<Named> {
    Named::from_uris(webpki::EndEntityCert::try_from(chain.first()?).ok()?.valid_uri_names()).ok()
}

pub(crate) fn builder() -> ConfigBuilder<ClientConfig, WantsVerifier> {
    let builder = ClientConfig::builder_with_provider(Arc::new(moso_tls::provider()));
    builder.with_safe_default_protocol_versions().expect("the provider has what its own versions need")
}

pub(crate) fn roots(authorities: &[CertificateDer<'static>]) -> std::result::Result<RootCertStore, rustls::Error> {
    let mut roots = RootCertStore::empty();
    authorities.iter().try_for_each(|authority| roots.add(authority.clone()))?;
    Ok(roots)
}

pub(crate) fn config_of(
    roots: RootCertStore,
    identity: Option<Identity>,
) -> std::result::Result<ClientConfig, rustls::Error> {
    let builder = builder().with_root_certificates(roots);
    match identity {
        None => Ok(builder.with_no_client_auth()),
        Some((chain, key)) => builder.with_client_auth_cert(chain, key),
    }
}

fn config(options: &TlsOptions) -> Result<Arc<ClientConfig>> {
    let roots = roots(&certificates(&options.ca)?).map_err(|error| wrong(&options.ca, error))?;
    let own = options.identity.as_ref().map(|(cert, key)| identity(cert, key)).transpose()?;
    let cert = options.identity.as_ref().map_or(&options.ca, |(cert, _)| cert);
    config_of(roots, own).map(Arc::new).map_err(|error| wrong(cert, error))
}

/// Adds the token to each call.
#[derive(Clone, Default)]
pub(crate) struct Bearer {
    source: Option<Arc<Source>>,
}

enum Source {
    Text(MetadataValue<Ascii>),
    File(Token, Following<MetadataValue<Ascii>>),
}

impl Bearer {
    pub fn new(token: Option<&Token>) -> Result<Self> {
        let source = match token {
            None => return Ok(Bearer::default()),
            Some(token @ Token::Text(_)) => Source::Text(header(token)?),
            Some(token @ Token::File(path)) => {
                Source::File(token.clone(), Following::new(vec![path.clone()], || header(token))?)
            }
        };
        Ok(Bearer { source: Some(Arc::new(source)) })
    }

    /// The `authorization` header.
    pub fn value(&self) -> Option<MetadataValue<Ascii>> {
        Some(match self.source.as_deref()? {
            Source::Text(value) => value.clone(),
            Source::File(token, following) => following.get(|| header(token)),
        })
    }

    /// Reads the token's file at once, if it has changed.
    pub fn reload(&self) {
        if let Some(Source::File(token, following)) = self.source.as_deref() {
            following.not_older_than(Duration::ZERO, || header(token));
        }
    }
}

fn header(token: &Token) -> Result<MetadataValue<Ascii>> {
    let mut value = MetadataValue::try_from(format!("Bearer {}", token_text(token)?)).expect("it is printable ASCII");
    value.set_sensitive(true);
    Ok(value)
}

/// The token itself, without what editors put around it.
pub(crate) fn token_text(token: &Token) -> Result<String> {
    let (what, bytes) = match token {
        Token::Text(secret) => ("the token".to_owned(), Ok(secret.reveal().as_bytes().to_vec())),
        Token::File(path) => (format!("token file {}", path.display()), read(path, TOKEN_FILE_BYTES_MAX)),
    };
    let wrong = |why: &str| Error::invalid(format!("{what}: {why}"));
    let bytes = bytes.map_err(|error| wrong(&error.to_string()))?;
    match text::decode(&bytes).map_err(|why| wrong(&why.to_string()))?.trim() {
        // A file is also empty for a moment while it is rewritten.
        "" if matches!(token, Token::File(_)) => Err(wrong("it is empty")),
        text if text.bytes().all(|byte| (b' '..=b'~').contains(&byte)) => Ok(text.to_owned()),
        _ => Err(wrong("it contains invalid characters, or several lines")),
    }
}

impl Interceptor for Bearer {
    fn call(&mut self, mut request: Request<()>) -> std::result::Result<Request<()>, Status> {
        if let Some(value) = self.value() {
            request.metadata_mut().insert("authorization", value);
        }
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
    fn a_token_is_read_as_editors_save_it() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("token");
        let read = |bytes: &[u8]| {
            std::fs::write(&file, bytes).unwrap();
            header(&Token::File(file.clone())).map_err(|error| error.to_string())
        };
        for saved in ["\u{feff}abc\r\n".as_bytes(), b"\xff\xfea\0b\0c\0\r\0\n\0", b"\xfe\xff\0a\0b\0c", b"\n abc\n\n"] {
            assert_eq!(read(saved).unwrap().as_bytes(), b"Bearer abc");
        }
        assert_eq!(header(&Token::Text(Secret::new("\u{feff}abc"))).unwrap().as_bytes(), b"Bearer abc");
        for (saved, why) in [(&b"\r\n"[..], "empty"), (b"a\nb", "several lines"), (&[b'a'; 70_000], "larger than")] {
            let error = read(saved).unwrap_err();
            assert!(error.contains(why) && error.contains("token file"), "{error}");
        }
    }
}
