//! Refuses jobs that would destroy data, run a file's name, or be unable to start.

use crate::error::Result;
use crate::location::Input;
use crate::split::Jobs;
use crate::target::{Merged, Target};
use crate::{overwrite, placeholders};
use moso_client::Command;
use std::sync::Arc;

/// Maximum number of outputs with which a merge command is tried. No command can have the names of so many.
const TRIED_MAX: usize = 200_000;

/// Checks the jobs from `first` on.
pub(crate) async fn work(
    command: &Command,
    jobs: &Arc<Jobs>,
    first: u32,
    target: Option<&Target>,
    merged: Option<&Merged>,
) -> Result<()> {
    if let Some(target) = target {
        target.check_names(jobs)?;
        overwrite::check_outputs(target, jobs, first).await?;
        if let Some(merged) = merged {
            overwrite::check_merged(merged, target, jobs, first == 0).await?;
        }
    }
    placeholders::check(&command.argv, jobs, first, target)
}

/// Tries a merge command with the outputs of these jobs, so that it does not fail only once they have all run.
pub(crate) fn merge(command: &Command, jobs: &Jobs, target: &Target, merged: &Merged) -> Result<()> {
    let names = target.names(jobs, 0).take(TRIED_MAX);
    let outputs: Vec<Input> = names.map(|name| Input::new(target.folder.join(&name), 0)).collect();
    let each = if merged.jobs_per_job == 0 { TRIED_MAX } else { merged.jobs_per_job as usize };
    let file = merged.target.file(0, &[]).to_string();
    let check = |inputs| placeholders::check_length(&placeholders::fill(&command.argv, inputs, Some(&file), 0)?);
    outputs.chunks(each).try_for_each(check).map_err(|error| error.during("cannot merge"))
}
