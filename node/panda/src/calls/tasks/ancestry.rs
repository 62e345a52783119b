//! How a new task relates to its parent, and to the tasks before that in its chain.

use crate::http::args::whole;
use crate::http::reply::Refusal;
use crate::job::body::Body;
use crate::job::body::Source;
use crate::job::params::{self, Params};
use crate::job::parent;
use crate::service::{Call, PandaService};
use crate::task::ClientTask;
use moso_proto::step::Role;
use moso_proto::{Code, TaskId};
use moso_queue::Fault;
use moso_queue::records::plan::feed::Trigger;

/// Maximum number of ancestors that a submission looks up, one after the other. Production chains have about ten tasks.
const ANCESTORS_MAX: usize = 100;

#[derive(Default)]
pub struct Ancestry {
    pub parent: Option<u64>,
    /// The parent, unless it has ended.
    pub live_parent: Option<ClientTask>,
    /// The first input has outputs of the parent.
    pub reads_parent: bool,
    /// The parent, if the task has input and the parent has ended without being `done`.
    pub incomplete_parent: Option<u64>,
    pub note: Option<String>,
    /// How the task's input depends on its parent, if it does.
    pub source: Option<(Source, Trigger)>,
}

impl Ancestry {
    /// Refuses a task whose input would depend on how far its ancestors have got.
    pub async fn of(service: &PandaService, call: &Call, params: &Params) -> Result<Ancestry, Refusal> {
        let Some(id) = call.args.get("parent_tid").and_then(whole) else { return Ok(Ancestry::default()) };
        let parent = ClientTask::load(service, id.unsigned_abs()).await?;
        let parent = parent.ok_or_else(|| Refusal::new(format!("there is no parent task jediTaskID={id}")))?;
        let progress = parent.progress(service).await?;
        let is_live = progress.ended_ms == 0;
        let (mut reads_parent, mut incomplete_parent, mut note) = (false, None, None);
        let body = if_kept(parent.body_of(service, Role::Work).await)?.flatten();
        let source = body.and_then(|body| parent::source(params, &body.params, parent.id));
        let source = source.filter(|(source, _)| source.reads_parent || service.catalogue.is_some());
        if let Some((source, _)) = source {
            note = check_ancestors(service, params, source.reads_parent, parent.id).await?;
        } else if params::items(params).any(params::is_input) {
            incomplete_parent = (!is_live && progress.status != "done").then_some(parent.id);
            if is_live {
                reads_parent = follows(service, params, &parent).await?;
            } else if parent.can_be_followed()
                && let Some(written) = if_kept(parent.params(service).await)?
            {
                reads_parent = parent::is_split_by_outputs(params, &written, parent.id);
            }
            note = check_ancestors(service, params, is_live && reads_parent, parent.id).await?;
        }
        Ok(Ancestry {
            parent: Some(parent.id),
            live_parent: is_live.then_some(parent),
            reads_parent,
            incomplete_parent,
            note,
            source,
        })
    }
}

async fn follows(service: &PandaService, params: &Params, parent: &ClientTask) -> Result<bool, Refusal> {
    let written = parent.params(service).await?;
    if !parent::reads_outputs(params, &written, parent.id)? {
        return Ok(false);
    }
    if !parent.can_be_followed() {
        return Err(Refusal::new(
            "an earlier version of moso has accepted the parent task: submit this task after the parent has \
             ended",
        ));
    }
    Ok(true)
}

/// Checks the tasks before the parent. Returns a note if there are too many.
async fn check_ancestors(
    service: &PandaService,
    params: &Params,
    follows: bool,
    mut id: u64,
) -> Result<Option<String>, Refusal> {
    for _ in 0..ANCESTORS_MAX {
        let Some(next) = if_kept(parent_of(service, id).await)?.flatten() else { return Ok(None) };
        id = next;
        // A task can end before its parent does, so the search goes on after one that has ended.
        if let Some(task) = ClientTask::load(service, id).await?
            && task.progress(service).await?.ended_ms == 0
        {
            parent::check_ancestor(params, follows, &task.params(service).await?, id)?;
        }
    }
    Ok(Some(format!(
        "only the {ANCESTORS_MAX} tasks before the parent were checked: if an earlier one is still writing this \
         task's input, this task will miss the later files"
    )))
}

async fn parent_of(service: &PandaService, id: u64) -> Result<Option<u64>, Fault> {
    let view = service.node.task(TaskId(id)).await?;
    // A foreign body may not name the parent.
    let awaited = Some(view.parent).filter(|&parent| parent > 0).or(view.after.first().copied());
    if awaited.is_some() || view.steps.is_empty() {
        return Ok(awaited);
    }
    Ok(match service.decode(&service.node.finished(TaskId(id), Role::Work, 0..0).await?.body) {
        Some(Body::Task(body)) => body.parent,
        _ => None,
    })
}

/// Returns `None` for what has been deleted since its task ended.
fn if_kept<T>(found: Result<T, Fault>) -> Result<Option<T>, Fault> {
    match found {
        Err(fault) if fault.code == Code::NotFound => Ok(None),
        found => found.map(Some),
    }
}
