//! The finished jobs whose outputs a job reads.

use super::JobsApi;
use crate::local_shards::calls::{Batch, GetFinished, GetInputBatch};
use moso_proto::pilot;
use moso_proto::v1;
use moso_queue::Fault;
use moso_queue::leader::rights::{Principal, hide_variables};
use moso_queue::records::workflow::slices::Slice;
use std::sync::Weak;

impl JobsApi {
    /// For the job's owner, and for the workers of its queue while it is leased.
    pub(in crate::serve) async fn inputs_for(
        &self,
        who: &Principal,
        request: v1::InputsRequest,
    ) -> Result<v1::Inputs, Fault> {
        // The task whose variables the caller may see. The inputs may be those of another owner's task.
        let mut open_task = None;
        if !who.is_anyone() {
            let job = self.job(request.job_id, false).await?;
            if !who.may_read_inputs(&job) {
                let text = format!(
                    "user {} may not read the inputs of job {}: it belongs to {}, and is not running in a queue that \
                     the caller works for",
                    who.user, job.job_id, job.owner
                );
                return Err(self.guard.forbid(who, "body of a job", text));
            }
            open_task = (who.may_supply_code(&job.owner) || who.is_worker_of(&job)).then_some(job.task_id);
        }
        let mut inputs = self.inputs(request).await?.0;
        if !who.operator && open_task != Some(inputs.task_id) {
            hide_variables(&mut inputs.body);
        }
        if let Some(panda) = self.panda.get().and_then(Weak::upgrade).filter(|_| inputs.body_type == pilot::BODY_TYPE) {
            Box::pin(panda.name_outputs(&mut inputs)).await?;
        }
        Ok(inputs)
    }

    pub(crate) async fn inputs(
        &self,
        v1::InputsRequest { job_id, skip }: v1::InputsRequest,
    ) -> Result<(v1::Inputs, Option<Slice>), Fault> {
        let mut batch = self.batch_of(job_id).await?;
        let (total, slice) = (batch.jobs.count(), batch.slice.take());
        let next = batch.jobs.iter().flatten().nth(skip as usize);
        batch.jobs.remove(0..next.unwrap_or(u32::MAX));
        Ok((v1::Inputs { total, ..self.finished(batch).await? }, slice))
    }

    /// The finished jobs whose outputs a job reads.
    pub(crate) async fn batch_of(&self, job_id: u64) -> Result<Batch, Fault> {
        let (shard, job) = self.job_shard(job_id)?;
        self.router.query(shard, &GetInputBatch { job }).await
    }

    /// The first jobs of a batch.
    pub(crate) async fn finished(&self, batch: Batch) -> Result<v1::Inputs, Fault> {
        let (shard, _) = self.job_shard(batch.task)?;
        self.router.query(shard, &GetFinished { batch }).await
    }
}
