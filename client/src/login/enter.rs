//! The last step of a login: the cluster accepts the credentials, and they become a context.

use super::contexts::Record;
use super::device::Grant;
use super::oauth::TokenKind;
use super::refresh::Stored;
use super::{Claims, Context, Contexts, Fingerprint, Granted, Result, Target, files, printable};
use crate::client::Client;
use crate::discovery::discover::ConnectError;
use crate::net::connector::Connector;
use crate::net::tls::{self, Bearer, Tls, Token};
use crate::options::ClientOptions;
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use moso_proto::grant::Subject;
use moso_proto::view::Cluster;
use moso_proto::{Code, Secret};
use rustls::pki_types::PrivateKeyDer;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// How long to retry. Nodes may have to fetch a provider's keys first.
const RETRY_BUDGET: Duration = Duration::from_secs(20);

/// What proves who the user is. Files are copied, so they may be removed after the login.
#[non_exhaustive]
pub enum Credentials {
    /// A token, which is used until it expires.
    Token(Token),
    /// Files with a user's certificate and its private key (PEM).
    Certificate(PathBuf, PathBuf),
    /// A provider's tokens, which are renewed.
    Provider(Granted),
}

/// Credentials that the cluster has accepted.
struct Accepted {
    cluster: Cluster,
    user: String,
    token: Option<String>,
    /// Certificate and key (PEM).
    identity: Option<String>,
    renewal: Option<Stored>,
}

impl Contexts {
    /// Fails if [`log_in`](Self::log_in) would fail for this name, so that the user need not visit a provider in vain.
    ///
    /// # Errors
    /// If the name is invalid or belongs to another cluster, or the folder cannot be created.
    pub fn check(&self, target: &Target, name: Option<&str>) -> Result<()> {
        self.prepare()?;
        let cluster = target.cluster();
        self.earlier(target, &cluster, name.unwrap_or(&cluster)).map(drop)
    }

    /// Tries the credentials, keeps them under `name` or else the cluster's name, and chooses that context.
    ///
    /// # Errors
    /// If the cluster refuses the credentials, or as [`check`](Self::check). An earlier login then stays as it is.
    pub async fn log_in(&self, target: &Target, name: Option<&str>, credentials: Credentials) -> Result<Context> {
        self.check(target, name)?;
        let accepted = match credentials {
            Credentials::Token(token) => by_token(target, tls::token_text(&token).map_err(ConnectError::of)?).await?,
            Credentials::Certificate(cert, key) => by_certificate(target, &cert, &key).await?,
            Credentials::Provider(granted) => by_provider(target, *granted.0).await?,
        };
        let cluster = printable(&accepted.cluster.cluster);
        let name = name.unwrap_or(&cluster);
        // The name is checked before a file is called by it.
        self.earlier(target, &cluster, name)?;
        let _lock = self.lock(name).await?;
        let earlier = self.earlier(target, &cluster, name)?.map(|context| context.record);
        let nodes: Vec<String> = accepted.cluster.nodes.iter().map(|node| node.api.clone()).collect();
        // Addresses that came from the cluster are not the user's: they go when their nodes do.
        let is_named = |address: &&String| {
            earlier.as_ref().is_none_or(|earlier| earlier.named.contains(address) || !earlier.nodes.contains(address))
        };
        let named = target.addresses.iter().filter(is_named).cloned().collect();
        let id = earlier.map_or_else(|| id_of(target, &cluster), |earlier| earlier.id);
        let record = Record { cluster: cluster.clone(), id, user: accepted.user.clone(), named, nodes };
        let context = self.context(name, record);
        store(&context, target, accepted)?;
        self.remove_credentials(name, Some(&context.record.id))?;
        self.choose(name)?;
        Ok(context)
    }

    /// The context of this name, if it is for the same cluster. `None`: there is none, or it may be replaced.
    fn earlier(&self, target: &Target, cluster: &str, name: &str) -> Result<Option<Context>> {
        let Some(context) = self.find(name)? else { return Ok(None) };
        let trusted = tls::certificates(&context.ca()).unwrap_or_default();
        let is_there = context.addresses().iter().any(|address| target.addresses.contains(address));
        if context.cluster() == cluster && target.anchors.iter().any(|authority| trusted.contains(authority)) {
            return Ok(Some(context));
        }
        let why = match context.cluster() == cluster && is_there {
            true if target.is_vouched_for => return Ok(None),
            true => "it trusts a different CA for this address. Someone may be impersonating the cluster. If its \
             operator has replaced the CA, specify the new one with --ca or --fingerprint"
                .to_owned(),
            false => format!(
                "it is for another cluster, at {}. Choose a different name with --context NAME, or run `moso \
                 logout {name}`",
                context.addresses().join(", ")
            ),
        };
        Err(ConnectError::Login(format!("cannot reuse context {name}: {why}")))
    }
}

/// The same for each login to a cluster, so that running programs go on after a logout and a new login.
fn id_of(target: &Target, cluster: &str) -> String {
    let authority = target.anchors.first().map_or(&[][..], |authority| authority);
    Fingerprint::of(&[authority, cluster.as_bytes()].concat()).to_string().replace(':', "")[..16].to_lowercase()
}

