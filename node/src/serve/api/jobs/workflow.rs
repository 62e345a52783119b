//! Gathers the facts for the admission of a task with steps, and takes it to its shard.

use super::JobsApi;
use crate::local_shards::calls::{Keep, SubmitUnique};
use crate::serve::api::{check, fingerprint};
use moso_proto::step::Role;
use moso_proto::{Code, ShardId, v1};
use moso_queue::Fault;
use moso_queue::leader::admission::{AdmittedTask, TaskExtras, Upstream, admit_task, capacity, stored};
use moso_queue::leader::rights::Principal;
use moso_queue::records::command::{Command, SubmitWorkflow};
use moso_queue::records::workflow::FILES_MAX;
use prost::Message as _;

/// Maximum number of tasks that are read to find the start of a chain.
const CHAIN_TASKS_MAX: usize = 16;

impl JobsApi {
    pub(crate) async fn submit_workflow(
        &self,
        who: &Principal,
        task: v1::SubmitRequest,
        extras: TaskExtras,
    ) -> Result<v1::SubmitReply, Fault> {
        let _reserved = self.reserve(task.encoded_len())?;
        let content = fingerprint::content(&stored::encode(&task));
        let (id, meta) = (task.submission_id.clone(), self.fetch_prerequisites(who, &task).await?);
        let upstream = match task.steps.as_ref().and_then(|steps| steps.parent) {
            Some(parent) => Some(self.upstream(parent.task_id).await?),
            None => None,
        };
        let has_key = task.steps.as_ref().is_some_and(|steps| !steps.key.is_empty());
        let (is_unique, any_files) = (has_key && !extras.shares_key, extras.any_files || who.operator);
        let admitted = admit_task(task, extras, upstream.as_ref(), self.facts(who, &meta));
        let AdmittedTask { command: mut submit, initial_jobs } = admitted.map_err(|why| self.rejected(who, why))?;
        submit.work.content = content;
        for target in &submit.options.notify {
            self.router.node_state.setup().notifier.check(target).map_err(|why| Fault::new(Code::Forbidden, why))?;
        }
        self.check_dependencies(submit.build.as_ref().unwrap_or(&submit.work)).await?;
        let (shard, class) = (self.shard_for(&id, &submit).await?, &submit.work.class);
        self.check_shard_capacity(shard, &meta).map_err(|full| capacity::with_key_advice(full, &submit.options.key))?;
        self.check_failed_payloads(&class.owner, &meta)?;
        self.charge(who, &meta, (&class.owner, &class.group), initial_jobs)?;
        let files = submit.options.files.drain(..).map(String::from).collect();
        submit.options.files = self.keep_files(files, shard, (!any_files).then_some(&*class.owner)).await?;
        let command = Command::SubmitWorkflow(Box::new(submit)).to_bytes().into();
        let reply = match is_unique {
            true => self.router.write(shard.0, &SubmitUnique { command }).await?,
            false => self.router.submit(shard.0, command).await?,
        };
        self.submitted(shard, reply)
    }

    /// A key must lead to its task. A follower goes to its parent, so that every backup has both at the same moment.
    async fn shard_for(&self, id: &[u8], submit: &SubmitWorkflow) -> Result<ShardId, Fault> {
        let SubmitWorkflow { work, options, .. } = submit;
        Ok(match options.parent {
            _ if !options.key.is_empty() => self.shard_of_key(&work.class.owner, &options.key),
            Some(parent) => ShardId(self.job_shard(parent.task)?.0),
            None => self.shard_of_submission(id).await?,
        })
    }

    async fn upstream(&self, id: u64) -> Result<Upstream, Fault> {
        let view = self.task(id).await?;
        Ok(Upstream { is_watched: self.is_watched(view.clone()).await, view })
    }

    /// Whether a task, or one of the first tasks that it follows, watches for files.
    async fn is_watched(&self, mut task: v1::TaskView) -> bool {
        for _ in 0..CHAIN_TASKS_MAX {
            if task.steps.iter().any(|step| step.step == Role::Watch.name()) {
                return true;
            }
            let Ok(parent) = self.task(task.parent).await else { break };
            task = parent;
        }
        false
    }

    /// Tells the shards of stored files that a workflow in `shard` is about to keep them. Without an `owner`, they may be
    /// anybody's.
    pub(super) async fn keep_files(
        &self,
        names: Vec<String>,
        shard: ShardId,
        owner: Option<&str>,
    ) -> Result<Vec<Box<str>>, Fault> {
        if names.len() > FILES_MAX {
            return Err(Fault::new(
                Code::TooLarge,
                format!("too many files: {} (the maximum is {FILES_MAX})", names.len()),
            ));
        }
        let keep = async |name: String| {
            let keep = Keep {
                owner: owner.map(str::to_owned),
                for_ms: self.upload_life_ms / 2,
                shard: Some(shard.0),
                task: None,
            };
            match self.router.keep_blob(check::name("a file's name", &name)?, keep).await? {
                Some(blob) => Ok(blob.name),
                None => Err(Fault::new(Code::NotFound, format!("you have no file named {name:?}: upload it again"))),
            }
        };
        futures::future::try_join_all(names.into_iter().map(keep)).await
    }
}
