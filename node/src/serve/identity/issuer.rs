//! The file of trusted token issuers.

use moso_base::limits::TOKEN_ISSUERS_MAX;
use serde::Deserialize;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

/// A trusted token issuer (OpenID Connect), as configured.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Issuer {
    /// The issuer's name, exactly as in its tokens.
    pub issuer: String,
    /// A token must have one of these audiences.
    pub audience: Vec<String>,
    /// Signature algorithms that its tokens may use.
    #[serde(default = "rs256")]
    pub algorithms: Vec<String>,
    /// Its public keys (JWKS): a file, relative to the one that names it, which is checked for changes every few
    /// seconds; or an `https://` URL, from which keys are fetched every hour and when a token names an unknown key. By
    /// default, the URL is taken from the discovery document of the issuer, whose name must then be an `https://` URL.
    #[serde(default)]
    pub keys: Option<String>,
    /// File with certificates (PEM) to verify the server of fetched keys. Default: those that the system trusts.
    #[serde(default)]
    pub keys_ca: Option<PathBuf>,
    /// Claim with the user's name: `sub`, or a readable one if the issuer never gives a name to two users.
    #[serde(default = "sub")]
    pub user_claim: String,
    /// Prefix for each user's name, to keep users of several issuers apart.
    #[serde(default)]
    pub user_prefix: String,
    /// Whether a name means the same person at other issuers that have the same prefix, and that say so too.
    #[serde(default)]
    pub shares_users: bool,
    #[serde(default = "wlcg_groups")]
    pub groups_claim: String,
    /// Renames the issuer's groups. Groups that are not listed keep their names.
    #[serde(default)]
    pub groups: BTreeMap<String, String>,
    /// A group with this suffix grants the production role for the group without the suffix.
    #[serde(default = "production")]
    pub production_suffix: String,
    /// The issuer's groups whose members are operators.
    #[serde(default)]
    pub operator_groups: Vec<String>,
    /// The issuer's groups whose members may lease jobs from these queues (`*`: all).
    #[serde(default)]
    pub worker_groups: BTreeMap<String, Vec<String>>,
    /// How people get its tokens on the command line. `None`: by other means.
    #[serde(default)]
    pub login: Option<Login>,
}

/// The client with which `moso login` and `prun` log in at an issuer, as configured.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Login {
    pub client_id: String,
    /// For providers that have no clients without a secret. Everybody can read it.
    #[serde(default)]
    pub client_secret: String,
    /// By which people choose among several providers. Default: the issuer's host.
    #[serde(default)]
    pub name: Option<String>,
    /// Scopes to request, separated by spaces. Default: chosen among those that the provider offers.
    #[serde(default)]
    pub scope: String,
    /// File with certificates (PEM) that verify the provider, for people whose systems do not trust it.
    #[serde(default)]
    pub ca: Option<PathBuf>,
}

fn rs256() -> Vec<String> {
    vec!["RS256".to_owned()]
}

fn sub() -> String {
    "sub".to_owned()
}

fn wlcg_groups() -> String {
    "wlcg.groups".to_owned()
}

fn production() -> String {
    "/production".to_owned()
}

pub(super) fn read_issuers(path: &Path) -> Result<Vec<Issuer>, String> {
    let wrong = |text: String| format!("token_issuers = {}: {text}", path.display());
    let bytes = crate::net::tls::read_file("token_issuers", path)?;
    let mut issuers: Vec<Issuer> = serde_json::from_slice(&bytes).map_err(|error| wrong(error.to_string()))?;
    if issuers.len() > TOKEN_ISSUERS_MAX {
        return Err(wrong(format!(
            "the file lists {} issuers, but at most {TOKEN_ISSUERS_MAX} are allowed",
            issuers.len()
        )));
    }
    for issuer in &mut issuers {
        if issuer.issuer.is_empty() || issuer.audience.is_empty() {
            return Err(wrong("each entry needs an issuer and at least one audience".to_owned()));
        }
        let folder = path.parent().unwrap_or(Path::new("."));
        if let Some(file) = issuer.keys.as_mut().filter(|keys| !keys.contains("://")) {
            *file = folder
                .join(&file)
                .to_str()
                .ok_or_else(|| wrong("the name of its directory is not UTF-8".to_owned()))?
                .to_owned();
        }
        issuer.keys_ca = issuer.keys_ca.take().map(|file| folder.join(file));
        if let Some(login) = &mut issuer.login {
            login.ca = login.ca.take().map(|file| folder.join(file));
        }
    }
    Ok(issuers)
}
