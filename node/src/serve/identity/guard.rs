//! Authenticates callers.

use super::audit::AuditTrail;
use super::offer;
use super::rate::Rates;
use super::tokens::{Checked, Tokens, digest};
use super::{SessionKey, SessionKeys, worker_tokens};
use crate::config::Config;
use crate::net::tls::{Caller, Files, Tls, Watched};
use crate::shared_state::NodeState;
use crate::shared_state::rejections::Rejections;
use arc_swap::ArcSwap;
use bytes::Bytes;
use moso_base::clock::{Clock, coalesce};
use moso_base::error::{Error, Result};
use moso_credentials::token::{LEEWAY_S, TokenError};
use moso_proto::Code;
use moso_proto::grant::Subject;
use moso_proto::v1::LoginOffer;
use moso_queue::Fault;
use moso_queue::leader::rights::{Binding, Principal};
use moso_queue::meta::AuditEvent;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// How often the caller of a long stream is checked again.
const STREAM_LOOK_EVERY: Duration = Duration::from_secs(10);
/// The cluster's own name in logs. No user may have it.
const RESERVED: &str = "moso";
/// Marks unverified names in the audit log. Verified names contain no spaces, so nobody can imitate it.
const UNVERIFIED: &str = "(unverified)";
/// When to retry if the key that verifies a token or session is not here yet, ms.
const KEY_RETRY_MS: u32 = 1_000;

/// Keys and certificates of a node that authenticates its callers. Follows changes of the files.
pub struct Security {
    /// For all ports.
    pub tls: Arc<Tls>,
    tokens: ArcSwap<Tokens>,
    token_files: ArcSwap<Watched>,
    session_keys: ArcSwap<SessionKeys>,
    session_file: Watched,
    /// Certificates of the authorities by which clients can verify this node.
    authorities: ArcSwap<Vec<Bytes>>,
    authority_files: Watched,
    config: Paths,
    checked: Checked<Arc<Principal>>,
}

struct Paths {
    cluster: String,
    tls_ca: PathBuf,
    tls_cert: PathBuf,
    token_keys: Option<PathBuf>,
    token_issuers: Option<PathBuf>,
    session_keys: PathBuf,
}

fn given(path: &Path) -> Option<PathBuf> {
    (!path.as_os_str().is_empty()).then(|| path.to_owned())
}

impl Security {
    /// Reads the files named in the configuration. `None`: the node does not authenticate callers.
    ///
    /// # Errors
    /// [`Error::Config`] if a file cannot be used.
    pub fn open(config: &Config) -> Result<Option<Security>> {
        if config.insecure {
            return Ok(None);
        }
        let files = Files { ca: config.tls_ca.clone(), cert: config.tls_cert.clone(), key: config.tls_key.clone() };
        let tls = Arc::new(Tls::open(files, &config.cluster, config.node)?);
        let paths = Paths {
            cluster: config.cluster.clone(),
            tls_ca: config.tls_ca.clone(),
            tls_cert: config.tls_cert.clone(),
            token_keys: given(&config.token_keys),
            token_issuers: given(&config.token_issuers),
            session_keys: config.session_keys.clone(),
        };
        let wrong = |reason: String| Error::Config(vec![reason]);
        let session_file = Watched::new([&paths.session_keys]);
        let session_keys = read_session_keys(&paths.session_keys).map_err(wrong)?;
        let (tokens, watched) = paths.read_tokens().map_err(wrong)?;
        let authority_files = Watched::new([&paths.tls_ca, &paths.tls_cert]);
        let authorities = offer::authorities(&paths.tls_ca, &paths.tls_cert).map_err(wrong)?;
        Ok(Some(Security {
            tls,
            tokens: ArcSwap::from_pointee(tokens),
            token_files: ArcSwap::from_pointee(watched),
            session_keys: ArcSwap::from_pointee(session_keys),
            session_file,
            authorities: ArcSwap::from_pointee(authorities),
            authority_files,
            config: paths,
            checked: Checked::new(),
        }))
    }

    /// Reads changed files again. If one is invalid, logs that and keeps its previous content.
    pub fn refresh(&self) {
        self.tls.refresh();
        // What is wrong with these files has just been logged.
        if self.authority_files.changed()
            && let Ok(authorities) = offer::authorities(&self.config.tls_ca, &self.config.tls_cert)
        {
            self.authorities.store(Arc::new(authorities));
        }
        if self.token_files.load().changed() {
            match self.config.read_tokens() {
                Ok((mut tokens, watched)) => {
                    tokens.adopt(&self.tokens.load());
                    self.tokens.store(Arc::new(tokens));
                    self.token_files.store(Arc::new(watched));
                    // Some tokens may have been verified with keys that are no longer trusted.
                    self.checked.clear();
                    tracing::info!("loaded new token keys");
                }
                Err(error) => {
                    tracing::error!(%error, "cannot load the new token keys; the old ones stay in use")
                }
            }
        }
        if self.session_file.changed() {
            match read_session_keys(&self.config.session_keys) {
                Ok(keys) => {
                    self.session_keys.store(Arc::new(keys));
                    tracing::info!("loaded new session keys");
                }
                Err(error) => tracing::error!(%error, "cannot load the new session keys; the old ones stay in use"),
            }
        }
    }

