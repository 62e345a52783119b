//! Decides where each setting of a connection comes from: the caller, a context, or the local cluster.

use crate::discovery::discover::{ConnectError, Discovery, is_loopback};
use crate::login::{Claims, Context, Contexts, LOCAL};
use crate::net::tls::{TlsOptions, Token, token_text};
use crate::options::ClientOptions;
use std::fmt;
use std::time::SystemTime;

/// What says which cluster is used.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Source {
    /// The caller has named addresses.
    Given,
    /// The cluster that `moso up` runs on this machine.
    Local,
    /// The context of this name, from `moso login`.
    Context(String),
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Source::Given => f.write_str("--connect or MOSO_CONNECT"),
            Source::Local => f.write_str("the cluster started by `moso up`"),
            Source::Context(name) => write!(f, "context {name}"),
        }
    }
}

/// The settings with which [`Discovery::connect`] connects.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Settings {
    /// Where those come from that the caller has not set.
    pub source: Source,
    /// API addresses of nodes.
    pub addresses: Vec<String>,
    /// The authority and the caller's certificate. `None`: plain text.
    pub tls: Option<TlsOptions>,
    /// The caller's token.
    pub token: Option<Token>,
    /// The context, if its credentials are used.
    pub(crate) login: Option<Context>,
}

impl Settings {
    /// When the token expires, as it says itself. `None`: there is none, or it cannot be read.
    pub fn token_expires(&self) -> Option<SystemTime> {
        Claims::of(&token_text(self.token.as_ref()?).ok()?)?.expires()
    }

    /// The user that the saved login or the token names. It is not verified, and empty if it cannot be read. `None`: there
    /// is neither.
    pub fn user(&self) -> Option<String> {
        let of_token = |token: &Token| Claims::of(&token_text(token).ok()?)?.user();
        match &self.login {
            Some(context) => Some(context.user().to_owned()),
            None => self.token.as_ref().map(|token| of_token(token).unwrap_or_default()),
        }
    }

    /// Whether a provider renews the token before it expires.
    pub fn renews(&self) -> bool {
        self.login.as_ref().is_some_and(Context::renews)
    }
}

/// What supplies the settings that the caller has not set.
pub(crate) enum Defaults {
    Local(Discovery),
    Context(Context),
}

impl Defaults {
    /// The context with this name. Without one: `moso up` or the current context, whichever was chosen later.
    pub fn find(name: Option<&str>) -> Result<Defaults, ConnectError> {
        match name {
            Some(LOCAL) => return local_cluster().map(|(local, _)| Defaults::Local(local)),
            Some(name) => return Contexts::of_user()?.get(name).map(Defaults::Context),
            None => {}
        }
        let local = match local_cluster() {
            Ok((local, false)) => return Ok(Defaults::Local(local)),
            #[cfg(unix)]
            Err(_) if crate::local::Starting::is_announced() => {
                return Err(ConnectError::NoCluster("`moso up` is starting or stopping: try again in a moment".into()));
            }
            local => local,
        };
        let Ok(contexts) = Contexts::of_user() else { return Ok(Defaults::Local(local?.0)) };
        match (contexts.current()?, local) {
            (Some(name), _) => contexts.get(&name).map(Defaults::Context),
            (None, Err(_)) if !contexts.names().is_empty() => Err(ConnectError::NoCluster(format!(
                "no cluster is selected: run `moso context use NAME` with one of {}",
                contexts.names().join(", ")
            ))),
            (None, local) => Ok(Defaults::Local(local?.0)),
        }
    }
}

/// The cluster of `moso up`, and whether the user has chosen a context since its start.
#[cfg(unix)]
fn local_cluster() -> Result<(Discovery, bool), ConnectError> {
    use crate::local::LocalAddress;
    let local = LocalAddress::read(&LocalAddress::path())?;
    Ok((local.discovery(), local.is_passed_over()))
}

