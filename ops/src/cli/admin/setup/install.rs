//! `moso cluster install`: puts the files of a node, a worker or the pages in place on this machine.

use crate::cli::output::Output;
use crate::setup::files::{ETC, Files, Service};
use crate::setup::install::{Installed, Options, install};
use anyhow::{Context, Result};
use clap::Args;
use serde_json::json;
use std::path::PathBuf;

#[derive(Debug, Args)]
pub struct Install {
    /// The `hosts/HOST`, `worker` or `web` directory created by `moso cluster init`. Delete this copy afterwards.
    folder: PathBuf,
    /// Also start the node or the web UI, now and at each boot.
    #[arg(long)]
    start: bool,
    /// Overwrite files even if they were edited on the host, are newer or belong to another cluster, and accept an
    /// unexpectedly empty or non-empty data directory.
    #[arg(long)]
    overwrite: bool,
    /// Let the worker run all users' jobs without a sandbox, so that they can read each other's files and its token.
    /// Later installations keep this choice.
    #[arg(long)]
    no_isolate: bool,
    /// Require existing data, because this node has been started before.
    #[arg(long, hide = true)]
    has_run: bool,
}

impl Install {
    pub fn run(self, out: &Output) -> Result<()> {
        let files = match self.folder.to_str() {
            // From `moso cluster deploy`.
            Some("-") => Files::new(
                serde_json::from_reader(std::io::stdin()).context("expected the files as JSON on standard input")?,
            )?,
            _ => Files::read(&self.folder)?,
        };
        let options = Options {
            start: self.start,
            overwrite: self.overwrite,
            has_run: self.has_run,
            no_isolate: self.no_isolate,
        };
        let Installed { name, changed, is_update, started, needs_restart, isolation } = install(&files, &options)?;
        let result = json!({ "folder": ETC, "changed": changed, "started": started, "isolation": isolation });
        out.show(&result, |_| {
            let done = match changed[..] {
                [] => format!("{ETC} is up to date"),
                _ => format!("installed in {ETC}: {}", changed.join(", ")),
            };
            let done = isolation.iter().fold(done, |done, isolation| format!("{done}\n{isolation}"));
            let next = match files.service {
                _ if needs_restart => {
                    let restart =
                        format!("the settings have changed: restart {name} if it was running, one machine at a time");
                    match files.service {
                        Service::Node => {
                            format!("{restart}. If the nodes run 0.5 or earlier, stop them all before you start any")
                        }
                        _ => restart,
                    }
                }
                _ if started => format!("{name} is running"),
                _ if is_update => return done,
                Service::Worker => format!("start a worker with `systemctl enable --now {name}QUEUE`"),
                _ => format!("start it with `systemctl enable --now {name}`"),
            };
            format!("{done}\n{next}")
        })
    }
}