    /// Fetches the keys of issuers that publish them over https. Never completes.
    pub async fn fetch_keys(self: Arc<Self>) {
        let (of, cleared) = (self.clone(), self.clone());
        let current = move || of.tokens.load().remote().cloned().collect();
        // Some tokens may have been verified with keys that are no longer trusted.
        super::remote::run(current, move || cleared.checked.clear()).await;
    }

    fn by_token(&self, token: &str, now_s: u64) -> std::result::Result<Arc<Principal>, TokenError> {
        let digest = digest(token);
        if let Some(principal) = self.checked.get(&digest, now_s) {
            return Ok(principal);
        }
        if let Some(worker) = worker_tokens::verify(&self.session_keys.load(), token)? {
            return Ok(Arc::new(worker));
        }
        let granted = self.tokens.load().check(token, now_s)?;
        let (issued_s, expires_s) = (granted.issued_s, granted.expires_s + LEEWAY_S);
        let principal = Arc::new(Principal { issued_s, expires_s, ..Principal::granted(&granted.grants) });
        self.checked.put(digest, expires_s, principal.clone(), now_s);
        Ok(principal)
    }
}

impl Paths {
    fn read_tokens(&self) -> std::result::Result<(Tokens, Watched), String> {
        let mut files: Vec<PathBuf> = self.token_keys.iter().chain(&self.token_issuers).cloned().collect();
        // Read again once the files are watched, so that no change in between is missed.
        let before = Tokens::read(&self.cluster, self.token_keys.as_deref(), self.token_issuers.as_deref())?;
        files.extend(before.key_files().cloned());
        let watched = Watched::new(&files);
        let tokens = Tokens::read(&self.cluster, self.token_keys.as_deref(), self.token_issuers.as_deref())?;
        Ok((tokens, watched))
    }
}

fn read_session_keys(path: &Path) -> std::result::Result<SessionKeys, String> {
    let bytes = crate::net::tls::read_file("session_keys", path)?;
    SessionKeys::from_json(&bytes).map_err(|reason| format!("session_keys = {}: {reason}", path.display()))
}

/// Authenticates callers, and counts those who are rejected.
pub struct Guard {
    security: Option<Arc<Security>>,
    anyone: Arc<Principal>,
    node_state: Arc<NodeState>,
    clock: Clock,
    rejections: Arc<Rejections>,
    calls: Rates,
    submissions: Rates,
    trail: AuditTrail,
}

impl Guard {
    /// Without `security`, callers are not authenticated.
    pub fn new(security: Option<Arc<Security>>, node_state: Arc<NodeState>, clock: Clock, trail: AuditTrail) -> Self {
        Guard {
            security,
            anyone: Arc::new(Principal::anyone()),
            node_state,
            clock,
            rejections: Arc::default(),
            calls: Rates::default(),
            submissions: Rates::default(),
            trail,
        }
    }

    /// The caller, by the `authorization` header or the connection's certificate. If there are both, the token counts.
    ///
    /// # Errors
    /// `Unauthenticated` without valid credentials, `Forbidden` if the user is locked out, `Busy` if they call too
    /// often.
    pub fn identify(
        &self,
        authorization: Option<&str>,
        caller: Option<&Caller>,
    ) -> std::result::Result<Arc<Principal>, Fault> {
        let Some(security) = &self.security else { return Ok(self.anyone.clone()) };
        let now_s = self.clock.wall_ms() / 1_000;
        let principal = match (authorization, caller.and_then(|caller| caller.certificate.as_ref())) {
            (Some(text), _) => {
                let token = bearer(text).ok_or_else(|| {
                    self.unauthenticated("no bearer token", "the authorization header must be: Bearer TOKEN")
                })?;
                security.by_token(token, now_s).map_err(|error| self.bad_token(&error))?
            }
            (None, Some(Ok(named))) if named.cluster != security.tls.cluster() => {
                return Err(self.unauthenticated("other cluster", "the certificate is for another cluster"));
            }
            (None, Some(Ok(named))) => match &named.subject {
                Subject::User(grants) => {
                    let certified_until_s = caller.map_or(0, |caller| caller.certified_until_s);
                    Arc::new(Principal { certified_until_s, ..Principal::granted(grants) })
                }
                Subject::Node(_) => {
                    return Err(self.unauthenticated(
                        "a node's certificate cannot be used to authenticate as a user",
                        "a node's certificate does not identify a user",
                    ));
                }
            },
            (None, Some(Err(reason))) => return Err(self.unauthenticated("certificate", reason)),
            (None, None) => {
                return Err(
                    self.unauthenticated("nobody", "authentication is required: send a token or a user's certificate")
                );
            }
        };
        if &*principal.user == RESERVED {
            return Err(self.unauthenticated("reserved name", "this user name is reserved for the cluster itself"));
        }
        self.admit(&principal)?;
        Ok(principal)
    }

