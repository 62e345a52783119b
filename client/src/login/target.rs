//! The cluster to log in to, and why its authority is trusted.

use super::{Context, Contexts, Fingerprint, Provider, Result, printable};
use crate::discovery::discover::ConnectError;
use crate::error::Error;
use crate::net::connector::Connector;
use crate::net::retry::{Backoff, Failure};
use crate::net::tls::{self, Tls};
use moso_proto::v1::login_client::LoginClient;
use moso_proto::v1::{LoginOffer, LoginOfferRequest};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{DigitallySignedStruct, SignatureScheme};
use std::io::ErrorKind;
use std::net::Ipv6Addr;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The usual port of a node's API.
const PORT: u16 = 7400;
/// Time limit for one node's answer, and for trying again while none can be reached: a person is waiting.
const ANSWER_TIME: Duration = Duration::from_secs(10);
/// Maximum number of authorities that are tried. Nodes name two while one replaces the other.
const AUTHORITIES_MAX: usize = 8;

type Authority = CertificateDer<'static>;

/// `host:port`, from a node's address as people type it: also without a port, or as a URL.
///
/// # Errors
/// What is wrong with it.
pub fn node_address(typed: &str) -> std::result::Result<String, String> {
    let text = typed.trim().to_ascii_lowercase();
    let text = text.trim_start_matches("https://").trim_end_matches('/');
    let (host, port) = match text.rsplit_once(':') {
        _ if text.trim_matches(['[', ']']).parse::<Ipv6Addr>().is_ok() => (text, Some(PORT)),
        Some((host, port)) => (host, port.parse().ok().filter(|port| *port > 0)),
        None => (text, Some(PORT)),
    };
    let host = host.trim_matches(['[', ']']);
    match (ServerName::try_from(host), port) {
        (Ok(_), Some(port)) if host.contains(':') => Ok(format!("[{host}]:{port}")),
        (Ok(_), Some(port)) => Ok(format!("{host}:{port}")),
        _ => Err(format!("expected a node's hostname, such as moso1.example or moso1.example:{PORT}")),
    }
}

/// A cluster whose authority is trusted.
#[derive(Clone, Debug)]
pub struct Target {
    pub(super) addresses: Vec<String>,
    pub(super) authorities: Vec<Authority>,
    /// Those by which the node was verified. The others are trusted on its word, so they do not tell who it is.
    pub(super) anchors: Vec<Authority>,
    offer: LoginOffer,
    /// Whether the user brought the authority or its fingerprint, and did not just agree to it.
    pub(super) is_vouched_for: bool,
}

/// A cluster that has shown its authority. Anybody on the network could have answered in its place.
#[derive(Debug)]
pub struct Unconfirmed {
    target: Target,
    /// The one that has signed the node's certificate.
    authority: Authority,
}

impl Target {
    /// The cluster at these addresses (`host:port`), whose authority is in this file.
    ///
    /// # Errors
    /// If the file is unusable, or no node answers with a certificate of this authority.
    pub async fn with_ca(addresses: Vec<String>, ca: &Path) -> Result<Target> {
        let authorities = tls::certificates(ca).map_err(ConnectError::of)?;
        let offer = ask(&addresses, &verifying(&authorities)?).await?.1;
        Ok(Target { addresses, anchors: authorities.clone(), authorities, offer, is_vouched_for: true })
    }

    /// The cluster of a context, to log in again.
    ///
    /// # Errors
    /// If no node answers with a certificate of its authority.
    pub async fn of_context(context: &Context) -> Result<Target> {
        let anchors = tls::certificates(&context.ca()).map_err(ConnectError::of)?;
        let offer = ask(&context.addresses(), &verifying(&anchors)?.of_cluster(context.cluster())).await?.1;
        // An authority that is being replaced vouches for its successor.
        let offered = Some(authorities_of(&offer)).filter(|offered| !offered.is_empty());
        let authorities = offered.unwrap_or_else(|| anchors.clone());
        Ok(Target { addresses: context.addresses(), authorities, anchors, offer, is_vouched_for: false })
    }

