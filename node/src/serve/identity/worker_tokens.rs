//! The tokens that nodes issue for provisioned workers: JSON Web Tokens, signed with a session key (HS256).
//!
//! A node cannot create any other token. These allow only taking jobs, over which a node has full control anyway.

use super::session_keys::{KeyMissing, SessionKey, SessionKeys};
use aws_lc_rs::hmac;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use moso_credentials::token::{LEEWAY_S, TokenError};
use moso_queue::leader::rights::{Binding, Principal};
use serde::{Deserialize, Serialize};

/// Only a token with exactly one of these headers is checked here, so no token can choose its algorithm.
const HEADER: &str = r#"{"alg":"HS256","typ":"moso-worker"}"#;
/// The header of a token that is bound to one owner.
const BOUND_HEADER: &str = r#"{"alg":"HS256","typ":"moso-owner-worker"}"#;

#[derive(Serialize, Deserialize)]
struct Claims {
    sub: String,
    queues: Vec<String>,
    iat: u64,
    exp: u64,
    key: SessionKey,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    binding: Option<Binding>,
}

pub fn issue(
    keys: &SessionKeys,
    sponsor: &str,
    queues: Vec<String>,
    binding: Option<Binding>,
    now_s: u64,
    lifetime_s: u32,
) -> String {
    let (key, secret) = keys.newest();
    let header = if binding.is_some() { BOUND_HEADER } else { HEADER };
    let claims =
        Claims { sub: sponsor.to_owned(), queues, iat: now_s, exp: now_s + u64::from(lifetime_s), key, binding };
    let claims = serde_json::to_vec(&claims).expect("texts and numbers are JSON");
    let signed = format!("{}.{}", BASE64.encode(header), BASE64.encode(claims));
    format!("{signed}.{}", BASE64.encode(hmac::sign(secret, signed.as_bytes())))
}

/// The worker that a token names. The caller must check its expiry. `None`: it is another kind of token.
pub fn verify(keys: &SessionKeys, token: &str) -> Result<Option<Principal>, TokenError> {
    let Some((signed, signature)) = token.rsplit_once('.') else { return Ok(None) };
    let after = |header| signed.strip_prefix(&(BASE64.encode(header) + "."));
    let Some(claims) = after(HEADER).or_else(|| after(BOUND_HEADER)) else { return Ok(None) };
    let claims = BASE64.decode(claims).ok().and_then(|json| serde_json::from_slice(&json).ok());
    let Claims { sub, queues, iat, exp, key, binding } =
        claims.ok_or_else(|| TokenError::Malformed("the token's claims cannot be decoded".to_owned()))?;
    let secret = keys.find(key).map_err(|KeyMissing| TokenError::Fetching)?;
    let secret = secret.ok_or_else(|| TokenError::Key(format!("session key {key}")))?;
    let signature = BASE64.decode(signature).map_err(|_| TokenError::Signature)?;
    hmac::verify(secret, signed.as_bytes(), &signature).map_err(|_| TokenError::Signature)?;
    Ok(Some(Principal { issued_s: iat, expires_s: exp + LEEWAY_S, binding, ..Principal::sponsored(&sub, &queues) }))
}

#[cfg(test)]
mod tests {
    use super::super::session_keys::tests::keys;
    use super::*;

    #[test]
    fn a_token_is_valid_while_its_key_is_kept_and_its_claims_are_unchanged() {
        let [token, other] =
            ["CERN", "BNL"].map(|queue| issue(&keys(&[1, 2]), "anna", vec![queue.into()], None, 100, 60));
        let worker = verify(&keys(&[2, 3]), &token).unwrap().unwrap();
        assert!(worker.may_work("CERN") && !worker.may_work("BNL"));
        assert_eq!((worker.responsible(), worker.issued_s, worker.expires_s), ("anna", 100, 160 + LEEWAY_S));
        assert_eq!(verify(&keys(&[1]), &token), Err(TokenError::Fetching));
        assert!(matches!(verify(&keys(&[3]), &token), Err(TokenError::Key(_))));
        let mixed = [other.rsplit_once('.').unwrap().0, token.rsplit_once('.').unwrap().1].join(".");
        assert_eq!(verify(&keys(&[2]), &mixed), Err(TokenError::Signature));
        assert_eq!(verify(&keys(&[2]), "a.b.c"), Ok(None));
    }
}