    /// Like [`identify`](Self::identify), for calls that only a member of the cluster can answer.
    pub fn identify_as_member(
        &self,
        authorization: Option<&str>,
        caller: Option<&Caller>,
    ) -> std::result::Result<Arc<Principal>, Fault> {
        let principal = self.identify(authorization, caller)?;
        self.node_state.check_joined().map(|()| principal)
    }

    /// Refuses users who are locked out or call too often.
    fn admit(&self, principal: &Principal) -> std::result::Result<(), Fault> {
        self.still_welcome(principal)?;
        let per_s = self.node_state.meta.load().user(principal.responsible()).calls_per_s;
        self.within(&self.calls, "calls", principal, per_s, 1)
    }

    /// Refuses users whose token has expired or who were locked out since they were authenticated.
    pub fn still_welcome(&self, principal: &Principal) -> std::result::Result<(), Fault> {
        self.check(principal).map_err(|(reason, fault)| self.reject(reason, &principal.user, fault))
    }

    fn holds(&self, principal: &Principal) -> bool {
        self.check(principal).is_ok()
    }

    fn check(&self, principal: &Principal) -> std::result::Result<(), (&'static str, Fault)> {
        if principal.is_anyone() {
            return Ok(());
        }
        let meta = self.node_state.meta.load();
        let user = meta.user(principal.responsible());
        if user.locked {
            let text = format!("user {} is locked out", principal.responsible());
            return Err(("locked", Fault::new(Code::Forbidden, text)));
        }
        let by_token = principal.expires_s > 0;
        if by_token && principal.issued_s < user.tokens_from_s {
            let text = format!("this token for user {} was revoked: get a new one", principal.responsible());
            return Err(("revoked", Fault::new(Code::Unauthenticated, text)));
        }
        if by_token && principal.expires_s <= self.clock.wall_ms() / 1_000 {
            let fault = Fault::new(Code::Unauthenticated, TokenError::Expired.to_string());
            return Err((TokenError::Expired.word(), fault));
        }
        Ok(())
    }

    /// Completes when the caller's token expires or the caller is locked out.
    pub async fn over(&self, principal: &Principal) {
        if principal.is_anyone() {
            return std::future::pending().await;
        }
        while self.holds(principal) {
            let left_ms = (principal.expires_s * 1_000).saturating_sub(self.clock.wall_ms());
            let by_token = principal.expires_s > 0;
            let until = if by_token { Duration::from_millis(left_ms + 1) } else { STREAM_LOOK_EVERY };
            let now = tokio::time::Instant::now();
            let next = if until < STREAM_LOOK_EVERY { now + until } else { coalesce(now + STREAM_LOOK_EVERY) };
            tokio::time::sleep_until(next).await;
        }
    }

    /// Enforces the limit on jobs that a user may submit per second.
    ///
    /// # Errors
    /// `Busy`, with the time to retry.
    pub fn may_submit_now(&self, principal: &Principal, jobs: u32) -> std::result::Result<(), Fault> {
        let per_s = self.node_state.meta.load().user(&principal.user).jobs_per_s;
        self.within(&self.submissions, "submitted jobs", principal, per_s, jobs)
    }

    fn within(
        &self,
        rates: &Rates,
        what: &str,
        principal: &Principal,
        per_s: u32,
        cost: u32,
    ) -> std::result::Result<(), Fault> {
        if per_s == 0 || principal.is_anyone() {
            return Ok(());
        }
        rates.take(&principal.user, per_s, cost, self.clock.mono_ms()).map_err(|retry_after_ms| {
            let text = format!(
                "user {} is limited to {per_s} {what} per second on this node: try again later",
                principal.user
            );
            let fault = Fault { retry_after_ms, ..Fault::new(Code::Busy, text) };
            self.reject("rate", &principal.user, fault)
        })
    }

    /// The number by which shards know a worker's session, and the key that the worker must name when it reconnects.
    ///
    /// # Errors
    /// `Unavailable` if this node does not have the key that the worker names. Another node does.
    pub fn session(
        &self,
        principal: &Principal,
        session: u64,
        used: SessionKey,
    ) -> std::result::Result<(u64, SessionKey), Fault> {
        let Some(security) = &self.security else { return Ok((session, 0)) };
        security.session_keys.load().number(principal.responsible(), session, used).map_err(|_| Fault {
            retry_after_ms: KEY_RETRY_MS,
            ..Fault::new(Code::Unavailable, format!("this node does not have session key {used} yet"))
        })
    }