    /// The cluster at these addresses, whose authority has this fingerprint.
    ///
    /// # Errors
    /// If no node answers, or its authority is another one.
    pub async fn with_fingerprint(addresses: Vec<String>, fingerprint: Fingerprint) -> Result<Target> {
        let found = Target::inspect(addresses).await?;
        if found.fingerprint() != fingerprint {
            return Err(ConnectError::Login(format!(
                "the CA of {} has the fingerprint {}, not {fingerprint}: check the address, and ask the \
                 cluster's operator. No credentials were sent",
                found.target.addresses.join(", "),
                found.fingerprint()
            )));
        }
        Ok(Target { is_vouched_for: true, ..found.confirm() })
    }

    /// Asks the cluster at these addresses for its authority, and checks that it has signed the node's certificate.
    ///
    /// # Errors
    /// If no node answers, or its certificate is not valid for its address.
    pub async fn inspect(addresses: Vec<String>) -> Result<Unconfirmed> {
        let config = tls::builder().dangerous().with_custom_certificate_verifier(Arc::new(Anybody));
        let (address, claimed) = ask(&addresses, &Tls::fixed(config.with_no_client_auth())).await?;
        let mut error =
            ConnectError::Login(format!("{address} did not send its CA certificate: specify it with --ca FILE"));
        for authority in authorities_of(&claimed) {
            let verified = verifying(std::slice::from_ref(&authority))?;
            match ask(std::slice::from_ref(&address), &verified).await {
                // Only this second answer is known to come from a node of that authority.
                Ok((_, offer)) => {
                    let others = authorities_of(&offer).into_iter().filter(|other| *other != authority);
                    let authorities = std::iter::once(authority.clone()).chain(others).collect();
                    let anchors = vec![authority.clone()];
                    let target = Target { addresses, authorities, anchors, offer, is_vouched_for: false };
                    return Ok(Unconfirmed { target, authority });
                }
                Err(why) => error = why,
            }
        }
        Err(error)
    }

    /// The cluster's name.
    pub fn cluster(&self) -> String {
        printable(&self.offer.cluster)
    }

    /// The fingerprints of the trusted authorities.
    pub fn fingerprints(&self) -> Vec<Fingerprint> {
        self.authorities.iter().map(|authority| Fingerprint::of(authority)).collect()
    }

    /// The cluster's provider with this name, or its only one.
    ///
    /// # Errors
    /// If there is no such provider, or a name is needed to choose.
    pub fn provider(&self, name: Option<&str>) -> Result<Provider> {
        let all = &self.offer.providers[..];
        let found = match (name, all) {
            (_, []) => {
                return Err(ConnectError::Invalid(
                    "the cluster has no identity provider configured: specify a token from its operator with \
                     --token-file FILE, or a certificate with --cert and --key"
                        .into(),
                ));
            }
            (None, [only]) => Some(only),
            (None, _) => None,
            (Some(name), _) => all.iter().find(|provider| provider.name.eq_ignore_ascii_case(name)),
        };
        let names: Vec<String> = all.iter().map(|provider| printable(&provider.name)).collect();
        let choose = || ConnectError::Invalid(format!("use --provider to choose one of {}", names.join(", ")));
        Ok(Provider { offer: found.ok_or_else(choose)?.clone() })
    }
}

impl Unconfirmed {
    /// The name that the cluster claims.
    pub fn cluster(&self) -> String {
        self.target.cluster()
    }

    /// The fingerprint of its authority, for the user to compare.
    pub fn fingerprint(&self) -> Fingerprint {
        Fingerprint::of(&self.authority)
    }

    /// Whether one of the user's contexts is for this cluster, and trusts this authority.
    pub fn is_known(&self, contexts: &Contexts) -> bool {
        let mut all = contexts.names().into_iter().filter_map(|name| contexts.get(&name).ok());
        all.any(|context| {
            context.cluster() == self.cluster()
                && tls::certificates(&context.ca()).is_ok_and(|trusted| trusted.contains(&self.authority))
        })
    }

    /// Trusts the authority. Call this only if it is known, or the user has compared its fingerprint.
    pub fn confirm(self) -> Target {
        self.target
    }
}

fn authorities_of(offer: &LoginOffer) -> Vec<Authority> {
    offer.authorities.iter().take(AUTHORITIES_MAX).map(|der| Authority::from(der.to_vec())).collect()
}

fn verifying(authorities: &[Authority]) -> Result<Tls> {
    let roots = tls::roots(authorities).map_err(|error| ConnectError::Login(format!("invalid authority: {error}")))?;
    Ok(Tls::fixed(tls::builder().with_root_certificates(roots).with_no_client_auth()))
}

