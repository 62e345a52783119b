//! `moso backup`: saves a cluster's state in a folder, from which `moso-node restore` creates a new cluster.

mod create;
mod folder;

use crate::cli::output::{Output, Table};
use crate::format::text;
use crate::format::text::fields;
use anyhow::{Result, bail};
use clap::Subcommand;
use moso_client::Client;
use moso_node::data_tools::restore::{missing_uploads, verify_states};
use moso_node::data_tools::uploads::lacking_uploads;
use moso_proto::backup::Backup as List;
use std::path::{Path, PathBuf};

/// Maximum number of tasks that an error names.
const NAMED_MAX: usize = 20;

#[derive(Debug, Subcommand)]
pub enum Backup {
    /// Back up the running cluster. Shards are copied at different times, and the cluster's configuration last. Each
    /// task is consistent with its jobs, and every upload, queue, share and user that they refer to is included.
    Create {
        /// New or empty directory.
        dir: PathBuf,
    },
    /// Check that a backup can be restored. Reads every file and record; needs no cluster.
    Verify {
        /// Directory of the backup.
        dir: PathBuf,
    },
    /// Show what a backup contains; needs no cluster.
    Show {
        /// Directory of the backup.
        dir: PathBuf,
    },
}

impl Backup {
    pub fn needs_cluster(&self) -> bool {
        matches!(self, Backup::Create { .. })
    }

    /// Runs a command that needs no cluster.
    pub fn run(&self, out: &Output) -> Result<()> {
        match self {
            Backup::Show { dir } => out.show(&folder::read(dir)?, show),
            Backup::Verify { dir } => {
                let list = folder::read(dir)?;
                folder::warn_if_open(dir);
                let mut wrong = folder::verify(dir, &list);
                if wrong.is_empty() {
                    // The checksums also match a table that was already damaged when it was copied.
                    wrong.extend(verify_states(dir, &list)?.iter().map(ToString::to_string));
                }
                if !wrong.is_empty() {
                    bail!("{} is damaged or incomplete:\n{}", dir.display(), wrong.join("\n"));
                }
                if let Some(missing) = missing_uploads(dir)? {
                    tracing::warn!("{missing}");
                } else {
                    check_uploads(dir, &list)?;
                }
                out.show(&list, |list| {
                    let files: usize = list.parts.iter().map(|part| part.files.len()).sum();
                    format!("{}, {}: complete and undamaged\n", text::counted(files, "file"), text::bytes(bytes(list)))
                })
            }
            Backup::Create { .. } => unreachable!("it needs a cluster"),
        }
    }

    pub async fn run_on_cluster(self, client: &Client, out: &Output) -> Result<()> {
        match self {
            Backup::Create { dir } => out.show(&create::create(client, &dir, out).await?, show),
            other => other.run(out),
        }
    }
}

fn check_uploads(dir: &Path, list: &List) -> Result<()> {
    let lacking = Vec::from_iter(lacking_uploads(dir, list)?);
    if !lacking.is_empty() {
        bail!(
            "{} can be restored, but it lacks uploaded files of {}, whose jobs would fail: {}. Make a \
             new backup",
            dir.display(),
            text::plural(lacking.len(), "task or schedule", "tasks or schedules"),
            lacking[..lacking.len().min(NAMED_MAX)].join(", ")
        );
    }
    Ok(())
}

fn bytes(list: &List) -> u64 {
    list.parts.iter().map(|part| part.bytes()).sum()
}

fn show(list: &List) -> String {
    let sum = |of: fn(&moso_proto::backup::BackupShard) -> u64| list.parts.iter().map(of).sum::<u64>().to_string();
    let head = fields([
        ("cluster", &list.cluster),
        ("created", &text::time(list.time_ms)),
        ("shards", &list.shards),
        ("live jobs", &sum(|part| part.live_jobs)),
        ("ended jobs", &sum(|part| part.ended_jobs)),
        ("objects", &sum(|part| part.objects)),
        ("size", &text::bytes(bytes(list))),
    ]);
    let mut table =
        Table::new(["SHARD", "INDEX", "TERM", "TAKEN", "LIVE", "TASKS", "ENDED", "FILES", "SIZE", "DIGEST"]);
    for part in &list.parts {
        table.row([
            &match part.shard {
                0 => "0 meta".into(),
                shard => shard.to_string(),
            },
            &part.index,
            &part.term,
            &text::time(part.time_ms),
            &part.live_jobs,
            &part.tasks,
            &part.ended_jobs,
            &part.files.len(),
            &text::bytes(part.bytes()),
            &part.digest,
        ]);
    }
    format!("{head}\n{}", table.render())
}
