//! Makes the new bodies of a task's steps, and checks them as at a submission.

use super::Amendment;
use crate::environment;
use crate::error::{Result, blocking, refuse};
use crate::manifest::Manifest;
use crate::split::Jobs;
use crate::target::Targets;
use crate::{bundle, check, placeholders, steps};
use bytes::Bytes;
use moso_client::v1::TaskView;
use moso_client::{Client, Command, StagedCommand};
use moso_proto::step::Role;
use std::collections::BTreeMap;
use std::sync::Arc;

#[derive(Default)]
pub(super) struct Bodies {
    pub changed: BTreeMap<Role, StagedCommand>,
    /// The work's previous body, if it changes.
    pub replaces: Bytes,
    /// The stored files that the task keeps from now on, if they change.
    pub files: Vec<String>,
}

/// Whether workers might ignore a part of this body under the step's current type.
pub(super) fn needs_new_type(task: &TaskView, role: Role, body: &StagedCommand) -> bool {
    match role {
        Role::Work if task.body_type == Command::BODY_TYPE => *body != StagedCommand::from(body.command.clone()),
        Role::Work => task.body_type != StagedCommand::BODY_TYPE,
        // The task's view does not tell the types of its other steps.
        _ => true,
    }
}

impl Amendment {
    pub(super) fn changes_environment(&self) -> bool {
        !self.env.is_empty() || self.cwd.is_some() || self.is_here
    }

    pub(super) async fn bodies(
        &self,
        client: &Client,
        task: &TaskView,
        manifest: Option<Bytes>,
        retry: bool,
    ) -> Result<Bodies> {
        let is_edited = retry && self.finds_edited_script(client, task).await;
        if manifest.is_none()
            && !is_edited
            && self.sent.is_empty()
            && self.commands.is_empty()
            && !self.changes_environment()
            && !self.overwrites
        {
            return Ok(Bodies::default());
        }
        let (before, stored) = steps::work_body(client, task, None).await?;
        let mut work = before.clone();
        work.overwrites |= self.overwrites && work.digest.is_some();
        self.store_files(client, task, &mut work, manifest).await?;
        self.set_environment(task.task_id, &mut work)?;
        let commands = self.step_commands(client, task, &before, &work).await?;
        let mut bodies = Bodies::default();
        if !commands.is_empty() || self.cwd.is_some() || self.parameters.is_some() {
            bodies.changed = self.checked(client, task, &mut work, commands).await?;
        }
        self.renew_script(task, &mut work, is_edited)?;
        let digest = |body: &StagedCommand| body.script.as_ref().map(|script| script.digest);
        let is_changed = !self.sent.is_empty()
            || work.command != before.command
            || self.commands.contains_key(&Role::Build)
            || self.changes_environment()
            || self.parameters.is_some()
            || digest(&work) != digest(&before);
        work.is_revised |= is_changed && work.variant.is_some();
        if let Some(merge) = bodies.changed.get_mut(&Role::Merge) {
            merge.is_revised = work.is_revised || self.commands.contains_key(&Role::Merge) && work.variant.is_some();
        }
        if (&work.manifest, &work.bundle) != (&before.manifest, &before.bundle) && !task.steps.is_empty() {
            bodies.files = work.manifest.iter().chain(&work.bundle).cloned().collect();
        }
        if work != before || self.commands.contains_key(&Role::Work) {
            bodies.changed.insert(Role::Work, work);
            bodies.replaces = stored;
        }
        Ok(bodies)
    }

    /// Stores the files that are sent and a new manifest, and names them in the body of the work.
    async fn store_files(
        &self,
        client: &Client,
        task: &TaskView,
        work: &mut StagedCommand,
        manifest: Option<Bytes>,
    ) -> Result<()> {
        let (id, is_plain) = (task.task_id, task.steps.is_empty());
        if !self.sent.is_empty() {
            let old = match &work.bundle {
                Some(name) => Some(client.get_file(name, 0, bundle::BYTES_MAX as u64).await?),
                None => None,
            };
            if let Some(directory) = work.command.cwd.take_if(|_| old.is_none() && !work.uses_build) {
                work.fills_cwd = false;
                tracing::warn!("the jobs will run in a copy of the uploaded files, and no longer in {directory:?}");
            }
            let paths = self.sent.clone();
            let pack = move || old.map_or_else(|| bundle::pack(&paths), |old| bundle::repack(&old, &paths));
            let name = client.put_file(blocking(pack).await?).await?.name;
            if is_plain {
                client.keep_file(&name, id).await?;
            }
            work.bundle = Some(name);
        }
        if let Some(manifest) = manifest {
            if work.manifest.as_ref().is_some_and(|name| !task.files.contains(name)) {
                refuse!("task {id} was extended or changed while this change was being made: try again");
            }
            work.manifest = Some(client.put_file(manifest).await?.name);
        }
        Ok(())
    }

