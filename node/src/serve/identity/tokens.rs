//! Verifies tokens, and finds out which rights they grant.

use super::issuer::{Issuer, read_issuers};
use super::offer;
use super::remote::{Found, Pace, RemoteKeys};
use moso_base::limits::TOKENS_CACHED_MAX;
use moso_credentials::token::{
    ALGORITHMS, Algorithm, Claims, Expected, KeySet, TokenError, claimed_issuer, claimed_key, seconds, verify_at,
};
use moso_proto::grant::{Grants, Role, audience, claim, is_name};
use moso_proto::v1::LoginProvider;
use parking_lot::Mutex;
use serde::Deserialize;
use serde_json::Value;
use std::collections::{BTreeMap, HashMap};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Maximum groups in a token. More are a mistake of the issuer.
const GROUPS_MAX: usize = 1_000;

/// An issuer with its keys.
#[derive(Debug)]
struct Trusted {
    issuer: Issuer,
    algorithms: Vec<Algorithm>,
    keys: Keys,
}

#[derive(Debug)]
enum Keys {
    /// Keys in this file.
    File(PathBuf, Arc<KeySet>),
    Remote(Arc<RemoteKeys>),
}

impl Keys {
    fn read(issuer: &Issuer) -> Result<Keys, String> {
        let remote = |keys| {
            let remote = RemoteKeys::new(&issuer.issuer, keys, issuer.keys_ca.clone(), Pace::default());
            remote.map(|remote| Keys::Remote(Arc::new(remote)))
        };
        let keys = match issuer.keys.as_deref() {
            None => remote(None),
            Some(address) if address.contains("://") => remote(Some(address)),
            Some(_) if issuer.keys_ca.is_some() => {
                Err("keys_ca applies only to keys that are fetched from an https:// URL".to_owned())
            }
            Some(path) => key_file(Path::new(path)).map(|keys| Keys::File(path.into(), Arc::new(keys))),
        };
        keys.map_err(|error| format!("token_issuers: {}: {error}", issuer.issuer))
    }

    /// The keys for a token that names the key `id`.
    fn find(&self, id: &str) -> Result<Arc<KeySet>, TokenError> {
        match self {
            Keys::File(_, keys) => Ok(keys.clone()),
            Keys::Remote(remote) => match remote.find(id) {
                Found::Set(keys) => Ok(keys),
                Found::Soon => Err(TokenError::Fetching),
            },
        }
    }
}

