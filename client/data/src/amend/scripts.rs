//! Gives a task the current version of its script.

use super::Amendment;
use super::inputs::is_under;
use crate::environment::pack_if_large;
use crate::environment::script::{self, Found};
use crate::error::Result;
use crate::steps;
use moso_client::v1::TaskView;
use moso_client::{Client, StagedCommand};
use moso_proto::step::Role;
use std::path::Path;

impl Amendment {
    /// Whether a retry would give the task another version of its script.
    pub(super) async fn finds_edited_script(&self, client: &Client, task: &TaskView) -> bool {
        if !StagedCommand::is_body_type(&task.body_type) || !is_owner(client, task) {
            return false;
        }
        // The retry itself reports a task that cannot run again.
        let Ok((work, _)) = steps::work_body(client, task, None).await else { return false };
        work.script.as_ref().is_some_and(|old| self.script(&work).is_some_and(|now| now.digest() != old.digest))
    }

    /// Records the script of a new command or directory, or else one that `is_edited`. Sent files take its place.
    pub(super) fn renew_script(&self, task: &TaskView, work: &mut StagedCommand, is_edited: bool) -> Result<()> {
        let is_relative = |at: usize| work.command.argv.get(at).is_none_or(|word| Path::new(word).is_relative());
        let is_local = work.bundle.is_none() && !work.uses_build && work.command.cwd.is_some();
        let position = script::position(&work.command.argv);
        let has_new_command = self.commands.contains_key(&Role::Work);
        if !self.sent.is_empty() && position.is_none_or(is_relative) {
            work.script = None;
        } else if has_new_command || is_edited || work.script.is_some() && (self.cwd.is_some() || self.is_here) {
            let found = self.script(work);
            if let Some(found) = &found {
                work.is_slurm_array = found.check_directives(&work.command, task.jobs != 1 || work.is_slurm_array)?;
            }
            let is_same_file = |found: &Found| match position.is_none_or(is_relative) {
                true => is_local || work.script.is_some(),
                false => found.is_own() || is_local && work.image.is_none(),
            };
            work.script = found.filter(is_same_file).map(|found| found.record(&work.command));
            pack_if_large(work);
        }
        Ok(())
    }

    fn script(&self, work: &StagedCommand) -> Option<Found> {
        let path = script::path(&work.command, script::position(&work.command.argv)?)?;
        let is_allowed = self.input_roots.as_ref().is_none_or(|roots| roots.iter().any(|root| is_under(&path, root)));
        is_allowed.then(|| Found::of(&work.command))?
    }
}

/// The owner chose the path and can read the copy, so nobody else's retry may read a file for them.
fn is_owner(client: &Client, task: &TaskView) -> bool {
    client.options().tls.is_none() || client.user().is_some_and(|user| user == task.owner)
}
