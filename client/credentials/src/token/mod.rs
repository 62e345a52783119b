//! Tokens: JSON Web Tokens, signed by the cluster's own key or by a trusted issuer.
//!
//! Only signatures by private keys are accepted (EdDSA, RS256, ES256), so a node that verifies tokens cannot create
//! any. The token's issuer and key id determine the key, and each key is for only one algorithm.

mod keys;

pub use jsonwebtoken::Algorithm;
pub use keys::{KEY_SET_BYTES_MAX, KeySet, SigningKey, ed25519_jwk};

use jsonwebtoken::errors::ErrorKind;
use jsonwebtoken::{Header, Validation};
use moso_proto::grant::{Grants, Role, audience};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// Maximum size of a token, bytes. Enough for a person in hundreds of groups.
pub const TOKEN_BYTES_MAX: usize = 16 * 1024;
/// Maximum Unix time in a token, s. A later one is a mistake.
const TIME_MAX_S: f64 = 1e15;
/// Allowed difference between the clocks of issuer and node, s.
pub const LEEWAY_S: u64 = 30;

/// Why a token was refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TokenError {
    /// It is malformed.
    #[error("the token is malformed: {0}")]
    Malformed(String),
    /// Its algorithm is not allowed.
    #[error("the token's signature algorithm is not allowed here")]
    Algorithm,
    /// Its issuer is not trusted.
    #[error("the token's issuer {0:?} is not trusted here")]
    Issuer(String),
    /// Its key is unknown.
    #[error("the token's key {0:?} is not known to this cluster")]
    Key(String),
    /// The issuer's keys are being fetched, so the token may be valid.
    #[error("the keys of the token's issuer are being fetched: try again later")]
    Fetching,
    /// The signature does not match.
    #[error("the token's signature is invalid")]
    Signature,
    /// It was issued for a different audience.
    #[error("the token is for another service or cluster")]
    Audience,
    /// It has expired.
    #[error("the token has expired")]
    Expired,
    /// Its validity has not begun.
    #[error("the token is not valid yet")]
    Early,
    /// A claim is missing or invalid.
    #[error("the token's claims are invalid: {0}")]
    Claims(String),
    /// A key file is invalid.
    #[error("{0}")]
    KeyFile(String),
}

impl TokenError {
    /// A short name for metrics.
    pub fn word(&self) -> &'static str {
        match self {
            TokenError::Malformed(_) => "malformed token",
            TokenError::Algorithm => "algorithm",
            TokenError::Issuer(_) => "issuer",
            TokenError::Key(_) => "unknown key",
            TokenError::Fetching => "keys are fetched",
            TokenError::Signature => "signature",
            TokenError::Audience => "audience",
            TokenError::Expired => "expired",
            TokenError::Early => "not yet valid",
            TokenError::Claims(_) | TokenError::KeyFile(_) => "claims",
        }
    }
}

/// The claims of the cluster's own tokens.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Claims {
    /// Issuer: the cluster's [`audience`].
    pub iss: String,
    /// User.
    pub sub: String,
    /// Audience: the cluster's [`audience`].
    pub aud: String,
    /// Time of issue, Unix s.
    pub iat: u64,
    /// Start of validity, Unix s.
    pub nbf: u64,
    /// End of validity, Unix s.
    pub exp: u64,
    /// Id of the token.
    pub jti: String,
    /// Groups for which the user may submit.
    #[serde(default)]
    pub groups: Vec<String>,
    /// The user's roles.
    #[serde(default)]
    pub roles: Vec<Role>,
    /// The user again, as PanDA's clients look for it. Nodes ignore this claim and the next.
    #[serde(default)]
    pub name: String,
    /// Like `name`.
    #[serde(default)]
    pub preferred_username: String,
}

impl Claims {
    /// Claims of a token that is valid for `lifetime_s` from `now_s`.
    pub fn new(cluster: &str, grants: Grants, now_s: u64, lifetime_s: u64, id: String) -> Self {
        let Grants { user, groups, roles } = grants;
        let of = audience(cluster);
        Claims {
            iss: of.clone(),
            aud: of,
            iat: now_s,
            nbf: now_s,
            exp: now_s.saturating_add(lifetime_s),
            jti: id,
            groups,
            roles,
            name: user.clone(),
            preferred_username: user.clone(),
            sub: user,
        }
    }
}

/// What a valid token must have.
pub struct Expected<'a> {
    /// The issuer, exactly.
    pub issuer: &'a str,
    /// The token must have one of these audiences.
    pub audience: &'a [String],
    /// Algorithms allowed.
    pub algorithms: &'a [Algorithm],
    /// The issuer's keys.
    pub keys: &'a KeySet,
}

/// All supported algorithms, with their names.
pub const ALGORITHMS: [(&str, Algorithm); 3] =
    [("EdDSA", Algorithm::EdDSA), ("RS256", Algorithm::RS256), ("ES256", Algorithm::ES256)];

