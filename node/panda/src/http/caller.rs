//! Identifies callers.

use crate::node::Node;
use axum::http::HeaderMap;
use axum::http::header::AUTHORIZATION;
use axum::http::request::Parts;
use moso_queue::Fault;
use moso_queue::base::limits::NAME_BYTES_MAX;
use moso_queue::leader::rights::Principal;
use serde_json::Value;

/// Maximum length of a token, bytes. Longer ones are ignored.
const TOKEN_BYTES_MAX: usize = 16 << 10;

/// The caller, by bearer token or certificate.
pub fn caller(node: &dyn Node, head: &Parts) -> Result<Principal, Fault> {
    if !node.asks_callers() {
        return Ok(trusted(&head.headers));
    }
    node.identify(head).map(|principal| Principal::clone(&principal))
}

/// The caller at a node without authentication: may do everything, under the name that the token claims without proof.
fn trusted(headers: &HeaderMap) -> Principal {
    let user = token(headers).and_then(claimed_name).unwrap_or_default();
    Principal { user: user.as_str().into(), ..Principal::anyone() }
}

fn token(headers: &HeaderMap) -> Option<&str> {
    let value = headers.get(AUTHORIZATION)?.to_str().ok()?;
    let (scheme, token) = value.split_once(' ')?;
    (scheme.eq_ignore_ascii_case("bearer") && token.len() <= TOKEN_BYTES_MAX).then_some(token.trim())
}

/// The name in a token's claims, as PanDA's clients read it: `name`, else `sub`.
fn claimed_name(token: &str) -> Option<String> {
    let claims: Value = moso_credentials::token::unverified_claims(token)?;
    let named = ["name", "sub"].iter().find_map(|key| claims.get(key)?.as_str());
    named.and_then(clean_name)
}

/// A name fit for an owner of jobs: not too long, without control characters.
pub fn clean_name(name: &str) -> Option<String> {
    let name = name.trim();
    let good = !name.is_empty() && name.len() <= NAME_BYTES_MAX && !name.chars().any(char::is_control);
    good.then(|| name.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use base64::Engine as _;
    use base64::engine::general_purpose::URL_SAFE_NO_PAD;

    fn of(authorization: &str) -> String {
        let mut headers = HeaderMap::new();
        headers.insert(AUTHORIZATION, authorization.parse().unwrap());
        trusted(&headers).user.to_string()
    }

    #[test]
    fn the_name_is_the_one_that_the_token_claims() {
        let token = |claims: &str| format!("Bearer e30.{}.x", URL_SAFE_NO_PAD.encode(claims));
        assert_eq!(of(&token(r#"{"name": "Ann Bell", "sub": "7"}"#)), "Ann Bell");
        assert_eq!(of(&token(r#"{"sub": "7"}"#)), "7");
        for bad in ["Bearer", "Bearer x", "Bearer a.%.c", "Basic a.b.c", &token("[1]"), &token(r#"{"name": "a\nb"}"#)] {
            assert_eq!(of(bad), "", "{bad}");
        }
        assert!(trusted(&HeaderMap::new()).operator);
    }
}
