//! `moso login`, `moso logout` and `moso context`.

use crate::cli::exit::Usage;
use crate::cli::output::{Output, Table};
use crate::format::text;
use anyhow::{Result, bail};
use clap::{Args, Subcommand};
use moso_client::login::{self, Contexts, Credentials, Fingerprint, LOCAL, Target, Unconfirmed, node_address};
use moso_client::{Discovery, Source, Token};
use serde::Serialize;
use std::io::IsTerminal as _;
use std::time::UNIX_EPOCH;

#[derive(Debug, Args)]
pub struct Login {
    /// A node of the cluster, or several separated by commas; the port is 7400 unless given. Default: log in again to
    /// the current context.
    #[arg(value_name = "HOST[:PORT]", value_delimiter = ',', value_parser = node_address)]
    hosts: Vec<String>,
    /// Trust the cluster's CA without prompting if it has this SHA-256 fingerprint.
    #[arg(long, value_name = "SHA256")]
    fingerprint: Option<Fingerprint>,
    /// The provider to log in with, if the cluster has several.
    #[arg(long, value_name = "NAME")]
    provider: Option<String>,
    /// Space-separated scopes to request from the provider. Default: the scopes needed for your name, your groups and
    /// token renewal.
    #[arg(long, value_name = "SCOPES")]
    scope: Option<String>,
}

impl Login {
    /// Whether none of these addresses is among the hosts. `None`: the user names no host.
    pub fn is_elsewhere(&self, addresses: &[String]) -> Option<bool> {
        let is_named = |address: &String| node_address(address).is_ok_and(|address| self.hosts.contains(&address));
        (!self.hosts.is_empty()).then(|| !addresses.iter().any(is_named))
    }

    pub async fn run(self, given: &Discovery, out: &Output) -> Result<()> {
        let contexts = Contexts::of_user()?;
        let token = given.token_file.clone().map(Token::File).or(given.token.clone().map(Token::Text));
        let certificate = given.cert.clone().zip(given.key.clone());
        let own = token.map(Credentials::Token).or(certificate.map(|(cert, key)| Credentials::Certificate(cert, key)));
        if own.is_some() && (self.provider.is_some() || self.scope.is_some()) {
            bail!(Usage("--provider and --scope cannot be used with a token or certificate".into()));
        }
        let (target, name) = self.target(given, &contexts).await?;
        contexts.check(&target, name.as_deref())?;
        let credentials = match own {
            Some(credentials) => credentials,
            None => self.at_provider(&target).await?,
        };
        let context = contexts.log_in(&target, name.as_deref(), credentials).await?;
        out.show(&Row::of(&context, true), |row| {
            let Row { name, cluster, user, token_expires, .. } = row;
            let end = match token_expires {
                _ if row.renews => " The token is renewed automatically.".to_owned(),
                Some(time) => format!(" The token expires at {time}; log in again then."),
                None => String::new(),
            };
            format!("Logged in to {cluster} as {user}. Commands now use the context {name}.{end}")
        })?;
        warn_of_variables(context.name());
        Ok(())
    }

    /// The cluster, once its authority is trusted, and the name for its context.
    async fn target(&self, given: &Discovery, contexts: &Contexts) -> Result<(Target, Option<String>)> {
        let (mut hosts, mut name) = (self.hosts.clone(), given.context.clone());
        if hosts.is_empty() {
            let named = given.addresses.iter().filter(|address| !address.trim().is_empty());
            hosts = named.map(|address| node_address(address)).collect::<Result<_, _>>().map_err(Usage)?;
        } else if !given.addresses.is_empty() && self.is_elsewhere(&given.addresses) == Some(true) {
            bail!(Usage("specify the cluster's host or --connect, not both".into()));
        }
        if hosts.is_empty() {
            let no_host = || Usage("specify a node of the cluster: `moso login HOST`".into());
            let context = contexts.get(&name.or(contexts.current()?).ok_or_else(no_host)?)?;
            (hosts, name) = (context.addresses(), Some(context.name().to_owned()));
            if given.ca.is_none() && self.fingerprint.is_none() {
                return Ok((Target::of_context(&context).await?, name));
            }
        }
        let target = match (&given.ca, self.fingerprint) {
            (Some(ca), fingerprint) => {
                let target = Target::with_ca(hosts, ca).await?;
                if let Some(wanted) = fingerprint.filter(|wanted| !target.fingerprints().contains(wanted)) {
                    bail!("{} contains no CA certificate with the fingerprint {wanted}", ca.display());
                }
                target
            }
            (None, Some(fingerprint)) => Target::with_fingerprint(hosts, fingerprint).await?,
            (None, None) => {
                let found = Target::inspect(hosts).await?;
                if !found.is_known(contexts) {
                    confirm(&found)?;
                }
                found.confirm()
            }
        };
        Ok((target, name))
    }

    async fn at_provider(&self, target: &Target) -> Result<Credentials> {
        let provider = target.provider(self.provider.as_deref())?;
        let issuer = provider.issuer();
        let device = provider.start(self.scope.as_deref()).await?;
        let (address, code) = (device.address(), device.user_code());
        let time = text::span_ms(device.lifetime().as_millis() as u64);
        eprintln!("To log in at {issuer}, open this page in a browser on any machine within {time}:");
        eprintln!("\n    {address}\n\nYour code is {code}. Waiting…");
        Ok(Credentials::Provider(device.finish().await?))
    }
}