/// The offer of the first node that makes one, and its address.
async fn ask(addresses: &[String], tls: &Tls) -> Result<(String, LoginOffer)> {
    let (started, mut backoff) = (Instant::now(), Backoff::new());
    loop {
        let (mut refused, mut reason) = (None, "no address was specified".to_owned());
        let mut cause = crate::Unreached::Connection;
        for address in addresses {
            match tokio::time::timeout(ANSWER_TIME, ask_node(address, tls)).await {
                Ok(Ok(offer)) => return Ok((address.clone(), offer)),
                Ok(Err(NoOffer::Refused(why))) => refused = Some(ConnectError::Login(format!("{address}: {why}"))),
                Ok(Err(NoOffer::Later(why))) => (cause, reason) = (crate::Unreached::of_transport(&why), why),
                Err(_) => (cause, reason) = (crate::Unreached::Timeout, format!("no answer within {ANSWER_TIME:?}")),
            }
        }
        match refused {
            Some(error) => return Err(error),
            _ if started.elapsed() < ANSWER_TIME => tokio::time::sleep(backoff.wait()).await,
            _ => return Err(Error::Unreachable { addresses: addresses.join(", "), cause, reason }.into()),
        }
    }
}

enum NoOffer {
    Refused(String),
    Later(String),
}

async fn ask_node(address: &str, tls: &Tls) -> std::result::Result<LoginOffer, NoOffer> {
    // A call's status would not say whether the network or the certificate is at fault.
    tls.clone().connect(address.into()).await.map_err(|error| explain(&error))?;
    let connector = Connector { tls: Some(tls.clone()), ..Connector::default() };
    let connection = connector.to(address).map_err(|error| NoOffer::Refused(error.to_string()))?;
    match LoginClient::new(connection).get_login_offer(LoginOfferRequest {}).await {
        Ok(reply) => Ok(reply.into_inner()),
        Err(status) => match Failure::of(&status, address) {
            Failure::Final(error) => Err(NoOffer::Refused(printable(&error.to_string()))),
            _ => Err(NoOffer::Later(printable(status.message()))),
        },
    }
}

fn explain(error: &std::io::Error) -> NoOffer {
    use rustls::CertificateError::{BadSignature, UnknownIssuer};
    use rustls::Error::{InvalidCertificate, InvalidMessage};
    let help = match error.get_ref().and_then(|cause| cause.downcast_ref()) {
        Some(InvalidCertificate(UnknownIssuer | BadSignature)) => "its certificate was signed by a different CA",
        Some(InvalidCertificate(_)) => {
            "use a hostname listed in the node's certificate, and check this machine's clock"
        }
        Some(InvalidMessage(_)) => {
            "the node does not use TLS. For a cluster without certificates, use --connect instead of logging in"
        }
        _ if error.kind() == ErrorKind::InvalidData => "is this the port of a node's API?",
        _ => return NoOffer::Later(error.to_string()),
    };
    NoOffer::Refused(format!("{}; {help}", printable(&error.to_string())))
}

/// Accepts any server. It is only asked for certificates, which are then verified on another connection.
#[derive(Debug)]
struct Anybody;

type Verdict<T> = std::result::Result<T, rustls::Error>;

impl ServerCertVerifier for Anybody {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Verdict<ServerCertVerified> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Verdict<HandshakeSignatureValid> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Verdict<HandshakeSignatureValid> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        moso_tls::provider().signature_verification_algorithms.supported_schemes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_is_read_as_people_type_it() {
        for (typed, address) in [
            ("moso1.example", "moso1.example:7400"),
            (" Moso1.Example:81\r", "moso1.example:81"),
            ("https://moso1.example/", "moso1.example:7400"),
            ("10.0.0.1", "10.0.0.1:7400"),
            ("::1", "[::1]:7400"),
            ("[::1]", "[::1]:7400"),
            ("[::1]:81", "[::1]:81"),
        ] {
            assert_eq!(node_address(typed).as_deref(), Ok(address));
        }
        for wrong in ["", ":1", "host:", "host:0", "host:99999", "ho st", "http://host", "host/path", "ann@host"] {
            assert!(node_address(wrong).is_err(), "{wrong}");
        }
    }
}