    fn set_environment(&self, id: u64, work: &mut StagedCommand) -> Result<()> {
        work.command.env.extend(self.env.clone());
        if self.is_here {
            environment::inherit(work);
        }
        let runs_in_copy = work.bundle.is_some() || work.uses_build;
        match &self.cwd {
            Some(_) if runs_in_copy => refuse!(
                "cannot change the directory of task {id}, because its jobs run in a copy of its uploaded or built \
                 files: add the files that they need with --send"
            ),
            Some(directory) => work.command.cwd = Some(directory.clone()),
            None if self.is_here && !runs_in_copy && !work.fills_cwd => {
                work.command.cwd = Some(environment::directory()?)
            }
            None if self.is_here && runs_in_copy => tracing::warn!(
                "the jobs of task {id} get your environment, but still run in a copy of its uploaded or built files: \
                 to run them in your directory, submit a new task"
            ),
            None => {}
        }
        Ok(())
    }

    /// The new commands, and the current ones of a build or merge that must follow a change of the work.
    async fn step_commands(
        &self,
        client: &Client,
        task: &TaskView,
        before: &StagedCommand,
        work: &StagedCommand,
    ) -> Result<BTreeMap<Role, Command>> {
        let mut commands = BTreeMap::new();
        for (&role, argv) in &self.commands {
            commands.insert(role, steps::checked(Command::new(argv))?);
        }
        // A merge that already has files looks up the work's current ones when it runs.
        let has_new_files = work.bundle != before.bundle;
        for (role, must_follow) in
            [(Role::Build, has_new_files), (Role::Merge, has_new_files && before.bundle.is_none() || self.overwrites)]
        {
            if !(must_follow || self.changes_environment()) || !steps::has(task, role) || commands.contains_key(&role) {
                continue;
            }
            // Whatever a step does not set itself, it takes from the work.
            let mut command = steps::step_command(client, task, role).await?;
            command.env.retain(|name, _| !self.env.contains_key(name));
            command.cwd.take_if(|_| work.command.cwd != before.command.cwd);
            commands.insert(role, command);
        }
        Ok(commands)
    }

    /// Completes and checks the work, and returns the bodies of the other steps that have a command.
    async fn checked(
        &self,
        client: &Client,
        task: &TaskView,
        work: &mut StagedCommand,
        mut commands: BTreeMap<Role, Command>,
    ) -> Result<BTreeMap<Role, StagedCommand>> {
        let (mut jobs, mut targets, mut has_inputs) = (Jobs::default(), Targets::default(), work.reads_outputs);
        if let Some(name) = &work.manifest {
            let manifest = Manifest::open(client, name).await?;
            (jobs, targets) = (Jobs { count: task.jobs, ..manifest.jobs().await? }, manifest.targets().clone());
            has_inputs |= manifest.has_inputs();
        }
        let (row, jobs) = (jobs.parameters.row(0), Arc::new(jobs));
        if let Some(command) = commands.remove(&Role::Work) {
            work.command.argv = command.argv;
            work.fills |= placeholders::check_words(work, has_inputs, &row, &targets)?;
        }
        if self.cwd.is_some() {
            work.fills_cwd = placeholders::fills_cwd(self.cwd.as_deref(), has_inputs, &row);
        }
        if self.parameters.is_some() {
            work.seed.map_or(Ok(()), |_| jobs.parameters.check_numbers())?;
            // No job counts as new, because most outputs exist already. Workers check those that they replace.
            check::work(work, &jobs, jobs.count, &targets).await?;
        }
        placeholders::check(work, &jobs, 0, &targets)?;
        let mut bodies = BTreeMap::new();
        for (role, command) in commands {
            let body = match (role, targets.output.as_ref().zip(targets.merged.as_ref())) {
                (Role::Build, _) => steps::build_body(work, &command),
                (Role::Merge, Some((target, merged))) => {
                    check::merge(&command, &jobs, target, merged)?;
                    steps::merge_body(work, &command, merged)
                }
                (Role::Merge, None) => {
                    refuse!("cannot determine where task {} writes its merged output: submit a new task", task.task_id)
                }
                _ => refuse!("the {} step does not run a command", role.name()),
            };
            bodies.insert(role, body);
        }
        Ok(bodies)
    }
}
