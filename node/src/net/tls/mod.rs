//! TLS on all ports. Nodes identify themselves by certificates, to clients and to each other. Users may do so too.
//!
//! The files are checked every few seconds, and changes apply to new connections. If a file is invalid, that is logged
//! and the old certificates stay in use.

pub mod certificate;
mod load;
mod stream;
pub(crate) mod trust;
pub mod validity;
mod watch;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Port {
    Api,
    Http,
    Peer,
}

#[cfg(test)]
mod tests;

pub(crate) use load::{read as read_file, read_pem};
pub use stream::{Caller, MaybeTlsStream, ReadSide, WriteSide};
pub use watch::{LOOK_EVERY, Watched};

use arc_swap::ArcSwap;
use load::Loaded;
use moso_base::error::{Error, Result};
use moso_proto::grant::{Named, Subject};
use rustls::pki_types::{CertificateDer, IpAddr, Ipv4Addr, ServerName};
use std::path::PathBuf;
use std::sync::Arc;
use tokio::io::BufReader;
use tokio::net::TcpStream;
use tokio_rustls::{TlsAcceptor, TlsConnector, TlsStream};
use validity::{Announcer, Validity};

/// Size of a read from another node. rustls alone would make a system call for every 4 KiB of an entry.
const PEER_READ_BYTES: usize = 64 << 10;

/// PEM files.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Files {
    /// Trusted certificate authorities.
    pub ca: PathBuf,
    /// The node's certificate, followed by those that lead to the CA.
    pub cert: PathBuf,
    pub key: PathBuf,
}

pub struct Tls {
    cluster: String,
    node: u32,
    loaded: ArcSwap<Loaded>,
    watched: Watched,
    files: Files,
    announcer: Announcer,
}

impl Tls {
    /// # Errors
    /// [`Error::Config`] if a file is invalid, or the certificate belongs to another node.
    pub fn open(files: Files, cluster: &str, node: u32) -> Result<Tls> {
        let watched = Watched::new([&files.ca, &files.cert, &files.key]);
        let loaded = load::load(&files).and_then(|loaded| own(loaded, cluster, node));
        let loaded = loaded.map_err(|reason| Error::Config(vec![reason]))?;
        let (loaded, announcer) = (ArcSwap::from_pointee(loaded), Announcer::default());
        Ok(Tls { cluster: cluster.to_owned(), node, loaded, watched, files, announcer })
    }

    /// The validity of the certificates in use.
    pub fn validity(&self) -> Validity {
        self.loaded.load().validity
    }

    /// Reads changed files again, and logs it if a certificate ends soon.
    pub fn refresh(&self) {
        if self.watched.changed() {
            self.reload();
        }
        self.announcer.announce(self.validity());
    }

    /// Reads the files again. If one is invalid, everything stays as it is.
    fn reload(&self) {
        let now_ms = validity::now_ms();
        let no_worse = |loaded: Loaded| match (loaded.validity.refusal(now_ms), self.validity().refusal(now_ms)) {
            (Some(refusal), None) => {
                // It may only be early, so it is tried again.
                if now_ms < loaded.validity.start_ms {
                    self.watched.forget();
                }
                Err(refusal)
            }
            _ => Ok(loaded),
        };
        let check = |loaded: &Loaded, has_peers| {
            trust::check_authority(&loaded.chain, loaded.trusted.clone(), &self.files.ca, has_peers)
        };
        // A certificate that other nodes accept must not be replaced by one that is good only for clients.
        let has_peers = check(&self.loaded.load(), true).is_ok();
        let trusted = |loaded| check(&loaded, has_peers).map(|()| loaded).map_err(|why| format!("tls_cert: {why}"));
        match load::load(&self.files)
            .and_then(|loaded| own(loaded, &self.cluster, self.node))
            .and_then(no_worse)
            .and_then(trusted)
        {
            Ok(loaded) => {
                self.loaded.store(Arc::new(loaded));
                tracing::info!(cert = %self.files.cert.display(), "loaded new certificates");
            }
            Err(error) => tracing::error!(%error, "cannot load the new certificates; the old ones stay in use"),
        }
    }

