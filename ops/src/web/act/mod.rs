//! Actions on jobs. A GET shows what an action would change, a POST confirms exactly that, and a further GET shows the
//! progress and the result. No page of these repeats anything when it is loaded again.

mod proposal;

use super::filter::{Filter, SEARCHED, address};
use super::{PageError, PageRequest, Visit, see_other, show};
use crate::format::text;
use askama::Template;
use axum::http::StatusCode;
use axum::response::Response;
use moka::future::Cache;
use moka::policy::EvictionPolicy;
use moso_proto::v1::act_request::Action;
use moso_proto::v1::{ActReply, Delete, Hold, Kill, Release, Retry, SetPriority};
use moso_proto::v1::{ListRequest, Selector};
use proposal::{Outcome, Proposal, is_whole_tasks};
use rand::RngExt as _;
use serde::Serialize;
use std::sync::Arc;
use std::time::Duration;

/// How long a proposal or its result is kept after it was last looked at.
const KEPT: Duration = Duration::from_hours(1);
/// Maximum memory of all proposals. The largest takes 8 MB, and most take 2 KiB.
const BYTES_MAX: u64 = 64 << 20;
/// A confirmation waits this long for the result, so that only long actions show their progress.
const QUICK: Duration = Duration::from_secs(1);

const INPUTS_ACCEPTED: &str =
    "Input files have changed since the submission. Their jobs run again with the current contents.";
const INPUTS_KEPT: &str = "If you have repaired an input file, run `moso retry` on the whole task to accept it.";

/// The proposals by their IDs, which cannot be guessed.
pub struct Proposals(Cache<String, Arc<Proposal>>);

impl Proposals {
    pub fn new() -> Proposals {
        let cache = Cache::builder().time_to_idle(KEPT).max_capacity(BYTES_MAX).eviction_policy(EvictionPolicy::lru());
        Proposals(cache.weigher(|_, proposal: &Arc<Proposal>| proposal.bytes()).build())
    }

    async fn get(&self, id: &str) -> Result<Arc<Proposal>, PageError> {
        let text = "this action is no longer known, because an hour has passed or the web UI has restarted: look at \
                    the jobs, and choose the action again if they still need it";
        self.0.get(id).await.ok_or_else(|| PageError::new(StatusCode::NOT_FOUND, text))
    }
}

#[derive(Clone, Copy, Default, PartialEq, Serialize)]
#[serde(rename_all = "lowercase")]
enum Step {
    /// The visitor must choose a priority, on which the number of jobs depends.
    #[default]
    Choose,
    Confirm,
    Running,
    Done,
    /// Nothing was changed, because the action would now change more jobs than it showed.
    Outgrown,
}

#[derive(Default, Template, Serialize)]
#[template(path = "act.html")]
pub struct Act {
    step: Step,
    /// What a confirmation must send.
    id: String,
    /// The jobs, as in the form.
    line: String,
    action: String,
    value: String,
    /// The number of jobs that the dry run would have changed.
    shown: u64,
    reply: ActReply,
    notes: Vec<&'static str>,
    /// The page from which the action probably came, and its name.
    #[serde(skip)]
    back: (String, &'static str),
}

impl Act {
    fn of(filter: &Filter, action: &str, value: &str) -> Act {
        let back = match (&filter.selector.jobs[..], filter.tasks()) {
            _ if action == "delete" || !filter.failure.is_empty() => {
                (Filter { failure: String::new(), ..filter.clone() }.at("/failures"), "failures")
            }
            ([job], []) => (format!("/job/{job}"), "job"),
            ([], [task]) => (format!("/task/{task}"), "task"),
            _ => (filter.at("/jobs"), "jobs"),
        };
        Act { line: filter.to_string(), action: action.into(), value: value.into(), back, ..Act::default() }
    }

    /// Such as `retry 5 jobs`.
    fn order(&self) -> String {
        let jobs = text::counted(self.shown, "job");
        match &*self.action {
            "priority" => format!("set the priority of {jobs} to {}", self.value),
            action => format!("{action} {jobs}"),
        }
    }

