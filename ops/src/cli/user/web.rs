//! `moso web`.

use crate::cli::output::Output;
use crate::web::{Oidc, PAGES, Pair, Site};
use anyhow::{Result, bail};
use clap::Args;
use moso_client::Client;
use std::net::SocketAddr;
use std::path::PathBuf;

#[derive(Debug, Args)]
pub struct Web {
    /// Address to listen on. Without --tls-cert, pages are served in plain text, and only on this machine.
    #[arg(long, default_value_t = PAGES, value_name = "IP:PORT")]
    listen: SocketAddr,
    /// Certificate for browsers (PEM), with its chain, such as that of `moso ca web`. A renewed one is loaded at once.
    #[arg(long, value_name = "FILE", requires = "tls_key")]
    tls_cert: Option<PathBuf>,
    /// Private key of the certificate (PEM).
    #[arg(long, value_name = "FILE", requires = "tls_cert")]
    tls_key: Option<PathBuf>,
    /// Address at which browsers find these pages, such as `https://moso.example.org`. Default: as --listen says.
    #[arg(long, value_name = "URL")]
    url: Option<String>,
    #[command(flatten)]
    oidc: Oidc,
    /// Folder of the history of ended jobs, or s3://BUCKET/KEY. Default: that of the cluster, if it is on this machine.
    #[arg(long, env = "MOSO_HISTORY", value_name = "LOCATION")]
    history: Option<PathBuf>,
}

impl Web {
    pub async fn run(self, client: Client, out: &Output) -> Result<()> {
        let pair = self.tls_cert.zip(self.tls_key).map(|(cert, key)| Pair { cert, key });
        if pair.is_none() && !self.listen.ip().is_loopback() {
            bail!("{} is not on this machine: give --tls-cert and --tls-key, or listen on 127.0.0.1", self.listen);
        }
        let site = Site::bind_as(self.listen, client, self.history, (pair, self.url, self.oidc)).await?;
        out.show(&serde_json::json!({ "address": site.address() }), |_| format!("{}\n", site.address()))?;
        site.serve().await
    }
}