    pub(crate) fn acceptor(&self, port: Port) -> TlsAcceptor {
        let loaded = self.loaded.load();
        let config = match port {
            Port::Api => &loaded.api,
            Port::Http => &loaded.http,
            Port::Peer => &loaded.peer,
        };
        TlsAcceptor::from(config.clone())
    }

    /// Accepts a connection from another node. Returns the node's number, from its certificate.
    pub(crate) async fn accept_peer(&self, stream: TcpStream) -> std::result::Result<(u32, MaybeTlsStream), String> {
        let address = stream.peer_addr().ok();
        let stream = self.acceptor(Port::Peer).accept(BufReader::with_capacity(PEER_READ_BYTES, stream)).await;
        let stream =
            stream.map_err(|error| format!("a connection failed to authenticate as a node: {}", explain(&error)))?;
        let node = self.node_of(stream.get_ref().1.peer_certificates())?;
        Ok((node, MaybeTlsStream::tls(TlsStream::Server(stream), address)))
    }

    /// Authenticates a connection to another node. Returns the node's number, from its certificate.
    pub(crate) async fn connect_peer(&self, stream: TcpStream) -> std::result::Result<(u32, MaybeTlsStream), String> {
        let config = self.loaded.load().dial.clone();
        // Nodes are identified by number, not by address, so this name is not checked.
        let name = ServerName::IpAddress(IpAddr::V4(Ipv4Addr::from([0, 0, 0, 0])));
        let address = stream.peer_addr().ok();
        let stream = TlsConnector::from(config).connect(name, BufReader::with_capacity(PEER_READ_BYTES, stream)).await;
        let stream = stream.map_err(|error| format!("it failed to authenticate as a node: {}", explain(&error)))?;
        let node = self.node_of(stream.get_ref().1.peer_certificates())?;
        Ok((node, MaybeTlsStream::tls(TlsStream::Client(stream), address)))
    }

    /// The number of the node that owns a verified certificate.
    fn node_of(&self, certificates: Option<&[CertificateDer<'_>]>) -> std::result::Result<u32, String> {
        match certificate::named(certificates.unwrap_or_default())? {
            Named { cluster, subject: Subject::Node(node) } if cluster == self.cluster => Ok(node),
            Named { cluster, subject: Subject::Node(node) } => Err(format!(
                "the certificate belongs to node {node} of cluster {cluster:?}, but this cluster is {:?}",
                self.cluster
            )),
            Named { subject: Subject::User(grants), .. } => {
                Err(format!("the certificate belongs to the user {:?}, not to a node", grants.user))
            }
        }
    }

    pub(crate) fn cluster(&self) -> &str {
        &self.cluster
    }
}

/// A wrong clock looks like a wrong certificate.
fn explain(error: &std::io::Error) -> String {
    use rustls::CertificateError::{ExpiredContext, NotValidYetContext};
    let (what, at) = match error.get_ref().and_then(|inner| inner.downcast_ref()) {
        Some(rustls::Error::InvalidCertificate(ExpiredContext { not_after, .. })) => ("expired at", not_after),
        Some(rustls::Error::InvalidCertificate(NotValidYetContext { not_before, .. })) => {
            ("is not valid before", not_before)
        }
        _ => return error.to_string(),
    };
    let [at, now] = [at.as_secs() * 1_000, validity::now_ms()].map(validity::time);
    format!("its certificate {what} {at}, and this machine's clock says {now}")
}

/// Fails if the certificate belongs to another node.
fn own(loaded: Loaded, cluster: &str, node: u32) -> std::result::Result<Loaded, String> {
    let named = certificate::named(&loaded.chain).map_err(|reason| format!("tls_cert: {reason}"))?;
    let wanted = Named { cluster: cluster.to_owned(), subject: Subject::Node(node) };
    match named == wanted {
        true => Ok(loaded),
        false => Err(format!(
            "tls_cert: the certificate must be issued to {}, but is issued to {}",
            wanted.uris().join(" "),
            named.uris().join(" ")
        )),
    }
}