/// The claims of a token, without verifying anything. `None` if it is malformed, or they do not have this type.
pub fn unverified_claims<C: DeserializeOwned>(token: &str) -> Option<C> {
    // Some issuers pad the parts, although the standard forbids it.
    jsonwebtoken::dangerous::insecure_decode_claims(token.replace('=', "")).ok()
}

/// The issuer that a token names, without verifying anything. Use it only to choose the keys.
///
/// # Errors
/// [`TokenError::Malformed`].
pub fn claimed_issuer(token: &str) -> Result<String, TokenError> {
    #[derive(Deserialize)]
    struct Issuer {
        iss: String,
    }
    header(token)?;
    let issuer = unverified_claims(token).map(|claims: Issuer| claims.iss);
    issuer.ok_or_else(|| TokenError::Malformed("it does not specify an issuer".to_owned()))
}

/// The id of the key that a token names, without verifying anything.
///
/// # Errors
/// [`TokenError::Malformed`].
pub fn claimed_key(token: &str) -> Result<String, TokenError> {
    Ok(header(token)?.kid.unwrap_or_default())
}

fn header(token: &str) -> Result<Header, TokenError> {
    if token.len() > TOKEN_BYTES_MAX {
        let text = format!("it is {} bytes, but the limit is {TOKEN_BYTES_MAX}", token.len());
        return Err(TokenError::Malformed(text));
    }
    // The library's message could quote any amount of a stranger's text.
    let invalid = |_| TokenError::Malformed("it is not a JSON Web Token with a known signature algorithm".to_owned());
    jsonwebtoken::decode_header(token).map_err(invalid)
}

/// The claims that are checked here. The library would accept a list of issuers, and knows only the system clock.
#[derive(Deserialize)]
struct Registered {
    iss: String,
    #[serde(rename = "sub")]
    _sub: String,
    #[serde(deserialize_with = "seconds")]
    exp: u64,
    #[serde(default, deserialize_with = "seconds")]
    nbf: u64,
}

/// Reads a time, which may have a fraction (RFC 7519, `NumericDate`).
///
/// # Errors
/// If it is not a number, or not a possible time.
pub fn seconds<'de, D: serde::Deserializer<'de>>(from: D) -> Result<u64, D::Error> {
    let time = f64::deserialize(from)?;
    let possible = (0.0..TIME_MAX_S).contains(&time);
    possible.then_some(time as u64).ok_or_else(|| serde::de::Error::custom(format!("{time} is not a Unix time")))
}

/// Verifies a token and returns its claims.
///
/// # Errors
/// See [`TokenError`].
pub fn verify<C: DeserializeOwned>(token: &str, expected: &Expected<'_>) -> Result<C, TokenError> {
    verify_at(token, expected, jsonwebtoken::get_current_timestamp())
}

/// Like [`verify`], but at the Unix time `now_s` instead of the time of the system clock.
///
/// # Errors
/// See [`TokenError`].
pub fn verify_at<C: DeserializeOwned>(token: &str, expected: &Expected<'_>, now_s: u64) -> Result<C, TokenError> {
    let Header { alg, kid, .. } = header(token)?;
    if !expected.algorithms.contains(&alg) {
        return Err(TokenError::Algorithm);
    }
    let id = kid.unwrap_or_default();
    let key = expected.keys.find(&id).ok_or_else(|| TokenError::Key(id.chars().take(64).collect()))?;
    let (algorithm, key) = key.for_decoding();
    let mut validation = Validation::new(algorithm);
    validation.set_audience(expected.audience);
    validation.set_required_spec_claims(&["aud"]);
    validation.validate_exp = false;
    install_provider();
    let verified = jsonwebtoken::decode::<Value>(token, &key, &validation).map_err(|error| match error.kind() {
        ErrorKind::InvalidAlgorithm => TokenError::Algorithm,
        ErrorKind::InvalidSignature => TokenError::Signature,
        ErrorKind::InvalidAudience => TokenError::Audience,
        ErrorKind::InvalidToken => TokenError::Malformed("it requires unsupported extensions".to_owned()),
        ErrorKind::Base64(_) => TokenError::Malformed("a part is not base64url".to_owned()),
        _ => TokenError::Claims(error.to_string()),
    })?;
    let wrong = |error: serde_json::Error| TokenError::Claims(error.to_string());
    let claims = Registered::deserialize(&verified.claims).map_err(wrong)?;
    if claims.iss != expected.issuer {
        return Err(TokenError::Issuer(claims.iss.chars().take(100).collect()));
    }
    if claims.exp.saturating_add(LEEWAY_S) <= now_s {
        return Err(TokenError::Expired);
    }
    if claims.nbf > now_s + LEEWAY_S {
        return Err(TokenError::Early);
    }
    serde_json::from_value(verified.claims).map_err(wrong)
}

/// Without this, `jsonwebtoken` would panic in a program that also enables another of its providers.
fn install_provider() {
    let _ = jsonwebtoken::crypto::aws_lc::DEFAULT_PROVIDER.install_default();
}

#[cfg(test)]
mod tests;