/// Reads a set of public keys.
fn key_file(path: &Path) -> Result<KeySet, String> {
    let bytes = crate::net::tls::read_file("token keys", path)?;
    KeySet::from_json(&bytes).map_err(|error| format!("{}: {error}", path.display()))
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Granted {
    /// The user and their rights.
    pub grants: Grants,
    /// When it was issued, Unix s; 0: unknown.
    pub issued_s: u64,
    /// When it expires, Unix s.
    pub expires_s: u64,
}

/// Verifies the cluster's own tokens and those of other issuers.
#[derive(Debug, Default)]
pub struct Tokens {
    cluster: String,
    own: Option<KeySet>,
    issuers: BTreeMap<String, Trusted>,
    providers: Vec<LoginProvider>,
}

/// The standard claims in tokens of other issuers. The names of the others are configured.
#[derive(Deserialize)]
struct Foreign {
    #[serde(deserialize_with = "seconds")]
    exp: u64,
    #[serde(default, deserialize_with = "seconds")]
    iat: u64,
    #[serde(flatten)]
    rest: serde_json::Map<String, Value>,
}

impl Tokens {
    /// Reads the cluster's own keys from the file `own`, and the other issuers from the file `issuers`.
    pub fn read(cluster: &str, own: Option<&Path>, issuers: Option<&Path>) -> Result<Tokens, String> {
        let own = own.map(key_file).transpose()?;
        let mut trusted = BTreeMap::new();
        let issuers = issuers.map(read_issuers).transpose()?.unwrap_or_default();
        let providers = offer::providers(&issuers)?;
        for issuer in issuers {
            let (name, keys) = (issuer.issuer.clone(), Keys::read(&issuer)?);
            let algorithms = algorithms(&issuer)?;
            if name == audience(cluster) || trusted.insert(name.clone(), Trusted { issuer, algorithms, keys }).is_some()
            {
                return Err(format!("token_issuers: the issuer {name:?} is listed twice"));
            }
        }
        check_shared_users(trusted.values().map(|trusted| &trusted.issuer))?;
        Ok(Tokens { cluster: cluster.to_owned(), own, issuers: trusted, providers })
    }

    /// The providers with which people can log in.
    pub fn providers(&self) -> &[LoginProvider] {
        &self.providers
    }

    /// Files with issuers' keys and certificates.
    pub fn key_files(&self) -> impl Iterator<Item = &PathBuf> {
        let keys = self.issuers.values().filter_map(|trusted| match &trusted.keys {
            Keys::File(path, _) => Some(path),
            Keys::Remote(_) => None,
        });
        keys.chain(self.issuers.values().filter_map(|trusted| trusted.issuer.login.as_ref()?.ca.as_ref()))
    }

    /// Issuers' keys that must be fetched.
    pub(super) fn remote(&self) -> impl Iterator<Item = &Arc<RemoteKeys>> {
        self.issuers.values().filter_map(|trusted| match &trusted.keys {
            Keys::Remote(remote) => Some(remote),
            Keys::File(..) => None,
        })
    }

    /// Takes over the keys that `old` has fetched from the same sources.
    pub(super) fn adopt(&mut self, old: &Tokens) {
        for trusted in self.issuers.values_mut() {
            if let Keys::Remote(new) = &mut trusted.keys
                && let Some(same) = old.remote().find(|old| old.is_as(new))
            {
                *new = same.clone();
            }
        }
    }

    pub fn check(&self, token: &str, now_s: u64) -> Result<Granted, TokenError> {
        let issuer = claimed_issuer(token)?;
        let own = audience(&self.cluster);
        if issuer == own
            && let Some(keys) = &self.own
        {
            let audience = std::slice::from_ref(&own);
            let expected = Expected { issuer: &own, audience, algorithms: &[Algorithm::EdDSA], keys };
            let Claims { sub, groups, roles, iat, exp, .. } = verify_at(token, &expected, now_s)?;
            let grants = Grants { user: sub, groups, roles };
            return sound(Granted { grants, issued_s: iat, expires_s: exp });
        }
        let short = || TokenError::Issuer(issuer.chars().take(100).collect());
        let trusted = self.issuers.get(&issuer).ok_or_else(short)?;
        let Trusted { issuer, algorithms, keys } = trusted;
        let keys = &keys.find(&claimed_key(token)?)?;
        let expected = Expected { issuer: &issuer.issuer, audience: &issuer.audience, algorithms, keys };
        let claims: Foreign = verify_at(token, &expected, now_s)?;
        let granted = issuer.granted(&claims)?;
        // Users can often choose their names, and so could imitate a longer prefix.
        let mut prefixes = self.issuers.values().map(|other| &other.issuer.user_prefix);
        match prefixes.find(|other| other.len() > issuer.user_prefix.len() && granted.grants.user.starts_with(*other)) {
            Some(prefix) => {
                Err(TokenError::Claims(format!("names that begin with {prefix:?} belong to another issuer")))
            }
            None => sound(granted),
        }
    }
}

/// Refuses issuers whose users could act as each other, unless that is intended.
fn check_shared_users<'a>(issuers: impl Iterator<Item = &'a Issuer>) -> Result<(), String> {
    let mut by_prefix = BTreeMap::new();
    for issuer in issuers {
        if let Some(other) = by_prefix.insert(&issuer.user_prefix, issuer)
            && !(issuer.shares_users && other.shares_users)
        {
            return Err(format!(
                "token_issuers: a user of {} could act as the user of {} who has the same name: give them different \
                 values of user_prefix, or set shares_users to true for both if a name means the same person",
                issuer.issuer, other.issuer
            ));
        }
    }
    Ok(())
}

/// Refuses names that would need escaping in logs and jobs.
fn sound(granted: Granted) -> Result<Granted, TokenError> {
    let Grants { user, groups, .. } = &granted.grants;
    if !is_name(user) {
        return Err(TokenError::Claims(
            "the user's name must consist of printable characters without spaces".to_owned(),
        ));
    }
    if groups.len() > GROUPS_MAX || !groups.iter().all(|group| is_name(group)) {
        let text = format!(
            "there must be at most {GROUPS_MAX} groups, and their names must consist of printable characters \
             without spaces"
        );
        return Err(TokenError::Claims(text));
    }
    Ok(granted)
}

impl Foreign {
    /// Whether the token allows submitting jobs. By the WLCG token profile, a token that has capabilities grants
    /// nothing else.
    ///
    /// # Errors
    /// `Claims` if its capabilities allow nothing that changes jobs, or its version of the profile is unknown.
    fn may_submit(&self) -> Result<bool, TokenError> {
        let text = |claim| self.rest.get(claim).and_then(|value| value.as_str());
        if let Some(version) = text("wlcg.ver").filter(|version| version.split('.').next() != Some("1")) {
            return Err(TokenError::Claims(format!(
                "wlcg.ver {version:.20?} is not supported: only version 1 is accepted"
            )));
        }
        let words = text("scope").unwrap_or_default().split(' ').filter_map(|word| word.split(':').next());
        let capabilities: Vec<&str> =
            words.filter(|word| word.starts_with("compute.") || word.starts_with("storage.")).collect();
        if capabilities.is_empty() {
            return Ok(true);
        }
        let has = |capability| capabilities.contains(&capability);
        if ["compute.create", "compute.modify", "compute.cancel"].into_iter().any(has) {
            return Ok(has("compute.create"));
        }
        Err(TokenError::Claims(
            "its scope does not include compute.create, compute.modify or compute.cancel".to_owned(),
        ))
    }
}

