//! Which tokens are accepted.

use super::*;
use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, Ed25519KeyPair, KeyPair as _};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use jsonwebtoken::get_current_timestamp as now;
use serde_json::json;

const CLUSTER: &str = "prod";

struct Own {
    key: SigningKey,
    public: Vec<u8>,
    keys: KeySet,
}

fn own() -> Own {
    let document = Ed25519KeyPair::generate_pkcs8(&SystemRandom::new()).unwrap();
    let public = Ed25519KeyPair::from_pkcs8(document.as_ref()).unwrap().public_key().as_ref().to_vec();
    let set = serde_json::json!({ "keys": [ed25519_jwk(&public)] }).to_string();
    let keys = KeySet::from_json(set.as_bytes()).unwrap();
    Own { key: SigningKey::ed25519(document.as_ref(), &public).unwrap(), public, keys }
}

fn claims() -> Claims {
    let grants = Grants { user: "anna".into(), groups: vec!["higgs".into()], roles: vec![Role::Submitter] };
    Claims::new(CLUSTER, grants, now(), 600, "1".into())
}

impl Own {
    fn check(&self, token: &str) -> Result<Claims, TokenError> {
        let of = audience(CLUSTER);
        let algorithms = [Algorithm::EdDSA];
        verify(
            token,
            &Expected { issuer: &of, audience: std::slice::from_ref(&of), algorithms: &algorithms, keys: &self.keys },
        )
    }

    fn refused(&self, change: impl FnOnce(&mut Claims)) -> TokenError {
        let mut claims = claims();
        change(&mut claims);
        self.check(&self.key.sign(&claims).unwrap()).unwrap_err()
    }
}

/// A token with this header, these claims, and any signature.
fn forged(header: &str, claims: &str, signature: &[u8]) -> String {
    let encode = |bytes: &[u8]| URL_SAFE_NO_PAD.encode(bytes);
    format!("{}.{}.{}", encode(header.as_bytes()), encode(claims.as_bytes()), encode(signature))
}

#[test]
fn a_token_says_who_somebody_is() {
    let own = own();
    let token = own.key.sign(&claims()).unwrap();
    assert_eq!(own.check(&token).unwrap(), claims());
    assert_eq!(claimed_issuer(&token).unwrap(), "moso://prod");
}

#[test]
fn time_issuer_and_audience_are_checked() {
    let own = own();
    assert_eq!(own.refused(|c| c.exp = now() - LEEWAY_S - 5), TokenError::Expired);
    assert_eq!(own.refused(|c| c.nbf = now() + LEEWAY_S + 60), TokenError::Early);
    assert_eq!(own.refused(|c| c.aud = "moso://test".into()), TokenError::Audience);
    assert!(matches!(own.refused(|c| c.iss = "moso://test".into()), TokenError::Issuer(_)));
}

#[test]
fn claims_of_another_type_are_refused() {
    let own = own();
    let good = serde_json::to_value(claims()).unwrap();
    let mut cases = vec![("exp", "\"99999999999\""), ("nbf", "\"0\""), ("exp", "null"), ("sub", "7"), ("aud", "null")];
    cases.extend([("roles", "[\"root\"]"), ("exp", "-1"), ("exp", "1e300")]);
    for (claim, value) in cases {
        let mut claims = good.clone();
        claims[claim] = serde_json::from_str(value).unwrap();
        let error = own.check(&own.key.sign_any(&claims).unwrap()).unwrap_err();
        assert!(matches!(error, TokenError::Claims(_) | TokenError::Audience), "{claim} {value}: {error:?}");
    }
}

#[test]
fn clients_of_panda_find_the_user() {
    let claims = serde_json::to_value(claims()).unwrap();
    assert_eq!((&claims["name"], &claims["preferred_username"]), (&claims["sub"], &claims["sub"]));
}

