//! `moso cluster deploy`: runs `moso cluster install` on other machines.

use crate::cli::exit::Usage;
use crate::cli::output::Output;
use crate::setup::files::WORKER_TOKEN;
use crate::setup::folder::{self, Folder};
use crate::setup::remote::{self, Target, everywhere};
use crate::setup::{host, upgrade};
use anyhow::{Result, bail};
use clap::Args;
use moso_proto::grant::is_name;
use std::path::PathBuf;

#[derive(Debug, Args)]
pub struct Deploy {
    /// Directory created by `moso cluster init`.
    folder: PathBuf,
    /// Node hosts to deploy to. Default: all of them, plus the worker and web UI hosts of earlier deployments.
    #[arg(value_delimiter = ',', value_parser = host::parse, value_name = "HOST")]
    hosts: Vec<String>,
    /// Machines to install the worker files on. Start workers there with `systemctl enable --now moso-worker@QUEUE`.
    #[arg(long, value_delimiter = ',', value_parser = host::parse, value_name = "HOST,…")]
    workers: Vec<String>,
    /// Queues from which these machines may take jobs. Each machine gets a token for them, which later deployments keep.
    #[arg(long = "queue", short, value_delimiter = ',', requires = "workers", value_parser = queue_name, value_name = "QUEUE,…")]
    queues: Vec<String>,
    /// Let these machines run all users' jobs without a sandbox, so that they can read each other's files and the
    /// worker's token. Later deployments keep this choice.
    #[arg(long, requires = "workers")]
    no_isolate: bool,
    /// Machine to run the web UI on.
    #[arg(long, value_parser = host::parse, value_name = "HOST")]
    web: Option<String>,
    /// Overwrite files even if they were edited on the host, are newer or belong to another cluster, and accept an
    /// unexpectedly empty or non-empty data directory.
    #[arg(long)]
    overwrite: bool,
    /// Only install the files, for example to restore a backup before the nodes start.
    #[arg(long)]
    no_start: bool,
    #[command(flatten)]
    ssh: Ssh,
}

#[derive(Debug, Args)]
pub struct Ssh {
    /// Remote shell command, such as 'ssh -l root -p 2222'. The remote account must be root or have passwordless sudo.
    #[arg(long, default_value = "ssh", value_name = "COMMAND")]
    ssh: String,
}

fn queue_name(text: &str) -> Result<String, &'static str> {
    is_name(text).then(|| text.to_owned()).ok_or("expected printable characters without spaces")
}

impl Ssh {
    pub fn send_all(&self, targets: &[Target], options: &[&str]) -> Result<()> {
        remote::send_all(&self.ssh, targets, options)
    }
}

impl Deploy {
    pub async fn run(self, out: &Output) -> Result<()> {
        let folder = Folder::open(&self.folder)?;
        let targets = self.targets(&folder)?;
        for (host, config) in folder.nodes()? {
            let pem = moso_fs::text::read(folder.of_host(&host).join("node.pem")).unwrap_or_default();
            let own = moso_local::ca::certificates_in(&pem).unwrap_or_default().into_iter().next();
            let missing = config.own_member().zip(own).map(|(member, own)| folder::missing_hosts(member, &own.hosts));
            if let Some(name) = missing.unwrap_or_default().first() {
                bail!(
                    "the certificate of node {} is not valid for {name}: run `moso cluster renew` first",
                    config.node
                );
            }
        }
        if let Some(steps) = upgrade::steps(&folder).await? {
            if !self.no_start {
                bail!("{steps}\n\nNothing was changed. To copy the files without starting anything, use --no-start");
            }
            eprintln!("moso: {steps}");
        }
        self.issue_tokens(&folder)?;
        let options = [
            (!self.no_start).then_some("--start"),
            self.overwrite.then_some("--overwrite"),
            self.no_isolate.then_some(remote::NO_ISOLATE),
        ];
        self.ssh.send_all(&targets, &options.into_iter().flatten().collect::<Vec<_>>())?;
        out.show(&targets, |_| "All files are installed. Run `moso doctor` to check the cluster.".to_owned())
    }

    fn issue_tokens(&self, folder: &Folder) -> Result<()> {
        let workers = folder.of_workers();
        for host in &self.workers {
            if !self.queues.is_empty() {
                folder.allow_queues(host, &self.queues)?;
            } else if !folder::host_token(&workers, host).exists() && !workers.join(WORKER_TOKEN).exists() {
                return Err(Usage(format!("specify the queues from which {host} may take jobs with --queue")).into());
            }
        }
        Ok(())
    }

    fn targets(&self, folder: &Folder) -> Result<Vec<Target>> {
        if self.hosts.is_empty() && self.workers.is_empty() && self.web.is_none() {
            return everywhere(folder);
        }
        let nodes = folder.nodes()?;
        if let Some(host) = self.hosts.iter().find(|host| nodes.iter().all(|(known, _)| known != *host)) {
            bail!(
                "{host} has no directory in {}: create one with `moso cluster add-host`",
                folder.path.join("hosts").display()
            );
        }
        if let Some(host) = &self.web {
            let pem = moso_fs::text::read(folder.of_web().join("web.pem")).unwrap_or_default();
            let names = moso_local::ca::certificates_in(&pem).unwrap_or_default().into_iter().flat_map(|one| one.hosts);
            let names: Vec<_> = names.collect();
            if !names.contains(host) {
                eprintln!(
                    "moso: browsers must reach {host} as {} to match the web UI's certificate",
                    names.join(" or ")
                );
            }
        }
        let target = |host: &String, folder| Target { host: host.clone(), folder };
        let nodes = self.hosts.iter().map(|host| target(host, folder.of_host(host)));
        let workers = self.workers.iter().map(|host| target(host, folder.of_workers()));
        Ok(nodes.chain(workers).chain(self.web.iter().map(|host| target(host, folder.of_web()))).collect())
    }
}
