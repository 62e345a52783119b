//! Keys for tokens: the private one that signs them, and sets of public ones that verify them (JWKS, RFC 7517).

use super::{Claims, TokenError, install_provider};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use jsonwebtoken::crypto::aws_lc::DEFAULT_PROVIDER;
use jsonwebtoken::{Algorithm, DecodingKey, EncodingKey, Header};
use serde::Deserialize;
use std::collections::BTreeMap;
use std::fmt;

/// Maximum number of keys in a set. Issuers have a handful.
const KEYS_MAX: usize = 100;
/// Maximum size of a set, bytes.
pub const KEY_SET_BYTES_MAX: usize = 256 * 1024;
/// Maximum length of a key's id, bytes.
const KEY_ID_BYTES_MAX: usize = 256;

/// A public key. Unlike a [`DecodingKey`], it is for one algorithm, and can be compared.
#[derive(Clone, PartialEq, Eq)]
pub(super) enum PublicKey {
    Ed(Vec<u8>),
    Ec(Vec<u8>),
    Rsa { n: Vec<u8>, e: Vec<u8> },
}

impl PublicKey {
    pub fn for_decoding(&self) -> (Algorithm, DecodingKey) {
        match self {
            PublicKey::Ed(key) => (Algorithm::EdDSA, DecodingKey::from_ed_der(key)),
            PublicKey::Ec(key) => (Algorithm::ES256, DecodingKey::from_ec_der(key)),
            PublicKey::Rsa { n, e } => (Algorithm::RS256, DecodingKey::from_rsa_raw_components(n, e)),
        }
    }
}

/// A set of public keys, by id.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct KeySet {
    keys: BTreeMap<String, PublicKey>,
}

impl fmt::Debug for KeySet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.keys.keys()).finish()
    }
}

impl KeySet {
    /// Parses a JSON Web Key Set. Ignores keys that are not for EdDSA, RS256 or ES256 signatures.
    ///
    /// # Errors
    /// [`TokenError::KeyFile`] if it is invalid or has no usable key.
    pub fn from_json(json: &[u8]) -> Result<KeySet, TokenError> {
        let bad = |text: String| TokenError::KeyFile(format!("invalid set of public keys (JWKS): {text}"));
        if json.len() > KEY_SET_BYTES_MAX {
            return Err(bad(format!("it is {} bytes, but the limit is {KEY_SET_BYTES_MAX}", json.len())));
        }
        let set: File = serde_json::from_slice(json).map_err(|error| bad(error.to_string()))?;
        if set.keys.len() > KEYS_MAX {
            return Err(bad(format!("it has {} keys, but at most {KEYS_MAX} are allowed", set.keys.len())));
        }
        let keys: Vec<_> = set.keys.into_iter().filter_map(usable).collect();
        // Tokens need not name the only key.
        let alone = keys.len() == 1;
        let keys: BTreeMap<_, _> = keys.into_iter().filter(|(id, _)| alone || !id.is_empty()).collect();
        if keys.is_empty() {
            return Err(bad(
                "it has no usable EdDSA, RS256 or ES256 key (if there are several keys, each needs an ID)".to_owned(),
            ));
        }
        Ok(KeySet { keys })
    }

    /// The key for a token that names this one, or none (empty).
    pub(super) fn find(&self, id: &str) -> Option<&PublicKey> {
        let only = || self.keys.values().next().filter(|_| id.is_empty() && self.keys.len() == 1);
        self.keys.get(id).or_else(only)
    }

    /// Whether the set has the key for a token that names this one.
    pub fn has(&self, id: &str) -> bool {
        self.find(id).is_some()
    }
}

/// The format of a set. Each key is parsed separately, so that one of an unknown kind does not invalidate the others.
#[derive(Deserialize)]
struct File {
    keys: Vec<serde_json::Value>,
}

/// The format of a key.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Jwk {
    kty: String,
    crv: String,
    alg: Option<Algorithm>,
    #[serde(rename = "use")]
    purpose: Option<String>,
    kid: String,
    x: String,
    y: String,
    n: String,
    e: String,
}

