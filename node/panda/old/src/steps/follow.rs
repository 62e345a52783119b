//! Creates and describes the jobs of a task that follows its parent.

use crate::rules::chain::{self, Follower};
use crate::rules::{Old, Rules};
use moso_panda::PandaService;
use moso_panda::foreign::{Read, Refusal, invalid};
use moso_panda::job::body::TaskBody;
use moso_panda::job::needs::Defaults;
use moso_proto::{Code, TaskId};
use moso_queue::Fault;
use moso_queue::records::workflow::slices::{Slice, Unsliced};
use serde_json::Value;

/// What a job reads of its task's parent.
pub struct ParentsInput {
    pub files: Vec<Value>,
    pub slice: Option<Slice>,
    /// The number of the parent's jobs that have written the files.
    pub outputs: u32,
}

pub async fn parents_input(service: &PandaService, job: u64, body: &TaskBody) -> Result<ParentsInput, Fault> {
    let Read { jobs, slice } = service.fetch_read(job).await?;
    // Without its slice, the job would read other jobs' events too.
    if slice.is_none() && !Old::of(body).rules.is_v0_3() {
        return Err(Fault::new(Code::Unavailable, format!("the input of job {job} is not known yet: try again")));
    }
    let files = Follower::of(&body.params).job_files(&jobs, slice).map_err(invalid)?;
    Ok(ParentsInput { files, slice, outputs: jobs.len() as u32 })
}

/// Makes the body that of one job. Returns `false` if the job's share of the parent's outputs has none that it reads.
pub async fn load_input(service: &PandaService, job: u64, index: u32, body: &mut TaskBody) -> Result<bool, Fault> {
    if !Old::of(body).follows {
        return Ok(true);
    }
    let ParentsInput { files, slice, .. } = parents_input(service, job, body).await?;
    let has_files = !files.is_empty();
    *body = Old { inputs: Some(files), slice, ..Old::of(body).clone() }.into_body(std::mem::take(body));
    if has_files {
        chain::check_job(body, index).map_err(invalid)?;
    }
    Ok(has_files)
}

/// Reads pages of the parent's reports until they fill at least one slice, or there are no more.
pub async fn propose_slices(
    service: &PandaService,
    task: TaskId,
    body: &TaskBody,
    due: Unsliced,
) -> Result<(), Refusal> {
    let (follower, parent) = (Follower::of(&body.params), TaskId(due.parent.unwrap_or_default()));
    let (mut outputs, mut unread) = (Vec::new(), due.from.output..due.outputs);
    loop {
        let page = service.node.final_outputs(parent, unread.clone()).await?;
        for job in service.specs_of(&page).await? {
            outputs.push(follower.files(&job, Rules::V0_4)?.iter().map(|file| follower.size(file)).collect());
        }
        unread.start += page.jobs.len() as u32;
        let limits = follower.limits(Defaults::of(&service.view()).input_bytes);
        let sliced = limits.slice(due.from, &outputs, due.is_last && unread.is_empty());
        if unread.is_empty() || !sliced.slices.is_empty() {
            return Ok(service.node.sliced(task, due.role, sliced).await?);
        }
    }
}
