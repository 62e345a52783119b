//! `moso ca` and `moso token`: a cluster's certificates and tokens.

use crate::cli::input;
use crate::cli::output::Output;
use anyhow::Result;
use clap::{Args, Subcommand};
use moso_client::proto::grant::{Grants, Role};
use moso_local::ca::{self, Authority};
use serde_json::json;
use std::path::{Path, PathBuf};
use std::time::Duration;

#[derive(Debug, Subcommand)]
pub enum Ca {
    /// Create a cluster's certificate authority in a new directory. It signs certificates and tokens: keep the
    /// directory safe.
    Init {
        #[arg(value_name = "DIR")]
        folder: PathBuf,
        /// Name of the cluster, as in the nodes' configuration.
        #[arg(long)]
        cluster: String,
    },
    /// Create or renew a node's certificate. A running node loads the renewed certificate automatically.
    Node {
        #[arg(value_name = "DIR")]
        folder: PathBuf,
        /// Number of the node.
        #[arg(value_parser = clap::value_parser!(u32).range(1..))]
        node: u32,
        /// Host name or IP address at which clients reach the node; may be repeated.
        #[arg(long = "host", required = true)]
        hosts: Vec<String>,
        /// Days until the certificate expires.
        #[arg(long, default_value_t = 365, value_parser = clap::value_parser!(u32).range(1..=3_650))]
        days: u32,
    },
    /// Create or renew the certificate for the web UI (`moso web`).
    Web {
        #[arg(value_name = "DIR")]
        folder: PathBuf,
        /// Host name or IP address at which browsers reach the web UI; may be repeated.
        #[arg(long = "host", required = true)]
        hosts: Vec<String>,
        /// Days until the certificate expires.
        #[arg(long, default_value_t = 365, value_parser = clap::value_parser!(u32).range(1..=3_650))]
        days: u32,
    },
    /// Create a certificate for a user or a worker.
    User {
        #[arg(value_name = "DIR")]
        folder: PathBuf,
        /// User name. Jobs submitted with this certificate belong to this user.
        name: String,
        #[command(flatten)]
        grants: GrantArgs,
        /// Days until the certificate expires.
        #[arg(long, default_value_t = 365, value_parser = clap::value_parser!(u32).range(1..=3_650))]
        days: u32,
    },
    /// Rotate the key for worker sessions. Only the new and the previous key are kept. Copy the file to all nodes
    /// afterwards.
    SessionKey {
        #[arg(value_name = "DIR")]
        folder: PathBuf,
    },
}

#[derive(Debug, Args)]
pub struct GrantArgs {
    /// Group for which the user may submit; may be repeated.
    #[arg(long = "group", value_name = "GROUP")]
    groups: Vec<String>,
    /// Role to grant: submitter, worker:QUEUE,… (or worker:*), production:GROUP or operator; may be repeated. Default:
    /// submitter.
    #[arg(long = "role", value_name = "ROLE", value_parser = str::parse::<Role>)]
    roles: Vec<Role>,
}

impl GrantArgs {
    fn to(&self, user: &str) -> Grants {
        let roles = if self.roles.is_empty() { vec![Role::Submitter] } else { self.roles.clone() };
        Grants { user: user.to_owned(), groups: self.groups.clone(), roles }
    }
}

impl Ca {
    pub fn run(&self, out: &Output) -> Result<()> {
        match self {
            Ca::Init { folder, cluster } => {
                let authority = Authority::init(folder, cluster)?;
                out.show(&json!({ "folder": folder, "cluster": authority.cluster(), "ca": authority.ca() }), |_| {
                    format!(
                        "created the certificate authority of {cluster} in {dir}\n\
                         next: run `moso ca node {dir} 1 --host HOST`, and add these settings to \
                         the node's configuration:\n\
                         tls_ca = \"ca.pem\"  tls_cert = \"node-1.pem\"  tls_key = \"node-1.key\"\n\
                         token_keys = \"token-keys.json\"  session_keys = \"session-keys.json\"",
                        dir = folder.display()
                    )
                })
            }
            Ca::Node { folder, node, hosts, days } => {
                let pair = Authority::open(folder)?.node(*node, hosts, *days)?;
                show(out, &pair.cert, &pair.key)
            }
            Ca::Web { folder, hosts, days } => {
                let pair = Authority::open(folder)?.web(hosts, *days)?;
                show(out, &pair.cert, &pair.key)
            }
            Ca::User { folder, name, grants, days } => {
                let pair = Authority::open(folder)?.user(grants.to(name), *days)?;
                show(out, &pair.cert, &pair.key)
            }
            Ca::SessionKey { folder } => {
                let authority = Authority::open(folder)?;
                let number = authority.new_session_key()?;
                out.show(&json!({ "key": number, "file": authority.session_keys() }), |_| {
                    format!("added key {number} to {}: copy the file to all nodes", authority.session_keys().display())
                })
            }
        }
    }
}

fn show(out: &Output, cert: &Path, key: &Path) -> Result<()> {
    out.show(&json!({ "cert": cert, "key": key }), |_| format!("{}\n{}", cert.display(), key.display()))
}

#[derive(Debug, Subcommand)]
pub enum Token {
    /// Create a token, and print it or write it to a file. Anyone who has the token can use its rights until it
    /// expires.
    Create {
        /// Directory created by `moso ca init`.
        #[arg(long = "ca-dir", value_name = "DIR")]
        folder: PathBuf,
        /// User name. Jobs submitted with this token belong to this user.
        #[arg(long)]
        user: String,
        #[command(flatten)]
        grants: GrantArgs,
        /// Days until the token expires.
        #[arg(long, default_value_t = 30, value_parser = clap::value_parser!(u32).range(1..=3_650), conflicts_with = "lifetime")]
        days: u32,
        /// Time until the token expires, such as 12h.
        #[arg(long = "for", value_parser = input::duration, value_name = "TIME")]
        lifetime: Option<Duration>,
        /// Write the token to this file, readable only by you.
        #[arg(long, value_name = "FILE")]
        file: Option<PathBuf>,
    },
}

impl Token {
    pub fn run(&self, out: &Output) -> Result<()> {
        let Token::Create { folder, user, grants, days, lifetime, file } = self;
        let lifetime = lifetime.unwrap_or(Duration::from_secs(24 * 3600) * *days);
        let token = Authority::open(folder)?.token(grants.to(user), lifetime)?;
        match file {
            None => out.show(&json!({ "token": token }), |_| token.clone()),
            Some(path) => {
                ca::private(path, &format!("{token}\n"))?;
                out.show(&json!({ "file": path }), |_| path.display().to_string())
            }
        }
    }
}