    /// Issues a token for the caller's workers. The caller must have been checked for the right to work for `queues`.
    pub fn worker_token(
        &self,
        who: &Principal,
        queues: Vec<String>,
        binding: Option<Binding>,
        lifetime_s: u32,
    ) -> std::result::Result<String, Fault> {
        let Some(security) = &self.security else {
            return Err(Fault::new(
                Code::WrongState,
                "this cluster has authentication disabled, so its workers do not need a token",
            ));
        };
        if who.sponsor.is_some() {
            return Err(self.forbid(who, "worker", "a provisioned worker's token cannot be used to get another token"));
        }
        let now_s = self.clock.wall_ms() / 1_000;
        // The right to take other users' jobs ends with the credentials that prove it. Jobs can read the tokens of their
        // workers and pilots, and must not be able to prolong them.
        let is_for_own_jobs = binding.as_ref().is_some_and(|bound| bound.owner == who.user);
        let left_s = who.roles_until_s().saturating_sub(now_s);
        if !(is_for_own_jobs && (who.submitter || who.operator)) && left_s < u64::from(lifetime_s) {
            let text = format!(
                "your credentials expire in {left_s} s, but the workers' token would be valid for {lifetime_s} s: use \
                 credentials that last longer, or run only your own jobs as a submitter"
            );
            return Err(self.forbid(who, "worker", text));
        }
        let only = binding.as_ref().map(|bound| format!(", only for the jobs of {}", bound.owner)).unwrap_or_default();
        self.did(
            &who.user,
            "issue",
            format!("worker token for {}", queues.join(",")),
            format!("valid for {lifetime_s} s{only}"),
        );
        Ok(worker_tokens::issue(&security.session_keys.load(), &who.user, queues, binding, now_s, lifetime_s))
    }

    /// Counts and returns the refusal of something that the user may not do.
    pub fn forbid(&self, principal: &Principal, what: &'static str, message: impl Into<String>) -> Fault {
        self.reject(what, &principal.user, Fault::new(Code::Forbidden, message))
    }

    fn unauthenticated(&self, reason: &'static str, message: &str) -> Fault {
        self.reject(reason, "", Fault::new(Code::Unauthenticated, message))
    }

    fn bad_token(&self, error: &TokenError) -> Fault {
        match error {
            TokenError::Fetching => {
                let fault = Fault::new(Code::Unavailable, error.to_string());
                self.reject(error.word(), "", Fault { retry_after_ms: KEY_RETRY_MS, ..fault })
            }
            _ => self.unauthenticated(error.word(), &error.to_string()),
        }
    }

    fn reject(&self, reason: &'static str, user: &str, fault: Fault) -> Fault {
        self.rejections.count(reason, user);
        fault
    }

    /// An entry for the audit log. Without authentication, the caller's name is marked as unverified.
    pub fn event(&self, actor: &str, action: &str, target: String) -> AuditEvent {
        let actor =
            if self.asks() { actor.to_owned() } else { format!("{actor} {UNVERIFIED}").trim_start().to_owned() };
        AuditEvent { actor, action: action.to_owned(), target, outcome: String::new(), node: self.node_state.node }
    }

    /// Records an operator's action in the audit log. `actor`: their name, or the claimed one without authentication.
    pub fn did(&self, actor: &str, action: &str, target: String, outcome: String) {
        self.trail.write(AuditEvent { outcome, ..self.event(actor, action, target) });
    }

    /// Records in the audit log that somebody tried what only operators may do.
    pub fn tried(&self, who: &Principal, what: &str) {
        self.trail.tried(self.event(&who.user, "refused", what.to_owned()), self.clock.mono_ms());
    }

    pub fn rejections(&self) -> &Arc<Rejections> {
        &self.rejections
    }

    /// How people can log in. Empty if they need not.
    pub fn login_offer(&self) -> LoginOffer {
        self.security.as_ref().map_or_else(LoginOffer::default, |security| LoginOffer {
            cluster: security.config.cluster.clone(),
            authorities: security.authorities.load().to_vec(),
            providers: security.tokens.load().providers().to_vec(),
        })
    }

    /// Whether callers must authenticate.
    pub fn asks(&self) -> bool {
        self.security.is_some()
    }
}

/// The token of `Bearer TOKEN`.
fn bearer(text: &str) -> Option<&str> {
    let (scheme, token) = text.split_once(' ')?;
    scheme.eq_ignore_ascii_case("bearer").then_some(token.trim())
}
