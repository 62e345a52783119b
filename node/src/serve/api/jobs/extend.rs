//! Adds jobs to a task.

use super::JobsApi;
use crate::coordination::router::unknown;
use crate::local_shards::calls::ExtendTask;
use crate::serve::api::{check, fingerprint};
use moso_proto::object::kind;
use moso_proto::{Code, JobId, ShardId, v1};
use moso_queue::Fault;
use moso_queue::leader::admission::extension::Extension;
use moso_queue::leader::control::TaskSummary;
use moso_queue::leader::control::amend::{self, replaced, site_needs};
use moso_queue::leader::rights::Principal;
use moso_queue::leader::rights::start::{Start, Way};
use moso_queue::leader::upstream::resume;
use moso_queue::records::command::{Amend, Command, Extend, Reply, Revision};
use prost::Message as _;

impl JobsApi {
    /// `of_panda`: PanDA's API asks, which knows how its tasks are split, and changes their steps so.
    pub(crate) async fn extend_request(
        &self,
        who: &Principal,
        request: v1::ExtendRequest,
        of_panda: Option<moso_panda::Extension>,
    ) -> Result<v1::SubmitReply, Fault> {
        let bytes = request.encode_to_vec();
        let _reserved = self.reserve(bytes.len())?;
        let (submission, content) = (check::submission_id(&request.submission_id)?, fingerprint::content(&bytes));
        let (shard, task) = self.job_shard(request.task_id)?;
        let view = self.task(request.task_id).await?;
        let meta = self.router.meta_with(&[(kind::QUEUE, &view.queue)]).await?;
        let watch_job = match request.watch_job_id {
            0 => None,
            id => Some(self.job(id, false).await?),
        };
        let extension =
            Extension { request: &request, task: &view, watch_job: watch_job.as_ref(), by_panda: of_panda.is_some() };
        let who = &extension.admit(self.facts(who, &meta)).map_err(|why| self.rejected(who, why))?;
        let by_watch = watch_job.map(|job| (JobId(job.job_id).seq(), request.watch_attempt));
        let v1::ExtendRequest { task_id, jobs, from, body, files, replaces, near, dropped, changed_jobs, .. } = request;
        let near = check::near(near, jobs)?;
        let queue = meta.queue(&view.queue).ok_or_else(|| unknown(kind::QUEUE, &view.queue))?;
        let (control, mut summary) = (self.control(who), TaskSummary::from(&view));
        let moso_panda::Extension { steps, if_ended_with, fed } = of_panda.clone().unwrap_or_default();
        let (site_needs, outdated) = (site_needs(&steps), amend::changed_jobs(&summary, &changed_jobs)?);
        let steps = control.step_changes(&mut summary, steps, Way::Extend).await?;
        let waits = of_panda.is_some() && meta.is_offline(queue, self.clock.wall_ms());
        let mut start = Start { queue: (!waits).then_some(queue), ..summary.ownership.start(Way::Extend) };
        if by_watch.is_some() {
            // The files to come belong to the task that was accepted, also if an operator has preferred it since.
            (start.priority, start.share) = (None, None);
        }
        // The watch is a live job too, so waiting may not help it. It takes fewer files if it is told that they are too many.
        let fewer = |fault: Fault| match fault.code {
            Code::Busy if by_watch.is_some() && jobs > 1 => Fault::new(Code::TooLarge, fault.message),
            _ => fault,
        };
        self.may_start(who, &meta, &start, jobs).map_err(fewer)?;
        self.check_shard_capacity(ShardId(shard), &meta)?;
        let files = control.new_files(&summary, files, of_panda.is_some()).await?;
        let mut amend = Amend {
            steps,
            files,
            replaces: replaced(&summary, &replaces),
            by_watch,
            near,
            if_ended_with,
            site_needs,
            fed: fed.map(Box::new),
            dropping: dropped.map(|dropped| Box::new(dropped.into())),
            outdated,
            revision: of_panda.is_none().then(Revision::default),
            ..Amend::default()
        };
        amend.inputs = request.inputs.map(check::input_sizes).transpose()?;
        let amend = (amend != Amend::default()).then(|| Box::new(amend));
        let extend = Extend { submission, content, task, from, jobs, body, amend, ..Extend::default() };
        let command = Command::Extend(Box::new(extend)).to_bytes();
        match self.router.write(shard, &ExtendTask { command: command.into() }).await? {
            Reply::Submitted { task: before, jobs, repeated } => {
                self.count_submission(jobs, repeated);
                let outdates = !changed_jobs.is_empty();
                if outdates {
                    // If this fails, the shard's leader does it.
                    let _ = resume::remake(&*self.router, task_id, false).await;
                }
                // The node that took the first call may have failed before it came here.
                if summary.is_workflow && (summary.has_ended || repeated || outdates) {
                    self.resume_followers(task_id).await;
                }
                Ok(v1::SubmitReply {
                    task_id,
                    first_job_id: ShardId(shard).id(before + 1),
                    jobs,
                    repeated,
                    duplicate: false,
                })
            }
            other => Err(Fault::new(Code::Internal, format!("unexpected response when extending the task: {other:?}"))),
        }
    }
}