/// Asks the user whether the authority is the right one.
fn confirm(found: &Unconfirmed) -> Result<()> {
    let (cluster, fingerprint) = (found.cluster(), found.fingerprint());
    eprintln!(
        "The CA of cluster {cluster} is not yet trusted on this machine. Its SHA-256 fingerprint is\n\n    \
         {fingerprint}\n"
    );
    if !std::io::stdin().is_terminal() {
        bail!(
            "cannot ask for confirmation without a terminal: verify the fingerprint with the cluster's operator and \
             pass it with --fingerprint, or use --ca"
        );
    }
    eprint!("Is this the fingerprint that the cluster's operator gave you? Type yes, or paste their fingerprint: ");
    let mut answer = String::new();
    std::io::stdin().read_line(&mut answer)?;
    let answer = answer.trim().to_lowercase();
    match answer.parse::<Fingerprint>() {
        Ok(pasted) if pasted == fingerprint => Ok(()),
        Ok(_) => bail!("the fingerprints differ: check the address, and tell the operator. No credentials were sent"),
        Err(_) if answer == "yes" || answer == "y" => Ok(()),
        Err(_) => bail!("the CA is not trusted. No credentials were sent"),
    }
}

/// Variables win over the context that the user has just chosen.
fn warn_of_variables(chosen: &str) {
    let value = |name: &str| std::env::var_os(name).filter(|value| !value.is_empty());
    let names = ["MOSO_CONNECT", "MOSO_CA", "MOSO_TOKEN", "MOSO_TOKEN_FILE", "MOSO_CERT", "MOSO_KEY"];
    let mut set: Vec<&str> = names.into_iter().filter(|name| value(name).is_some()).collect();
    set.extend(value("MOSO_CONTEXT").filter(|name| name != chosen).map(|_| "MOSO_CONTEXT"));
    if !set.is_empty() {
        eprintln!("moso: environment variables override the context; to use it, run: unset {}", set.join(" "));
    }
}

#[derive(Debug, Args)]
pub struct Logout {
    /// The context to log out of. Default: the current one.
    name: Option<String>,
}

impl Logout {
    pub async fn run(self, given: &Discovery, out: &Output) -> Result<()> {
        let contexts = Contexts::of_user()?;
        let name = match self.name.or(given.context.clone()) {
            Some(name) => name,
            None => contexts
                .current()?
                .ok_or_else(|| Usage("no context is selected: run `moso context` to list your contexts".into()))?,
        };
        contexts.log_out(&name).await?;
        out.show(&serde_json::json!({ "name": name }), |_| format!("Logged out of {name}."))
    }
}

#[derive(Debug, Subcommand)]
pub enum Context {
    /// List the clusters that you are logged in to; * marks the one that commands use.
    List,
    /// Switch to a different context.
    Use {
        /// Name of the context, or `up` for the local cluster started by `moso up`.
        name: String,
    },
}

#[derive(Default, Serialize)]
struct Row {
    name: String,
    current: bool,
    cluster: String,
    user: String,
    addresses: Vec<String>,
    token_expires: Option<String>,
    renews: bool,
}

impl Row {
    fn of(context: &login::Context, current: bool) -> Row {
        let since = context.token_expires().and_then(|time| time.duration_since(UNIX_EPOCH).ok());
        Row {
            name: context.name().to_owned(),
            current,
            cluster: context.cluster().to_owned(),
            user: context.user().to_owned(),
            addresses: context.addresses(),
            token_expires: since.map(|since| text::time(since.as_secs().saturating_mul(1_000))),
            renews: context.renews(),
        }
    }
}

impl Context {
    pub fn run(self, given: &Discovery, out: &Output) -> Result<()> {
        let contexts = Contexts::of_user()?;
        let Context::Use { name } = self else { return list(&contexts, given, out) };
        contexts.choose(&name)?;
        let source = if name == LOCAL { Source::Local } else { Source::Context(name.clone()) };
        out.show(&serde_json::json!({ "name": name }), |_| format!("Commands now use {source}."))?;
        warn_of_variables(&name);
        Ok(())
    }
}

fn list(contexts: &Contexts, given: &Discovery, out: &Output) -> Result<()> {
    let used = given.settings().ok().map(|settings| settings.source);
    let mut rows = Vec::new();
    for name in contexts.names() {
        match contexts.get(&name) {
            Ok(context) => rows.push(Row::of(&context, used == Some(Source::Context(name)))),
            Err(error) => eprintln!("moso: {error}"),
        }
    }
    let mut local = Discovery::default();
    local.context = Some(LOCAL.to_owned());
    if let Ok(local) = local.settings() {
        let current = used == Some(Source::Local);
        rows.push(Row { name: LOCAL.into(), current, addresses: local.addresses, ..Row::default() });
    }
    out.show(&rows, |rows| {
        let mut table = Table::new(["", "NAME", "CLUSTER", "USER", "TOKEN EXPIRES", "NODES"]);
        for row in rows {
            let end = if row.renews { "auto-renewed" } else { row.token_expires.as_deref().unwrap_or_default() };
            let mark = if row.current { "*" } else { "" };
            table.row([&mark, &row.name, &row.cluster, &row.user, &end, &row.addresses.join(",")]);
        }
        if rows.is_empty() {
            "You are not logged in to any cluster. Run `moso login HOST`.".to_owned()
        } else {
            table.render()
        }
    })?;
    match used {
        Some(Source::Given) => out.note("These contexts are ignored while MOSO_CONNECT is set."),
        _ => Ok(()),
    }
}
