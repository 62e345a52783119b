//! Makes a job run its script as it was at the submission.
//!
//! The file runs in place while its digest matches, so that it finds its neighbours. Otherwise the body's copy runs.

use super::{Stage, blocking, create};
use crate::sandbox::Access;
use moso_client::{Command, Job, StagedCommand};
use moso_data::environment::script::{self, Found};
use moso_data::{Error, Result};
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::Duration;

/// The pauses before each look at the script of a job that has just started. By the last, an interpreter has opened it.
const PAUSES: [Duration; 3] = [Duration::from_millis(250), Duration::from_millis(750), Duration::from_secs(3)];

/// What the looks at a script have shown.
const STARTING: u8 = 0;
const OPENED: u8 = 1;
const REPLACED: u8 = 2;

/// Which file a job runs.
#[derive(Default)]
pub enum Source {
    /// It has no recorded script, or the file is not on this machine.
    #[default]
    Unchecked,
    InPlace(Box<InPlace>),
    /// The copy, because the file with this name has changed.
    Copy(String),
}

pub struct InPlace {
    found: Found,
    position: usize,
    state: AtomicU8,
}

impl Stage<'_> {
    pub(super) async fn prepare_script(&mut self, job: &Job, staged: &StagedCommand) -> Result<()> {
        if staged.is_slurm_array {
            self.command.env.insert("SLURM_ARRAY_TASK_ID".into(), self.index(job));
        }
        let Some(recorded) = &staged.script else { return Ok(()) };
        let (position, has_copy) = (recorded.position, recorded.copy.is_some());
        match self.look(position).await {
            Some(found) if found.digest() != recorded.digest => {
                let name = self.command.argv[position].clone();
                if !has_copy {
                    return Err(Error::Refused(format!(
                        "{name:?} has changed since the submission, and the task has no copy of it: restore the file, \
                         or run the new version with `moso retry {}`",
                        job.task
                    )));
                }
                self.script = Source::Copy(name);
            }
            Some(found) if found.can_start() || !has_copy => {
                self.script = Source::InPlace(Box::new(InPlace { found, position, state: STARTING.into() }));
                return Ok(());
            }
            None if !has_copy => return Ok(()),
            _ => {}
        }
        if self.folders.is_empty() {
            Box::pin(self.stage_in(job, staged)).await?;
        }
        // A sandbox hides the worker's variables, and an inherited environment replaces them.
        if let Ok(own) = std::env::var("PYTHONPATH")
            && !self.inherits
            && self.view.is_none()
        {
            self.command.env.entry("PYTHONPATH".into()).or_insert(own);
        }
        script::use_copy(&mut self.command, recorded, &create(self.folders[0].join("script"))?)
    }

    /// The script as the job would read it now.
    async fn look(&self, position: usize) -> Option<Found> {
        let command = Command { cwd: self.command.cwd.clone(), ..Command::new(&self.command.argv) };
        let path = script::path(&command, position)?;
        self.view.iter().try_for_each(|view| view.check(&path, Access::Read)).ok()?;
        blocking(move || Ok(Found::at(&command, position))).await.ok()?
    }

    /// The script, if it is no longer the one that the job has started with.
    async fn edited(&self, script: &InPlace) -> Option<Found> {
        self.look(script.position).await.filter(|now| now.digest() != script.found.digest())
    }

    /// Completes if the script changes while the job starts, as in a loop that rewrites it after each submission.
    pub async fn script_replaced(&self) {
        if let Source::InPlace(script) = &self.script {
            for pause in PAUSES {
                tokio::time::sleep(pause).await;
                if self.edited(script).await.is_some() {
                    return script.state.store(REPLACED, Ordering::Relaxed);
                }
            }
            script.state.store(OPENED, Ordering::Relaxed);
        }
        std::future::pending().await
    }

    /// Whether a process that has ended may have read another version of its script.
    pub async fn may_have_run_other_script(&self) -> bool {
        let Source::InPlace(script) = &self.script else { return false };
        let state = script.state.load(Ordering::Relaxed);
        let was_read = |now: Found| state == STARTING || script.found.is_still_read_as(&now, &self.command);
        state == REPLACED || self.edited(script).await.is_some_and(was_read)
    }

    /// For the owner of a job that has failed, who may have corrected the script already.
    pub fn script_advice(&self, job: &Job) -> Option<String> {
        let Source::Copy(name) = &self.script else { return None };
        Some(format!("{name:?} ran as it was submitted; `moso retry {}` runs its current version", job.task))
    }
}
