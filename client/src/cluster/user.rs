//! Who a client's credentials say that it is.

use crate::client::Client;
use crate::login::Claims;
use crate::net::tls::{self, token_text};
use moso_proto::grant::Subject;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;

impl Client {
    /// The name of the user, as their token or certificate gives it, or without TLS the [author](crate::ClientOptions::author).
    /// It is not verified, and a cluster may name a provider's users by another claim. `None`: the credentials name nobody.
    pub fn user(&self) -> Option<String> {
        let options = self.options();
        let Some(tls) = &options.tls else { return Some(options.author.clone()).filter(|name| !name.is_empty()) };
        if let Some(token) = &options.token {
            return Claims::of(&token_text(token).ok()?)?.user();
        }
        let pem = moso_fs::text::pem(&std::fs::read(&tls.identity.as_ref()?.0).ok()?).ok()?;
        match tls::named(&[CertificateDer::from_pem_slice(&pem).ok()?])?.subject {
            Subject::User(grants) => Some(grants.user.to_string()),
            Subject::Node(_) => None,
        }
    }
}