#[test]
fn what_was_changed_has_no_signature() {
    let own = own();
    let token = own.key.sign(&claims()).unwrap();
    let parts: Vec<&str> = token.split('.').collect();
    let more = Claims { roles: vec![Role::Operator], ..claims() };
    let body = URL_SAFE_NO_PAD.encode(serde_json::to_string(&more).unwrap());
    assert_eq!(own.check(&format!("{}.{body}.{}", parts[0], parts[2])).unwrap_err(), TokenError::Signature);
    let cut = &token[..token.len() - 4];
    assert!(own.check(cut).is_err());
    let other = self::own();
    // A different key with the same id, and one with an unknown id.
    let same_name = SigningKey { id: own.key.id().to_owned(), ..other.key };
    assert_eq!(own.check(&same_name.sign(&claims()).unwrap()).unwrap_err(), TokenError::Signature);
    let unknown = self::own().key;
    assert!(matches!(own.check(&unknown.sign(&claims()).unwrap()).unwrap_err(), TokenError::Key(_)));
}

#[test]
fn no_algorithm_and_shared_secrets_are_refused() {
    let own = own();
    let body = serde_json::to_string(&claims()).unwrap();
    let id = own.key.id();
    for algorithm in ["none", "None", "", "HS256", "RS256", "ES256", "PS512"] {
        let header = format!(r#"{{"alg":"{algorithm}","typ":"JWT","kid":"{id}"}}"#);
        for signature in [&[][..], &[0; 64], &own.public] {
            assert!(own.check(&forged(&header, &body, signature)).is_err(), "{algorithm}");
        }
    }
    let header = format!(r#"{{"alg":"EdDSA","kid":"{id}","crit":["exp"]}}"#);
    assert!(matches!(own.check(&forged(&header, &body, &[0; 64])).unwrap_err(), TokenError::Malformed(_)));
    // Uses the public key as a shared secret.
    let header = format!(r#"{{"alg":"HS256","kid":"{id}"}}"#);
    let head = forged(&header, &body, &[]);
    let key = aws_lc_rs::hmac::Key::new(aws_lc_rs::hmac::HMAC_SHA256, &own.public);
    let tag = aws_lc_rs::hmac::sign(&key, head.trim_end_matches('.').as_bytes());
    let token = format!("{head}{}", URL_SAFE_NO_PAD.encode(tag));
    assert_eq!(own.check(&token).unwrap_err(), TokenError::Algorithm);
}

#[test]
fn what_is_no_token_is_refused() {
    let own = own();
    let long = "a".repeat(TOKEN_BYTES_MAX + 1);
    for text in ["", ".", "..", "...", "a.b.c", "\u{1F600}.\u{1F600}.x", "e30.e30.", &long] {
        assert!(own.check(text).is_err() && claimed_issuer(text).is_err(), "{text:.20}");
    }
}

#[test]
fn keys_of_other_issuers_are_read() {
    let random = SystemRandom::new();
    let document = EcdsaKeyPair::generate_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING, &random).unwrap();
    let pair = EcdsaKeyPair::from_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING, document.as_ref()).unwrap();
    let point = pair.public_key().as_ref();
    let (x, y) = (URL_SAFE_NO_PAD.encode(&point[1..33]), URL_SAFE_NO_PAD.encode(&point[33..]));
    let set = serde_json::json!({ "keys": [
        { "kty": "EC", "crv": "P-256", "use": "sig", "kid": "one", "x": x, "y": y },
        { "kty": "EC", "crv": "P-256", "use": "enc", "kid": "not for signatures", "x": x, "y": y },
        { "kty": "EC", "crv": "P-256", "alg": "ES384", "kid": "not its algorithm", "x": x, "y": y },
        { "kty": "oct", "kid": "shared", "k": "c2VjcmV0" },
        { "kty": "new", "kid": "of the future" },
    ]});
    let keys = KeySet::from_json(set.to_string().as_bytes()).unwrap();
    assert_eq!(format!("{keys:?}"), r#"{"one"}"#);
    let token = SigningKey::p256(document.as_ref(), "one").unwrap().sign(&claims()).unwrap();
    let of = [audience(CLUSTER)];
    let check = |algorithms: &[Algorithm]| {
        verify::<Claims>(&token, &Expected { issuer: &of[0], audience: &of, algorithms, keys: &keys })
    };
    assert_eq!(check(&[Algorithm::ES256]).unwrap(), claims());
    assert_eq!(check(&[Algorithm::EdDSA, Algorithm::RS256]).unwrap_err(), TokenError::Algorithm);
    // RFC 7515: a token need not name the only key, nor the key have a name.
    for named in [json!({ "kid": "one" }), json!({})] {
        let mut key = json!({ "kty": "EC", "crv": "P-256", "x": x, "y": y });
        key.as_object_mut().unwrap().extend(named.as_object().unwrap().clone());
        let keys = KeySet::from_json(json!({ "keys": [key] }).to_string().as_bytes()).unwrap();
        let claims = json!({ "iss": of[0], "sub": "a", "aud": of[0], "exp": now() as f64 + 600.5, "nbf": 0.5 });
        let token = SigningKey::p256(document.as_ref(), "").unwrap().sign_any(&claims).unwrap();
        let expected = Expected { issuer: &of[0], audience: &of, algorithms: &[Algorithm::ES256], keys: &keys };
        assert_eq!(verify::<serde_json::Value>(&token, &expected).unwrap(), claims);
    }
    let unnamed = json!({ "kty": "EC", "crv": "P-256", "x": x, "y": y });
    assert!(KeySet::from_json(json!({ "keys": [unnamed, unnamed] }).to_string().as_bytes()).is_err());
    for bad in ["", "{}", "[]", r#"{"keys":[]}"#, r#"{"keys":[{"kty":"oct","kid":"s","k":"c2VjcmV0"}]}"#] {
        assert!(KeySet::from_json(bad.as_bytes()).is_err(), "{bad}");
    }
}

#[test]
fn leading_zeros_of_an_rsa_modulus_are_ignored() {
    let keys = |modulus: &[u8]| {
        let set = json!({ "keys": [{ "kty": "RSA", "n": URL_SAFE_NO_PAD.encode(modulus), "e": "AQAB" }] });
        KeySet::from_json(set.to_string().as_bytes()).unwrap()
    };
    assert_eq!(keys(&[0, 200, 0, 1]), keys(&[200, 0, 1]));
    assert_ne!(keys(&[200, 0, 1]), keys(&[200, 1]));
}

#[test]
fn each_registered_claim_is_required_and_only_the_audience_may_be_a_list() {
    let (own, good) = (own(), serde_json::to_value(claims()).unwrap());
    let of = [audience(CLUSTER)];
    let expected = Expected { issuer: &of[0], audience: &of, algorithms: &[Algorithm::EdDSA], keys: &own.keys };
    let check = |claim: &str, value: Option<Value>| {
        let mut claims = good.as_object().unwrap().clone();
        claims.remove(claim);
        claims.extend(value.map(|value| (claim.to_owned(), value)));
        verify::<Value>(&own.key.sign_any(&claims).unwrap(), &expected).map(drop)
    };
    for claim in ["iss", "sub", "aud", "exp"] {
        assert!(matches!(check(claim, None), Err(TokenError::Claims(_))), "{claim}");
    }
    assert!(matches!(check("iss", Some(json!(of))), Err(TokenError::Claims(_))));
    assert_eq!(check("aud", Some(json!(["other", of[0]]))), Ok(()));
    assert_eq!(check("aud", Some(json!([]))), Err(TokenError::Audience));
}

#[test]
fn a_key_is_for_one_algorithm_even_if_others_are_allowed() {
    let (own, of) = (own(), [audience(CLUSTER)]);
    let algorithms = [Algorithm::EdDSA, Algorithm::ES256, Algorithm::RS256, Algorithm::HS256];
    let expected = Expected { issuer: &of[0], audience: &of, algorithms: &algorithms, keys: &own.keys };
    for algorithm in ["ES256", "RS256", "HS256"] {
        let token = forged(&format!(r#"{{"alg":"{algorithm}"}}"#), &json!(claims()).to_string(), &[0; 64]);
        assert_eq!(verify::<Claims>(&token, &expected), Err(TokenError::Algorithm), "{algorithm}");
    }
}

#[test]
fn a_token_that_openssl_signed_with_rsa_is_verified_at_the_given_time() {
    const MODULUS: &str = "zWPwPBfmLPkOGw_JyQIk1i9rz4cNjkAktAebdXKboAqhtLGN90qCNBhvUXR9IjfS5WzqbLHiXPbyPA-I3qVPlDgUXA\
        RB82wc8t_Wl36SL0L0m58p480CUdvyGPmn2D4I1L38GDcg2QfYgrd6Cyox9yE9stnuf_fyg4gOJohlrFU_HqZsAs0Q\
        8ATO9tLu6jDjWVN9FdTStOGO6Dr5Cb2RnQCennCCVPzWEhqSRvDl1p0ZcebKggvZ9RSCa8RZWGwpkSXTz0ee5N3HxW\
        Ys9B3zOSSaIeeDbFgyi8eERnczkr6G1WlW4S-YNQcdFdUCfE-ceYapLHSYPpc_zWmXJ8REkw";
    const TOKEN: &str = "eyJhbGciOiJSUzI1NiIsInZlciI6MX0.eyAic3ViIjoiYW5uYSIsImlzcyI6ImlkcCIsImF1ZCI6Im1vc28iLCJleH\
        AiOjIwMDB9.HGGcDSnJwgzVi9vZq19nHe_kMWn7Q8Wxso8yOW5KZVvRLEjQdV0TYIVxY071SG3vU7t7Rj9evnL9cVq\
        LnT2m8o2nGSovAmGkapeIC2Z8Ty55egxcsZ3o-2m-FdCGIq6T6JuMaOkyj1-1SBdhGO5_MRTORC7J3SYt2K3W1sdPr\
        07m1gsEmdbYwuRTOiJAKqidD_gnniSRM-NGowkET8nUi3oTApCxLmkxzbZi15CZQe3enWrQzMXEGI23e-mkZsWhNMC\
        MsJMLyDfNJh8PTDKFE9X4GIJQOrFeC1q-7oXJK5t-57KTtk8astRrYg4OF4cOmjGPTJvUoxldfC11j8gbaQ";
    let set = json!({ "keys": [{ "kty": "RSA", "alg": "RS256", "n": MODULUS, "e": "AQAB" }] });
    let (keys, audience) = (KeySet::from_json(set.to_string().as_bytes()).unwrap(), ["moso".to_owned()]);
    let expected = Expected { issuer: "idp", audience: &audience, algorithms: &[Algorithm::RS256], keys: &keys };
    assert_eq!(verify_at::<Value>(TOKEN, &expected, 1_000).unwrap()["sub"], "anna");
    assert_eq!(verify_at::<Value>(TOKEN, &expected, 2_000 + LEEWAY_S), Err(TokenError::Expired));
    let renamed = TOKEN.replacen("YW5uYS", "YW5uYi", 1);
    assert_eq!(verify_at::<Value>(&renamed, &expected, 1_000), Err(TokenError::Signature));
}

#[test]
fn claims_are_read_without_a_valid_header_or_signature() {
    assert_eq!(unverified_claims("x.e30.y"), Some(json!({})));
    assert_eq!(unverified_claims("x.e30=.y"), Some(json!({})));
    assert_eq!(unverified_claims::<Value>("opaque"), None);
}