fn store(context: &Context, target: &Target, accepted: Accepted) -> Result<()> {
    files::create_folder(&context.folder())?;
    files::write(&context.ca(), &target.authorities.iter().map(|der| pem("CERTIFICATE", der)).collect::<String>())?;
    match &accepted.renewal {
        Some(renewal) => files::write_json(&context.renewal_file(), renewal)?,
        None => files::remove(&context.renewal_file())?,
    }
    let kinds = [(context.token_file(), accepted.token), (context.identity_file(), accepted.identity)];
    // The old kind goes last, so that other commands always find one.
    kinds.iter().try_for_each(|(path, text)| text.as_ref().map_or(Ok(()), |text| files::write(path, text)))?;
    kinds.iter().filter(|(_, text)| text.is_none()).try_for_each(|(path, _)| files::remove(path))?;
    context.save()
}

fn pem(label: &str, der: &[u8]) -> String {
    let lines: String = der.chunks(48).map(|line| BASE64_STANDARD.encode(line) + "\n").collect();
    format!("-----BEGIN {label}-----\n{lines}-----END {label}-----\n")
}

async fn by_token(target: &Target, token: String) -> Result<Accepted> {
    let bearer = Bearer::new(Some(&Token::Text(Secret::new(token.clone())))).map_err(ConnectError::of)?;
    let cluster = try_with(target, bearer, None).await?;
    let user = Claims::of(&token).and_then(|claims| claims.user());
    Ok(Accepted { cluster, user: user.unwrap_or_default(), token: Some(token), identity: None, renewal: None })
}

async fn by_certificate(target: &Target, cert: &Path, key: &Path) -> Result<Accepted> {
    let (chain, key) = tls::identity(cert, key).map_err(ConnectError::of)?;
    let label = match key {
        PrivateKeyDer::Pkcs1(_) => "RSA PRIVATE KEY",
        PrivateKeyDer::Sec1(_) => "EC PRIVATE KEY",
        _ => "PRIVATE KEY",
    };
    let identity = chain.iter().map(|der| pem("CERTIFICATE", der)).chain([pem(label, key.secret_der())]).collect();
    let user = match tls::named(&chain).map(|named| named.subject) {
        Some(Subject::User(grants)) => printable(&grants.user),
        _ => String::new(),
    };
    let cluster = try_with(target, Bearer::default(), Some((chain, key))).await?;
    Ok(Accepted { cluster, user, token: None, identity: Some(identity), renewal: None })
}

async fn by_provider(target: &Target, Grant { offer, oauth, tokens }: Grant) -> Result<Accepted> {
    let read = |kind| tokens.get(kind).and_then(|token| Some((kind, token, Claims::of(token)?)));
    let mut candidates: Vec<_> = [TokenKind::Access, TokenKind::Id].into_iter().filter_map(read).collect();
    // The nodes may accept both, while only one has the groups that roles come from.
    candidates.sort_by_key(|(.., claims)| !claims.has(&offer.groups_claim));
    let mut reasons = Vec::new();
    for (kind, token, claims) in candidates {
        match by_token(target, token.to_owned()).await {
            Ok(accepted) => {
                if !claims.has(&offer.groups_claim) {
                    warn_of_no_groups(&offer.groups_claim, &reasons);
                }
                let renewal = tokens.refresh_token.clone().map(|refresh| Stored::new(oauth, kind, refresh, &claims));
                let user = claims.text(&offer.user_claim).unwrap_or_default();
                return Ok(Accepted { user, renewal, ..accepted });
            }
            Err(ConnectError::Cluster(error)) if error.code() == Some(Code::Unauthenticated) => {
                reasons.push(format!("{kind:?} token: {error}"));
            }
            Err(error) => return Err(error),
        }
    }
    let why = if reasons.is_empty() { "none of the tokens is a JSON Web Token".to_owned() } else { reasons.join("; ") };
    Err(ConnectError::Login(format!(
        "the cluster rejected all tokens from {} (ask its operator to check token_issuers): {why}",
        printable(&offer.issuer)
    )))
}

/// `refused`: why the cluster has refused the provider's other token.
fn warn_of_no_groups(claim: &str, refused: &[String]) {
    let other = refused.first().map(|why| format!(" (the cluster rejected the {why})")).unwrap_or_default();
    tracing::warn!(
        "the token has no claim {claim:?}, so you have no groups or group roles{other}. If this is unexpected, \
         ask the operator to check the client's scopes at the provider, and groups_claim and audience in token_issuers"
    );
}

/// The cluster, as it shows itself to a caller with these credentials.
async fn try_with(target: &Target, bearer: Bearer, identity: Option<tls::Identity>) -> Result<Cluster> {
    let invalid = |error| ConnectError::Invalid(format!("cannot use the certificates: {error}"));
    let config = tls::config_of(tls::roots(&target.authorities).map_err(invalid)?, identity).map_err(invalid)?;
    let tls = Some(Tls::fixed(config).of_cluster(&target.cluster()));
    let options = ClientOptions { retry_budget: RETRY_BUDGET, ..ClientOptions::default() };
    Ok(Client::open(target.addresses.clone(), options, Connector { tls, bearer, ..Connector::default() }, None)
        .await?
        .1)
}