#[cfg(not(unix))]
fn local_cluster() -> Result<(Discovery, bool), ConnectError> {
    Err(ConnectError::NoCluster("no cluster is specified: set MOSO_CONNECT to the host:port of a node".into()))
}

impl Discovery {
    /// TLS options and a token in `options` take precedence.
    pub(crate) fn resolve(
        &self,
        options: &ClientOptions,
        defaults: impl FnOnce(Option<&str>) -> Result<Defaults, ConnectError>,
    ) -> Result<Settings, ConnectError> {
        if self.cert.is_some() != self.key.is_some() {
            return Err(ConnectError::Invalid("a certificate needs its key: set both MOSO_CERT and MOSO_KEY".into()));
        }
        let named = self.addresses.iter().map(|address| address.trim()).filter(|address| !address.is_empty());
        let mut addresses: Vec<String> = named.map(str::to_owned).collect();
        let token = self.token_file.clone().map(Token::File).or_else(|| self.token.clone().map(Token::Text));
        let mut token = options.token.clone().or(token);
        let mut ca = options.tls.as_ref().map(|tls| tls.ca.clone()).or(self.ca.clone());
        let mut identity = self.cert.clone().zip(self.key.clone());
        let given = options.tls.as_ref().and_then(|tls| tls.identity.clone());
        // Stored credentials must not stand in for the caller's own identity: the local cluster's are its operator's.
        let is_anonymous = token.is_none() && identity.is_none() && given.is_none();
        let (mut source, mut login) = (Source::Given, None);
        identity = if options.tls.is_some() { given } else { identity };
        match (addresses.is_empty() || self.context.is_some()).then(|| defaults(self.context.as_deref())).transpose()? {
            None => {}
            Some(Defaults::Local(local)) => {
                token = token.or(local
                    .token_file
                    .filter(|_| is_anonymous && (addresses.is_empty() || ca.is_none()))
                    .map(Token::File));
                (source, ca) = (Source::Local, ca.or(local.ca));
                addresses = if addresses.is_empty() { local.addresses } else { addresses };
            }
            Some(Defaults::Context(context)) => {
                if is_anonymous {
                    check_authority(&context, ca.as_deref())?;
                    match Some(context.identity_file()).filter(|file| file.exists()) {
                        Some(file) => identity = Some((file.clone(), file)),
                        None => token = Some(Token::File(context.token_file())),
                    }
                }
                (source, ca) = (Source::Context(context.name().to_owned()), ca.or_else(|| Some(context.ca())));
                addresses = if addresses.is_empty() { context.addresses() } else { addresses };
                login = is_anonymous.then_some(context);
            }
        }
        let mut server_name = options.tls.as_ref().and_then(|tls| tls.server_name.clone());
        if let Some(via) = &self.via {
            let behind = std::mem::replace(&mut addresses, vec![via.clone()]);
            let host = behind.first().and_then(|address| address.rsplit_once(':'));
            server_name = server_name.or(host.map(|(host, _)| host.trim_matches(['[', ']']).to_owned()));
        }
        let tls = ca.map(|ca| TlsOptions { ca, identity, server_name });
        if let Some(far) = addresses.iter().find(|address| tls.is_none() && !is_loopback(address)) {
            return Err(ConnectError::Invalid(format!(
                "{far} is not on this machine and needs TLS: specify the cluster's CA certificate with --ca or \
                 MOSO_CA, or select a saved login with --context"
            )));
        }
        let withheld = token.take_if(|token| matches!(token, Token::Text(text) if text.reveal() == Self::NO_TOKEN));
        if withheld.is_some() && tls.as_ref().is_some_and(|tls| tls.identity.is_none()) {
            return Err(ConnectError::Login(
                "no credentials: MOSO_TOKEN is `none`, which keeps a job from using another user's login on its \
                 worker; set MOSO_TOKEN_FILE to a file with your own token"
                    .into(),
            ));
        }
        Ok(Settings { source, addresses, tls, token, login })
    }
}

