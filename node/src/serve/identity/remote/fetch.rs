//! Fetches keys over https.

use crate::net::web::{Address, Roots, load_roots};
use moso_credentials::openid::Configuration;
use moso_credentials::token::{KEY_SET_BYTES_MAX, KeySet};
use reqwest::Method;
use reqwest::header::ACCEPT;
use std::path::PathBuf;

/// Where to fetch keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Source {
    issuer: String,
    /// Where the keys are, or the discovery document.
    address: Address,
    discovers: bool,
    ca: Option<PathBuf>,
}

/// Where keys may come from: https, and nothing else.
fn at(text: &str) -> Result<Address, String> {
    let address = Address::new(text).and_then(|address| match address.is_secure() {
        true => Ok(address),
        false => Err("it must begin with https://".to_owned()),
    });
    address.map_err(|why| format!("cannot fetch keys from {text:.200?}: {why}"))
}

/// The URL of the keys, from an issuer's discovery document.
///
/// # Errors
/// A message if the document is invalid or belongs to another issuer.
pub fn jwks_uri(document: &[u8], issuer: &str) -> Result<String, String> {
    let jwks_uri = Configuration::parse(document, issuer)?.text("jwks_uri")?.to_owned();
    at(&jwks_uri)?;
    Ok(jwks_uri)
}

impl Source {
    pub fn new(issuer: &str, keys: Option<&str>, ca: Option<PathBuf>) -> Result<Self, String> {
        let address = match keys {
            Some(address) => at(address)?,
            None => at(&Configuration::url(issuer))?,
        };
        Ok(Source { issuer: issuer.to_owned(), address, discovers: keys.is_none(), ca })
    }

    pub fn issuer(&self) -> &str {
        &self.issuer
    }

    pub async fn fetch(&self) -> Result<KeySet, String> {
        let roots = load_roots("keys_ca", self.ca.clone()).await?;
        let mut bytes = get(&self.address, &roots).await?;
        if self.discovers {
            bytes = get(&at(&jwks_uri(&bytes, &self.issuer)?)?, &roots).await?;
        }
        KeySet::from_json(&bytes).map_err(|error| error.to_string())
    }
}

async fn get(address: &Address, roots: &Roots) -> Result<Vec<u8>, String> {
    let request = address.request(Method::GET, roots)?.header(ACCEPT, "application/json");
    let reply = request.send().await.map_err(|error| address.explain(error))?;
    if !reply.status().is_success() {
        return Err(format!("{address}: expected 200 OK: {}", reply.status()));
    }
    address.read(reply, KEY_SET_BYTES_MAX).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_of_https_and_of_nothing_else() {
        assert!(at("https://idp.example/jwks?x=1").is_ok());
        for bad in ["http://x/", "x", "", "file:///etc/passwd"] {
            assert!(at(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn a_discovery_document_is_its_issuers_own() {
        let issuer = "https://idp.example/";
        let document = br#"{"issuer": "https://idp.example/", "jwks_uri": "https://idp.example/jwk", "more": [1]}"#;
        assert_eq!(jwks_uri(document, issuer).unwrap(), "https://idp.example/jwk");
        assert!(jwks_uri(document, "https://idp.example").unwrap_err().contains("it specifies a different issuer"));
        for bad in [
            &b"{}"[..],
            b"",
            b"[1]",
            br#"{"issuer": "https://idp.example/", "jwks_uri": "http://idp.example/jwk"}"#,
            br#"{"issuer": "https://idp.example/", "jwks_uri": 7}"#,
        ] {
            assert!(jwks_uri(bad, issuer).is_err());
        }
        // Without a URL for the keys, the discovery document is requested, whether the issuer's name ends with a slash
        // or not.
        for issuer in ["https://idp.example/realm", "https://idp.example/realm/"] {
            let source = Source::new(issuer, None, None).unwrap();
            assert_eq!(source.address.to_string(), "https://idp.example/realm/.well-known/openid-configuration");
        }
    }
}
