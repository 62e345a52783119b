//! Finds unfinished tasks that write the same files as a new task, and differ only in their inherited variables.
//!
//! Such tasks may replace each other's outputs, and the file system shows no sign of that until one has written some.

use crate::error::Result;
use crate::manifest::Manifest;
use crate::steps;
use crate::target::{Target, Targets};
use moso_client::v1::{Selector, TaskView};
use moso_client::{Client, StagedCommand};

/// Maximum number of recent tasks that are listed. In a shell loop, the previous task is among the newest.
const LISTED_MAX: u32 = 32;
/// Maximum number of tasks whose bodies are read, because each adds a call to the submission.
const COMPARED_MAX: usize = 4;

/// Warns of such a task. This is only advice, so tasks that cannot be read are skipped.
pub(super) async fn warn(client: &Client, body: &StagedCommand, targets: &Targets) {
    if body.inherited.is_none() || shareable(targets).is_empty() {
        return;
    }
    let Ok((mut tasks, _)) = client.newest_tasks(Selector::default(), LISTED_MAX).await else { return };
    tasks.retain(|task| task.ended_ms == 0 && StagedCommand::is_body_type(&task.body_type));
    tasks.truncate(COMPARED_MAX);
    for task in tasks {
        if let Ok(Some(target)) = shared(client, &task, body, targets).await {
            let (id, file) = (task.task_id, target.folder.join(&target.name));
            tracing::warn!(
                "task {id} has not ended and also writes {file}, with the same command but different environment \
                 variables, so the tasks will replace each other's results. To keep both, give each submission its \
                 own --output, --stdout and --stderr. To keep only the new results, run `moso kill {id}`"
            );
            return;
        }
    }
}

/// A target that both tasks write, if only their inherited variables differ.
async fn shared(client: &Client, task: &TaskView, body: &StagedCommand, targets: &Targets) -> Result<Option<Target>> {
    let (other, _) = steps::work_body(client, task, None).await?;
    if other.digest != body.digest
        || (&other.inherited, &other.packed_variables) == (&body.inherited, &body.packed_variables)
    {
        return Ok(None);
    }
    let Some(manifest) = Manifest::of(client, task).await? else { return Ok(None) };
    let theirs = shareable(manifest.targets());
    Ok(shareable(targets).into_iter().find(|target| theirs.contains(target)))
}

/// The targets whose file names another task can have too.
fn shareable(targets: &Targets) -> Vec<Target> {
    let mut streams = targets.of_streams();
    streams.retain(|target| !target.name.contains("{task}") && !target.name.contains("{job}"));
    let merged = targets.merged.iter().map(|merged| &merged.target);
    targets.of_work().chain(merged).cloned().chain(streams).collect()
}