/// Another authority could vouch for another cluster, which must not get the context's credentials.
fn check_authority(context: &Context, ca: Option<&std::path::Path>) -> Result<(), ConnectError> {
    match ca {
        Some(ca) if !context.trusts_all_of(ca)? => Err(ConnectError::Invalid(format!(
            "{} is not the CA of context {}, so the context's credentials cannot be used: omit --ca and \
             MOSO_CA, or also specify a token",
            ca.display(),
            context.name()
        ))),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What a program with these variables connects to, beside a local cluster with TLS.
    fn resolve(variables: &[(&str, &str)]) -> Result<(Vec<String>, ClientOptions), ConnectError> {
        let read = |name: &str| variables.iter().find(|(known, _)| *known == name).map(|(_, value)| value.into());
        let local = Discovery {
            addresses: vec!["127.0.0.1:7".into()],
            ca: Some("/local/ca".into()),
            token_file: Some("/local/token".into()),
            ..Discovery::default()
        };
        let found =
            Discovery::from_variables(read).resolve(&ClientOptions::default(), |_| Ok(Defaults::Local(local)))?;
        Ok((found.addresses, ClientOptions { tls: found.tls, token: found.token, ..ClientOptions::default() }))
    }

    #[test]
    fn without_addresses_the_local_cluster_is_used() {
        let (addresses, options) = resolve(&[("MOSO_CONNECT", ""), ("MOSO_CA", "")]).unwrap();
        assert_eq!((addresses, options.tls.unwrap().ca), (vec!["127.0.0.1:7".to_owned()], "/local/ca".into()));
        assert!(matches!(options.token, Some(Token::File(file)) if file.as_os_str() == "/local/token"));
    }

    #[test]
    fn a_caller_with_an_identity_does_not_become_the_local_operator() {
        assert!(matches!(resolve(&[("MOSO_TOKEN", "own")]).unwrap().1.token, Some(Token::Text(_))));
        let (_, options) = resolve(&[("MOSO_CERT", "c"), ("MOSO_KEY", "k")]).unwrap();
        assert!(options.token.is_none() && options.tls.unwrap().identity.is_some());
        assert!(matches!(resolve(&[("MOSO_CERT", "c")]), Err(ConnectError::Invalid(_))));
    }

    #[test]
    fn the_token_none_rules_out_saved_credentials_but_not_the_callers_own() {
        let none = ("MOSO_TOKEN", Discovery::NO_TOKEN);
        assert!(matches!(resolve(&[none]), Err(ConnectError::Login(_))));
        let (_, options) = resolve(&[none, ("MOSO_TOKEN_FILE", "own")]).unwrap();
        assert!(matches!(options.token, Some(Token::File(file)) if file.as_os_str() == "own"));
        assert!(resolve(&[none, ("MOSO_CERT", "c"), ("MOSO_KEY", "k")]).unwrap().1.token.is_none());
        assert!(resolve(&[none, ("MOSO_CONNECT", "localhost:1")]).unwrap().1.token.is_none());
    }

    #[test]
    fn a_named_cluster_gets_nothing_of_the_local_one() {
        let (addresses, options) = resolve(&[("MOSO_CONNECT", "localhost:1, localhost:2,")]).unwrap();
        assert_eq!(addresses, ["localhost:1", "localhost:2"]);
        assert!(options.tls.is_none() && options.token.is_none());
    }

    #[test]
    fn plain_text_stays_on_this_machine() {
        for here in ["127.0.0.1:1", "localhost:7", "[::1]:7", "127.8.0.1:1"] {
            assert!(resolve(&[("MOSO_CONNECT", here)]).is_ok(), "{here}");
        }
        for far in ["10.0.0.1:1", "moso.example:7", "127.0.0.1.evil.example:1", "[::]:1"] {
            assert!(resolve(&[("MOSO_CONNECT", far)]).unwrap_err().to_string().contains("needs TLS"), "{far}");
            assert!(resolve(&[("MOSO_CONNECT", far), ("MOSO_CA", "ca")]).is_ok(), "{far}");
        }
    }
}