    fn heading(&self) -> String {
        match self.step {
            Step::Choose => "Change the priority".into(),
            Step::Confirm if self.shown == 0 => "No job would change".into(),
            Step::Confirm => format!("{}?", show::capitalized(&self.order())),
            Step::Running => format!("In progress: {}", self.order()),
            Step::Done => {
                let done = if self.action == "delete" { "deleted" } else { "changed" };
                format!("Done: {} {done}", text::counted(self.reply.changed, "job"))
            }
            Step::Outgrown => "Nothing was changed".into(),
        }
    }
}

/// Shows what an action would do, or with the field `id`, what has become of it.
pub async fn page(visit: &Visit<'_>, ask: &PageRequest) -> Result<Act, PageError> {
    let id = ask.field("id");
    if !id.is_empty() {
        return describe(visit, id, &*visit.proposals.get(id).await?).await;
    }
    let (filter, name, value) = (visit.filter(ask).await?, ask.field("action"), ask.field("value"));
    if name == "priority" && value.is_empty() {
        return Ok(Act::of(&filter, name, value));
    }
    let proposal = Arc::new(Box::pin(Proposal::new(visit, filter, name, value)).await?);
    let id = format!("{:032x}", rand::rng().random::<u128>());
    visit.proposals.0.insert(id.clone(), proposal.clone()).await;
    describe(visit, &id, &proposal).await
}

/// Starts the proposed action with the rights of the visitor, unless it has been confirmed before.
pub async fn confirm(visit: &Visit<'_>, ask: &PageRequest) -> Result<Response, PageError> {
    let id = ask.field("id");
    let proposal = visit.proposals.get(id).await?;
    let value = if proposal.name == "hold" { ask.field("reason") } else { &proposal.value };
    let action = action(&proposal.name, value)?;
    if proposal.confirm() {
        let (proposal, replies) = (proposal.clone(), visit.replies.clone());
        let (client, amendment) = (visit.client.clone(), visit.amendment());
        // The action must be completed even if the browser or a proxy stops waiting for it.
        tokio::spawn(Box::pin(async move {
            let outcome = proposal.carry_out(&client, action, amendment).await;
            replies.forget();
            let _ = proposal.outcome.set(outcome);
        }));
    }
    let _ = tokio::time::timeout(QUICK, proposal.outcome.wait()).await;
    Ok(see_other(address("/act", [("id", id)])))
}

async fn describe(visit: &Visit<'_>, id: &str, proposal: &Proposal) -> Result<Act, PageError> {
    let so_far = |changed| ActReply { changed, ..ActReply::default() };
    let (step, mut reply) = match (proposal.outcome.get(), proposal.progress()) {
        (Some(Err(error)), _) => return Err(error.clone()),
        (Some(Ok(Outcome::Done(reply))), _) => (Step::Done, reply.clone()),
        (Some(Ok(Outcome::Outgrown(jobs))), _) => (Step::Outgrown, ActReply { matched: *jobs, ..so_far(0) }),
        (None, Some(changed)) => (Step::Running, so_far(changed)),
        (None, None) => (Step::Confirm, proposal.shown.clone()),
    };
    for refusal in &mut reply.refused {
        refusal.example = example_job(visit, &proposal.filter, refusal.example).await.unwrap_or(0);
    }
    let mut notes = Vec::from_iter(proposal.is_partial.then_some(SEARCHED));
    notes.extend(proposal.filter.has_older_tasks.then_some(show::OLDER_TASKS));
    if step == Step::Confirm && proposal.shown.changed > 0 {
        notes.extend(consequence(visit, proposal).await);
    }
    let page = Act::of(&proposal.filter, &proposal.name, &proposal.value);
    Ok(Act { step, id: id.into(), shown: proposal.shown.changed, reply, notes, ..page })
}

/// What the visitor should know before confirming.
async fn consequence(visit: &Visit<'_>, proposal: &Proposal) -> Option<&'static str> {
    match &*proposal.name {
        "start" => Some(
            "The jobs would start now, even if they are held or wait for a start time, a retry, other tasks, scouts \
             or their input.",
        ),
        "delete" => Some("The jobs would be deleted with their payloads and returned values. This cannot be undone."),
        "rerun" => {
            Some("Finished jobs replace their outputs. The merges and downstream jobs that have read these run again.")
        }
        "retry" if proposal.accepts_inputs => Some(INPUTS_ACCEPTED),
        // All input files have been looked at, and none has changed.
        "retry" if visit.own && is_whole_tasks(&proposal.filter) => None,
        "retry" => {
            let job = visit.job(*proposal.shown.jobs.first()?).await.ok()?;
            (!visit.files(&job).await.ok()??.inputs.is_empty()).then_some(INPUTS_KEPT)
        }
        _ => None,
    }
}

/// The job that a refusal's example stands for. The cluster gives the ID of a task if it refuses its jobs together.
async fn example_job(visit: &Visit<'_>, filter: &Filter, id: u64) -> Option<u64> {
    if visit.job(id).await.is_ok() {
        return Some(id);
    }
    let named = visit.existing_jobs(filter.selector.jobs.iter().copied()).await;
    if let Some(job) = named.iter().find(|job| job.task_id == id) {
        return Some(job.job_id);
    }
    let selector = Some(Selector { tasks: vec![id], states: filter.selection().states, ..Default::default() });
    let page = visit.list_jobs(ListRequest { selector, limit: 1, ..ListRequest::default() }).await.ok()?;
    page.jobs.first().map(|job| job.job_id)
}

/// The action with this name. `value` is the reason for a hold, or the new priority.
fn action(name: &str, value: &str) -> Result<Action, PageError> {
    Ok(match name {
        "retry" | "rerun" => Action::Retry(Retry { attempts: 0, finished: name == "rerun" }),
        "delete" => Action::Delete(Delete::default()),
        "kill" => Action::Kill(Kill::default()),
        "hold" => Action::Hold(Hold { reason: value.to_owned() }),
        "release" | "start" => Action::Release(Release { now: name == "start" }),
        "priority" => {
            let range = |_| PageError::bad_request("the priority must be a whole number from -10000 to 10000");
            Action::Priority(SetPriority { priority: value.parse().map_err(range)? })
        }
        _ => {
            let names = "the action must be kill, hold, release, start, retry, rerun, priority or delete";
            return Err(PageError::bad_request(names));
        }
    })
}
