//! Tells PanDA's clients where their users log in.

use crate::http::reply::text;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use moso_proto::v1::LoginProvider;
use serde_json::json;

const WLCG_GROUPS: &str = "wlcg.groups";

/// `GET /auth/VO_auth_config.json`.
pub fn auth_config(providers: &[LoginProvider], file: &str) -> Response {
    let Some(vo) = file.strip_suffix("_auth_config.json") else {
        return text(StatusCode::NOT_FOUND, "ERROR : URL not found");
    };
    let Some(provider) = of_vo(providers, vo) else {
        let names: Vec<&str> = providers.iter().map(|provider| provider.name.as_str()).collect();
        let why = match names.is_empty() {
            true => "this cluster has no login provider: set PANDA_AUTH_ID_TOKEN to a token".to_owned(),
            false => format!("set PANDA_AUTH_VO to one of {}", names.join(", ")),
        };
        return text(StatusCode::NOT_FOUND, format!("ERROR : {why}"));
    };
    // Clients know two sets of scopes. This one has the groups, and other providers may refuse it.
    let is_wlcg = match provider.scope.as_str() {
        "" => provider.groups_claim == WLCG_GROUPS,
        scopes => scopes.split_whitespace().any(|scope| scope == WLCG_GROUPS),
    };
    let config = json!({
        "oidc_config_url": moso_credentials::openid::Configuration::url(&provider.issuer),
        "client_id": provider.client_id,
        "client_secret": provider.client_secret,
        "audience": if provider.audience.is_empty() { &provider.client_id } else { &provider.audience },
        "vo": vo,
        "jwt_profile": is_wlcg.then_some("wlcg"),
    });
    ([(header::CONTENT_TYPE, "application/json")], config.to_string()).into_response()
}

/// The only provider, or the one with this name. A role may follow the name, as in `atlas.production`.
fn of_vo<'a>(providers: &'a [LoginProvider], vo: &str) -> Option<&'a LoginProvider> {
    let named = |name: &str| providers.iter().find(|provider| provider.name.eq_ignore_ascii_case(name));
    match providers {
        [only] => Some(only),
        _ => named(vo).or_else(|| named(vo.rsplit_once(['.', ':'])?.0)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_vo_chooses_among_several_providers() {
        let providers = ["atlas", "iam.example"].map(|name| LoginProvider { name: name.into(), ..Default::default() });
        let chosen = |vo| of_vo(&providers, vo).map(|provider| provider.name.as_str());
        assert_eq!(["ATLAS", "atlas.production", "atlas:pilot"].map(chosen), [Some("atlas"); 3]);
        assert_eq!((chosen("iam.example"), chosen("cms")), (Some("iam.example"), None));
        assert!(of_vo(&providers[..1], "any").is_some() && of_vo(&[], "any").is_none());
    }
}