impl Issuer {
    fn granted(&self, claims: &Foreign) -> Result<Granted, TokenError> {
        let user = claim(&claims.rest, &self.user_claim).and_then(|value| value.as_str());
        let user = user.ok_or_else(|| TokenError::Claims(format!("{} is missing", self.user_claim)))?;
        let named = claim(&claims.rest, &self.groups_claim).map_or(Some(Vec::new()), group_names);
        let named = named.ok_or_else(|| TokenError::Claims(format!("{} is not a list of names", self.groups_claim)))?;
        // Directories add groups such as `Domain Users`. Unless they are renamed, they are left out.
        let here = |name: &str| self.groups.get(name).cloned().or_else(|| is_name(name).then(|| name.to_owned()));
        let mut grants = Grants { user: format!("{}{user}", self.user_prefix), ..Grants::default() };
        if claims.may_submit()? {
            grants.roles.push(Role::Submitter);
        }
        for name in named {
            let group =
                (!self.production_suffix.is_empty()).then(|| name.strip_suffix(&self.production_suffix)).flatten();
            if let Some(group) = group.filter(|group| !group.is_empty()) {
                grants.roles.extend(here(group).map(Role::Production));
            }
            if self.operator_groups.iter().any(|group| group == name) {
                grants.roles.push(Role::Operator);
            }
            if let Some(queues) = self.worker_groups.get(name) {
                grants.roles.push(Role::Worker(queues.clone()));
            }
            grants.groups.extend(here(name));
        }
        Ok(Granted { grants, issued_s: claims.iat, expires_s: claims.exp })
    }
}

/// Reads one group or a list of groups. Each is a string, or an object with a `name` (CILogon) or a `value` (SCIM).
fn group_names(claim: &Value) -> Option<Vec<&str>> {
    let groups = match claim {
        Value::Null => &[][..],
        Value::Array(list) => list.as_slice(),
        single => std::slice::from_ref(single),
    };
    groups.iter().map(|group| [group, &group["name"], &group["value"]].into_iter().find_map(Value::as_str)).collect()
}

fn algorithms(issuer: &Issuer) -> Result<Vec<Algorithm>, String> {
    let find = |name: &String| ALGORITHMS.iter().find(|known| known.0 == name).map(|known| known.1);
    let found: Option<Vec<_>> = issuer.algorithms.iter().map(find).collect();
    found.filter(|list| !list.is_empty()).ok_or_else(|| {
        let known: Vec<_> = ALGORITHMS.iter().map(|known| known.0).collect();
        format!("token_issuers: {}: algorithms must be one or more of {}", issuer.issuer, known.join(", "))
    })
}

/// Remembers verified tokens by their digests, which saves verifying a signature for every call.
pub(super) struct Checked<T> {
    tokens: Mutex<HashMap<[u8; 32], (u64, T)>>,
}

impl<T: Clone> Checked<T> {
    pub fn new() -> Self {
        Checked { tokens: Mutex::new(HashMap::new()) }
    }

    /// What was stored for the token, unless it has expired.
    pub fn get(&self, digest: &[u8; 32], now_s: u64) -> Option<T> {
        let tokens = self.tokens.lock();
        tokens.get(digest).filter(|(expires_s, _)| now_s < *expires_s).map(|(_, value)| value.clone())
    }

    pub fn put(&self, digest: [u8; 32], expires_s: u64, value: T, now_s: u64) {
        let mut tokens = self.tokens.lock();
        if tokens.len() >= TOKENS_CACHED_MAX {
            tokens.retain(|_, (expires_s, _)| now_s < *expires_s);
        }
        if tokens.len() >= TOKENS_CACHED_MAX {
            // Tokens still in use are cached again at the cost of one signature check each.
            tokens.clear();
        }
        tokens.insert(digest, (expires_s, value));
    }

    /// Forgets everything, because the keys have changed.
    pub fn clear(&self) {
        self.tokens.lock().clear();
    }
}

/// The digest by which a token is remembered.
pub(super) fn digest(token: &str) -> [u8; 32] {
    let digest = aws_lc_rs::digest::digest(&aws_lc_rs::digest::SHA256, token.as_bytes());
    digest.as_ref().try_into().expect("a digest has 32 bytes")
}
