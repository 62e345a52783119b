//! Calls servers outside the cluster over HTTP. Limits sizes, and follows no redirects, because they could lead
//! anywhere.

use reqwest::redirect::Policy;
use reqwest::{Client, Method, RequestBuilder, Response, Url};
use rustls::RootCertStore;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use std::error::Error;
use std::fmt;
use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

/// Maximum length of a URL, bytes.
const ADDRESS_BYTES_MAX: usize = 2_048;
/// Maximum time to connect. It is divided among the host's addresses, so a dead one does not hide the others.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// Certificates of the authorities that may vouch for a server.
pub type Roots = [CertificateDer<'static>];

/// An http or https URL. It is parsed only once, so the server that is checked is the one that is called.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Address(Url);

impl Address {
    /// # Errors
    /// What is wrong with the URL.
    pub fn new(text: &str) -> Result<Address, String> {
        if text.len() > ADDRESS_BYTES_MAX {
            return Err(format!("it is too long: {} bytes, the maximum is {ADDRESS_BYTES_MAX}", text.len()));
        }
        let url = Url::parse(text).ok().filter(|url| ["http", "https"].contains(&url.scheme()));
        let url = url.ok_or("it must be a URL that begins with https://")?;
        // The parser would repair these mistakes by guessing, as browsers do.
        let after_scheme = text.split_once(':').and_then(|(_, rest)| rest.strip_prefix("//"));
        let has_host = after_scheme.is_some_and(|rest| !rest.starts_with(['/', '\\']));
        if !has_host || text.contains(|c: char| c.is_whitespace() || c.is_control()) {
            return Err("it must be a valid URL".to_owned());
        }
        if !url.username().is_empty() || url.password().is_some() {
            return Err("it must not contain a user name or password".to_owned());
        }
        Ok(Address(url))
    }

    pub fn is_secure(&self) -> bool {
        self.0.scheme() == "https"
    }

    /// Whether the URL names more than a server.
    pub fn has_path(&self) -> bool {
        self.0.path() != "/" || self.0.query().is_some()
    }

    /// The server, as the beginning of a URL.
    pub fn site(&self) -> String {
        self.0.origin().ascii_serialization()
    }

    fn is_loopback(&self) -> bool {
        let host = self.0.host_str().unwrap_or_default().trim_matches(['[', ']']);
        host == "localhost" || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
    }

    /// Prepares a request. It uses the proxy that the environment names, unless the server is on this machine.
    pub fn request(&self, method: Method, roots: &Roots) -> Result<RequestBuilder, String> {
        let mut tls = moso_tls::trusting(roots.to_vec()).with_no_client_auth();
        tls.alpn_protocols = vec![b"http/1.1".to_vec()];
        let client = Client::builder().tls_backend_preconfigured(tls).http1_only();
        let client = client.redirect(Policy::none()).connect_timeout(CONNECT_TIMEOUT);
        let client = if self.is_loopback() { client.no_proxy() } else { client };
        Ok(client.build().map_err(|error| self.explain(error))?.request(method, self.0.clone()))
    }

    /// An error with its causes, but without the URL's path: those of web hooks are secret.
    pub fn explain(&self, error: reqwest::Error) -> String {
        let error = error.without_url();
        let causes = std::iter::successors(Some(&error as &dyn Error), |&error| error.source());
        causes.fold(self.site(), |text, cause| format!("{text}: {cause}"))
    }

    /// Reads the body of this server's reply, unless it is longer than `bytes_max`.
    pub async fn read(&self, mut reply: Response, bytes_max: usize) -> Result<Vec<u8>, String> {
        let mut body = Vec::new();
        while let Some(chunk) = reply.chunk().await.map_err(|error| self.explain(error))? {
            if body.len() + chunk.len() > bytes_max {
                return Err(format!("{}: the reply is longer than the maximum of {bytes_max} bytes", self.site()));
            }
            body.extend_from_slice(&chunk);
        }
        Ok(body)
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// Loads the certificates in the file `ca`, or else those of the system. `key` names the setting in errors.
pub async fn load_roots(key: &'static str, ca: Option<PathBuf>) -> Result<Box<Roots>, String> {
    let load = move || {
        let mut store = RootCertStore::empty();
        let mut roots = Vec::new();
        match ca {
            Some(path) => {
                let invalid = |error: &dyn Error| format!("{key} = {}: {error}", path.display());
                for root in CertificateDer::pem_slice_iter(&super::tls::read_pem(key, &path)?) {
                    let root = root.map_err(|error| invalid(&error))?;
                    store.add(root.clone()).map_err(|error| invalid(&error))?;
                    roots.push(root);
                }
            }
            None => {
                roots = moso_tls::system_certificates();
                roots.retain(|root| store.add(root.clone()).is_ok());
            }
        }
        if roots.is_empty() {
            return Err(format!(
                "no trusted CA certificates were found on this system: set {key} to a file that \
                 contains the server's CA certificates"
            ));
        }
        Ok(roots.into())
    };
    tokio::task::spawn_blocking(load).await.map_err(|error| error.to_string())?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_says_whom_to_call() {
        for (text, site, is_loopback) in [
            ("https://Idp.example/jwks?x=1", "https://idp.example", false),
            ("https://[::1]:8443", "https://[::1]:8443", true),
            ("http://x:80/", "http://x", false),
            ("http://localhost:81/", "http://localhost:81", true),
        ] {
            let address = Address::new(text).unwrap();
            assert_eq!((&*address.site(), address.is_loopback()), (site, is_loopback));
        }
        let long = format!("https://x/{}", "y".repeat(3_000));
        for bad in ["x", "", "https://", "file:///etc/passwd", "https://a:b@x/", "https:///x", &long] {
            assert!(Address::new(bad).is_err(), "{bad:.40}");
        }
        for repairable in ["https:x", "https://x/a b", "https://x\n", "https://\\x"] {
            assert!(Address::new(repairable).is_err(), "{repairable}");
        }
    }
}
