//! What a node tells everybody, so that people can log in: its authority, and their providers.

use super::issuer::{Issuer, Login};
use crate::net::tls::read_file;
use bytes::Bytes;
use moso_proto::v1::LoginProvider;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use std::path::Path;
use webpki::{EndEntityCert, anchor_from_trusted_cert};

/// Maximum size of a provider's certificates, bytes: enough for a chain. Callers without credentials get them.
const PROVIDER_CA_BYTES_MAX: usize = 16 * 1024;

/// The providers of those issuers that have a `login`.
pub(super) fn providers(issuers: &[Issuer]) -> Result<Vec<LoginProvider>, String> {
    let mut providers: Vec<LoginProvider> = Vec::new();
    for (issuer, login) in issuers.iter().filter_map(|issuer| Some((issuer, issuer.login.as_ref()?))) {
        let wrong = |why: String| format!("token_issuers: {}: login: {why}", issuer.issuer);
        let provider = provider(issuer, login).map_err(wrong)?;
        if providers.iter().any(|other| other.name.eq_ignore_ascii_case(&provider.name)) {
            return Err(wrong(format!("two providers are called {:?}: give each a unique name", provider.name)));
        }
        providers.push(provider);
    }
    Ok(providers)
}

fn provider(issuer: &Issuer, login: &Login) -> Result<LoginProvider, String> {
    let address = crate::net::web::Address::new(&issuer.issuer).map_err(|why| format!("the issuer: {why}"))?;
    let site = address.site();
    let host = site.split_once("://").map_or(&*site, |(_, host)| host);
    if login.client_id.is_empty() || login.name.as_deref() == Some("") {
        return Err("client_id and name must not be empty".to_owned());
    }
    let authorities = login.ca.as_deref().map(|file| certificates("ca", file)).transpose()?.unwrap_or_default();
    let bytes: usize = authorities.iter().map(|certificate| certificate.len()).sum();
    if bytes > PROVIDER_CA_BYTES_MAX {
        return Err(format!(
            "`ca` contains {bytes} bytes of certificates, but at most {PROVIDER_CA_BYTES_MAX} are allowed: keep only \
             the \
             provider's CA certificate"
        ));
    }
    let audience = issuer.audience.first().filter(|_| !issuer.audience.contains(&login.client_id));
    Ok(LoginProvider {
        name: login.name.clone().unwrap_or_else(|| host.to_owned()),
        issuer: issuer.issuer.clone(),
        client_id: login.client_id.clone(),
        client_secret: login.client_secret.clone(),
        scope: login.scope.clone(),
        audience: audience.cloned().unwrap_or_default(),
        user_claim: issuer.user_claim.clone(),
        groups_claim: issuer.groups_claim.clone(),
        authorities: authorities.iter().map(|certificate| Bytes::copy_from_slice(certificate)).collect(),
    })
}

/// The authorities in the file `ca` that may have signed the chain in the file `cert`. The others are there for users'
/// certificates, and clients need not trust them.
pub(super) fn authorities(ca: &Path, cert: &Path) -> Result<Vec<Bytes>, String> {
    let chain = certificates("tls_cert", cert)?;
    let chain: Vec<_> = chain.iter().filter_map(|certificate| EndEntityCert::try_from(certificate).ok()).collect();
    let is_issuer = |authority: &&CertificateDer<'_>| {
        anchor_from_trusted_cert(authority).is_ok_and(|anchor| chain.iter().any(|one| one.issuer() == &*anchor.subject))
    };
    Ok(certificates("tls_ca", ca)?.iter().filter(is_issuer).map(|der| Bytes::copy_from_slice(der)).collect())
}

fn certificates(key: &str, path: &Path) -> Result<Vec<CertificateDer<'static>>, String> {
    let pem =
        moso_fs::text::pem(&read_file(key, path)?).map_err(|error| format!("{key} = {}: {error}", path.display()))?;
    match CertificateDer::pem_slice_iter(&pem).collect::<Result<Vec<_>, _>>() {
        Ok(none) if none.is_empty() => Err(format!("{key} = {}: it contains no certificate", path.display())),
        read => read.map_err(|error| format!("{key} = {}: {error}", path.display())),
    }
}