fn usable(value: serde_json::Value) -> Option<(String, PublicKey)> {
    let jwk: Jwk = serde_json::from_value(value).ok()?;
    let decode = |text: &str| URL_SAFE_NO_PAD.decode(text.trim_end_matches('=')).ok();
    let exactly = |text: &str| decode(text).filter(|bytes| bytes.len() == 32);
    // Providers written in Java may add a sign byte, which the library rejects (RFC 7518, 6.3.1.1).
    let integer = |text: &str| Some(decode(text)?.into_iter().skip_while(|byte| *byte == 0).collect::<Vec<u8>>());
    let key = match (jwk.kty.as_str(), jwk.crv.as_str()) {
        ("OKP", "Ed25519") => PublicKey::Ed(exactly(&jwk.x)?),
        ("EC", "P-256") => PublicKey::Ec([vec![4], exactly(&jwk.x)?, exactly(&jwk.y)?].concat()),
        ("RSA", _) => PublicKey::Rsa { n: integer(&jwk.n)?, e: integer(&jwk.e)? },
        _ => return None,
    };
    let signs = jwk.purpose.is_none_or(|purpose| purpose == "sig");
    let as_said = jwk.alg.is_none_or(|algorithm| algorithm == key.for_decoding().0);
    (signs && as_said && jwk.kid.len() <= KEY_ID_BYTES_MAX).then_some((jwk.kid, key))
}

/// The private key that signs the cluster's own tokens.
pub struct SigningKey {
    pub(super) id: String,
    pub(super) algorithm: Algorithm,
    pub(super) key: EncodingKey,
}

impl fmt::Debug for SigningKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SigningKey({})", self.id)
    }
}

impl SigningKey {
    /// An Ed25519 key (PKCS#8). Its id is derived from the public key.
    ///
    /// # Errors
    /// [`TokenError::KeyFile`] if it is invalid.
    pub fn ed25519(pkcs8: &[u8], public: &[u8]) -> Result<SigningKey, TokenError> {
        SigningKey::new(key_id(public), Algorithm::EdDSA, EncodingKey::from_ed_der(pkcs8))
    }

    /// A P-256 key (PKCS#8), as other issuers use them.
    ///
    /// # Errors
    /// The same as [`SigningKey::ed25519`].
    pub fn p256(pkcs8: &[u8], id: &str) -> Result<SigningKey, TokenError> {
        SigningKey::new(id.to_owned(), Algorithm::ES256, EncodingKey::from_ec_der(pkcs8))
    }

    fn new(id: String, algorithm: Algorithm, key: EncodingKey) -> Result<SigningKey, TokenError> {
        (DEFAULT_PROVIDER.signer_factory)(&algorithm, &key).map_err(unusable)?;
        Ok(SigningKey { id, algorithm, key })
    }

    /// Signs a token with these claims.
    ///
    /// # Errors
    /// [`TokenError::KeyFile`] if the key cannot be used, or the system provides no random numbers.
    pub fn sign(&self, claims: &Claims) -> Result<String, TokenError> {
        self.sign_any(claims)
    }

    /// Signs any claims, as another issuer would.
    ///
    /// # Errors
    /// The same as [`SigningKey::sign`].
    pub fn sign_any(&self, claims: &impl serde::Serialize) -> Result<String, TokenError> {
        install_provider();
        let header = Header { kid: Some(self.id.clone()), ..Header::new(self.algorithm) };
        jsonwebtoken::encode(&header, claims, &self.key).map_err(unusable)
    }

    /// The key's id.
    pub fn id(&self) -> &str {
        &self.id
    }
}

fn unusable(error: jsonwebtoken::errors::Error) -> TokenError {
    TokenError::KeyFile(format!("the key cannot be used: {error}"))
}

/// An Ed25519 public key as an entry of a key set.
pub fn ed25519_jwk(public: &[u8]) -> serde_json::Value {
    let x = URL_SAFE_NO_PAD.encode(public);
    serde_json::json!({ "kty": "OKP", "crv": "Ed25519", "alg": "EdDSA", "use": "sig", "kid": key_id(public), "x": x })
}

/// A key's id is its digest, so no two keys have the same.
fn key_id(public: &[u8]) -> String {
    URL_SAFE_NO_PAD.encode(&aws_lc_rs::digest::digest(&aws_lc_rs::digest::SHA256, public).as_ref()[..12])
}
