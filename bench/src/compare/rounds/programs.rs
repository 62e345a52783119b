//! Runs the programs that users would: `moso worker` at a cluster of three nodes, and Python.

use anyhow::{Context, Result, ensure};
use moso_local::{LocalCluster, LocalOptions};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use tokio::process::{Child, Command};

/// A cluster with the queue `bench`, and one worker.
pub struct Site {
    cluster: LocalCluster,
    program: PathBuf,
    folder: PathBuf,
    worker: Option<Child>,
}

impl Site {
    pub async fn start(folder: &Path, shards: u16, slots: u32, options: &[&str]) -> Result<Site> {
        let cluster =
            LocalCluster::start(LocalOptions { data: Some(folder.into()), shards, ..LocalOptions::default() }).await?;
        let program = std::env::current_exe()?.with_file_name("moso");
        let mut site = Site { cluster, program, folder: folder.to_owned(), worker: None };
        output(&mut site.moso("queue create bench"))
            .await
            .context("`moso` must be in the same directory as `moso-bench`")?;
        let mut worker = site.moso(&format!("worker --queue bench --slots {slots}"));
        site.worker = Some(worker.args(options).stdout(Stdio::null()).stderr(Stdio::null()).spawn()?);
        Ok(site)
    }

    pub fn nodes(&self) -> String {
        self.cluster.addrs().join(",")
    }

    pub fn moso(&self, args: &str) -> Command {
        let mut moso = Command::new(&self.program);
        moso.args(["--connect", &self.nodes()]).args(args.split(' ')).current_dir(&self.folder).kill_on_drop(true);
        // Leaves the user's own `last` task alone.
        moso.env("XDG_RUNTIME_DIR", &self.folder);
        moso
    }

    pub async fn stop(mut self) -> Result<()> {
        if let Some(worker) = &mut self.worker {
            worker.kill().await?;
        }
        Ok(self.cluster.stop().await?)
    }
}

/// Whether `python3` has a module. If not, it says so with the `remedy`.
pub async fn has_module(module: &str, remedy: &str) -> bool {
    let find = format!("import importlib.util as u; assert u.find_spec('{module}').origin");
    let has = output(Command::new("python3").args(["-c", &find])).await.is_ok();
    if !has {
        eprintln!("left out: {remedy}");
    }
    has
}

pub async fn output(command: &mut Command) -> Result<String> {
    let done = command.output().await.with_context(|| format!("{:?}", command.as_std()))?;
    ensure!(done.status.success(), "{:?}: {}", command.as_std(), String::from_utf8_lossy(&done.stderr));
    Ok(String::from_utf8_lossy(&done.stdout).into_owned())
}
