//! Refuses jobs that would destroy data, run a file's name, or be unable to start.

use crate::error::{Result, blocking, refuse};
use crate::location::{Input, Location};
use crate::overwrite::Writer;
use crate::split::Jobs;
use crate::target::{Merged, Target, Targets};
use crate::{overwrite, placeholders};
use moso_client::{Command, StagedCommand};
use std::collections::HashSet;
use std::path::Path;
use std::sync::Arc;

/// Maximum number of outputs with which a merge command is tried. No command can have the names of so many.
const TRIED_MAX: usize = 200_000;
/// Larger files in a command are not searched for the name of a variable, bytes.
const SCRIPT_BYTES_MAX: u64 = 1 << 20;

/// Checks the jobs from `first` on.
pub(crate) async fn work(body: &StagedCommand, jobs: &Arc<Jobs>, first: u32, targets: &Targets) -> Result<()> {
    check_skips(&body.command, jobs, first).await?;
    let writer = Writer::of(body);
    for (number, target) in targets.of_work().enumerate() {
        target.check_names(jobs)?;
        overwrite::check_outputs(target, jobs, first, writer).await?;
        for other in targets.of_work().take(number) {
            check_apart(&other.folder, other.names(jobs, 0), target, jobs, "two outputs")?;
        }
        if let Some(merged) = &targets.merged {
            let names = merged.names(jobs.count).into_iter();
            check_apart(&merged.target.folder, names, target, jobs, "a job and the merge")?;
        }
    }
    if let Some(merged) = &targets.merged {
        let known = if first == 0 { 0 } else { merged.names(first).len() };
        overwrite::check_names(&merged.target.folder, merged.names(jobs.count), known, jobs, writer).await?;
    }
    if !targets.streams.is_empty() {
        let (jobs, targets) = (jobs.clone(), targets.clone());
        blocking(move || overwrite::check_stream_names(&targets, &jobs, first, writer)).await?;
    }
    placeholders::check(body, jobs, first, targets)
}

/// Refuses jobs from `first` on that share a file, if their command cannot tell which part of it is theirs.
async fn check_skips(command: &Command, jobs: &Jobs, first: u32) -> Result<()> {
    const VARIABLE: &str = "MOSO_SKIP_EVENTS";
    // If earlier jobs share files, the command has passed this check where its script was at hand.
    let is_new = jobs.events.iter().position(|events| events.skip > 0).is_some_and(|job| job >= first as usize);
    if !is_new || command.argv.iter().any(|word| word.contains("{skip}") || word.contains(VARIABLE)) {
        return Ok(());
    }
    let folder = Path::new(command.cwd.as_deref().unwrap_or("."));
    let files: Vec<_> =
        command.argv.iter().flat_map(|text| text.split_whitespace()).map(|word| folder.join(word)).collect();
    blocking(move || {
        let scripts = files
            .iter()
            .filter(|path| path.metadata().is_ok_and(|found| found.is_file() && found.len() <= SCRIPT_BYTES_MAX));
        if !scripts
            .filter_map(|path| std::fs::read(path).ok())
            .any(|text| String::from_utf8_lossy(&text).contains(VARIABLE))
        {
            refuse!(
                "jobs that share an input file would process the same events, because the command does not say where \
                 to begin: pass {{skip}} to it, or start it with `env {VARIABLE}={{skip}}` if it reads that variable"
            );
        }
        Ok(())
    })
    .await
}

/// Refuses names in a folder that the jobs also give to their outputs in a target.
fn check_apart(
    folder: &Location,
    names: impl Iterator<Item = String>,
    target: &Target,
    jobs: &Jobs,
    who: &str,
) -> Result<()> {
    // Files of Rucio are named within their scope, whatever their dataset.
    if overwrite::is_same_folder(folder, &target.folder) || folder.join("x") == target.folder.join("x") {
        let names: HashSet<String> = names.collect();
        if let Some(name) = target.names(jobs, 0).find(|name| names.contains(name)) {
            refuse!("{who} would both write {}: give one of them another name or directory", folder.join(&name));
        }
    }
    Ok(())
}

/// Tries a merge command with the outputs of these jobs, so that it does not fail only once they have all run.
pub(crate) fn merge(command: &Command, jobs: &Jobs, target: &Target, merged: &Merged) -> Result<()> {
    let own = Targets { output: Some(merged.target.clone()), ..Targets::default() };
    placeholders::check_words(&command.clone().into(), true, &[], &own)
        .map_err(|error| error.during("cannot merge"))?;
    let names = target.names(jobs, 0).take(TRIED_MAX);
    let outputs: Vec<Input> = names.map(|name| Input::new(target.folder.join(&name), 0)).collect();
    let each = if merged.jobs_per_job == 0 { TRIED_MAX } else { merged.jobs_per_job as usize };
    let file = merged.target.file(0, &[]).to_string();
    let check = |inputs| placeholders::check_length(&placeholders::fill(&command.argv, inputs, Some(&file), 0)?);
    outputs.chunks(each).try_for_each(check).map_err(|error| error.during("cannot merge"))
}
