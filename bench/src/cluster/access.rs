//! How the users of a local cluster reach it. In a secure cluster, each has only the role that they need.

use anyhow::{Context, Result, ensure};
use moso_client::{Client, ClientOptions, TlsOptions, Token};
use moso_local::LocalCluster;
use moso_proto::Secret;
use moso_proto::grant::{Grants, Role};
use serde::{Deserialize, Serialize};
use std::ffi::OsStr;
use std::path::PathBuf;
use std::time::{Duration, Instant};
use tokio::process::Command;

const TOKEN_LIFETIME: Duration = Duration::from_secs(30 * 86_400);

#[derive(Clone, Serialize, Deserialize)]
pub struct Access {
    pub addresses: Vec<String>,
    /// The CA certificate and a token.
    credentials: Option<(PathBuf, String)>,
}

impl Access {
    /// For a user who is in a group of the same name.
    pub fn new(cluster: &LocalCluster, user: &str, role: Role) -> Result<Access> {
        Access::with(cluster, Grants { user: user.into(), groups: vec![user.into()], roles: vec![role] })
    }

    pub fn with(cluster: &LocalCluster, grants: Grants) -> Result<Access> {
        let credentials = match cluster.credentials() {
            Some(secure) => Some((secure.ca.clone(), secure.authority()?.token(grants, TOKEN_LIFETIME)?)),
            None => None,
        };
        Ok(Access { addresses: cluster.addrs(), credentials })
    }

    /// For the owner of the bench's own tasks.
    pub fn submitter(cluster: &LocalCluster) -> Result<Access> {
        Access::new(cluster, "bench", Role::Submitter)
    }

    pub fn worker(cluster: &LocalCluster) -> Result<Access> {
        Access::new(cluster, "site", Role::Worker(vec!["*".into()]))
    }

    /// A client with the default options.
    pub async fn client(&self) -> Result<Client> {
        self.client_with(ClientOptions::default()).await
    }

    pub async fn client_with(&self, mut options: ClientOptions) -> Result<Client> {
        if let Some((ca, token)) = self.credentials.clone() {
            options.tls = Some(TlsOptions { ca, ..TlsOptions::default() });
            options.token = Some(Token::Text(Secret::new(token)));
        }
        Client::connect_with(self.addresses.clone(), options).await.context("cannot connect to the cluster")
    }

    /// Prepares a `moso` command, without the settings that this process has for other clusters.
    pub fn command(&self, moso: impl AsRef<OsStr>) -> Command {
        let mut command = Command::new(moso);
        command
            .env_clear()
            .envs(std::env::vars_os().filter(|(name, _)| !name.as_encoded_bytes().starts_with(b"MOSO_")));
        command.env("MOSO_CONNECT", self.addresses.join(",")).kill_on_drop(true);
        if let Some((ca, token)) = &self.credentials {
            command.env("MOSO_CA", ca).env("MOSO_TOKEN", token);
        }
        command
    }
}

/// Prepares an operator's `moso` command.
pub fn operator_command(cluster: &LocalCluster) -> Result<Command> {
    Ok(Access::new(cluster, "operator", Role::Operator)?.command(program("moso")?))
}

/// A program in the same folder as this one.
pub fn program(name: &str) -> Result<PathBuf> {
    let path = std::env::current_exe().context("cannot find the path of moso-bench")?.with_file_name(name);
    ensure!(path.exists(), "{} is missing: build it first", path.display());
    Ok(path)
}

/// Runs a command, which must succeed, and returns its run time in seconds.
pub async fn timed(command: &mut Command) -> Result<f64> {
    let started = Instant::now();
    let done = command.kill_on_drop(true).output().await.context("cannot run the program")?;
    let said = String::from_utf8_lossy(&done.stderr);
    ensure!(done.status.success(), "{:?}: {}: {said}", command.as_std().get_program(), done.status);
    Ok(started.elapsed().as_secs_f64())
}
