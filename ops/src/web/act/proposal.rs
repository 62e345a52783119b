//! An action from its dry run to its result. It changes only the jobs that the dry run found, and runs at most once.
//!
//! Three things keep other jobs out. The token of the dry run excludes jobs that end later. Live jobs are selected by
//! their IDs or those of their tasks, which excludes later submissions. And because a task can grow, the dry run is
//! repeated just before the action, which is given up if it would now change more jobs.

use crate::format::text;
use crate::web::filter::Filter;
use crate::web::{PageError, Visit};
use bytes::Bytes;
use futures::TryStreamExt as _;
use moso_client::Client;
use moso_data::Amendment;
use moso_proto::v1::act_request::Action;
use moso_proto::v1::{ActReply, ActRequest, Selector};
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use tokio::sync::SetOnce;

/// Maximum number of IDs in one selector, as the cluster has it.
const IDS_MAX: usize = 10_000;
/// Maximum number of live jobs that are listed for one proposal, which takes several seconds.
const LISTED_MAX: usize = 1_000_000;

pub struct Proposal {
    pub filter: Filter,
    /// The action's name, and its priority if it has one.
    pub name: String,
    pub value: String,
    /// What the dry run found.
    pub shown: ActReply,
    /// Only some of the jobs were searched.
    pub is_partial: bool,
    /// The proposal is to retry whole tasks with the present contents of their input files.
    pub accepts_inputs: bool,
    /// The jobs, in parts that each fit into a request, with the tokens of their dry runs.
    parts: Vec<(Selector, Bytes)>,
    is_confirmed: AtomicBool,
    changed: AtomicU64,
    pub outcome: SetOnce<Result<Outcome, PageError>>,
}

pub enum Outcome {
    Done(ActReply),
    /// Nothing was changed, because the action would now change this many jobs.
    Outgrown(u64),
}

impl Proposal {
    /// Finds the jobs, and makes the dry run.
    pub async fn new(visit: &Visit<'_>, filter: Filter, name: &str, value: &str) -> Result<Proposal, PageError> {
        let action = super::action(name, value)?;
        let (selectors, is_partial) = pin(visit, &filter, &action).await?;
        let (mut parts, mut shown) = (Vec::new(), ActReply::default());
        for selector in selectors {
            let last = visit.client.act_with_progress(request(&selector, &action, Bytes::new(), true), drop).await?;
            add(&mut shown, last.result.unwrap_or_default());
            parts.push((selector, last.token));
        }
        let mut accepts_inputs = false;
        if let Some(amendment) = visit.amendment().filter(|_| name == "retry" && is_whole_tasks(&filter)) {
            for &task in filter.tasks() {
                // The dry run has reported a task that cannot be read.
                accepts_inputs |= amendment.finds_changed_inputs(&visit.client, task).await.unwrap_or(false);
            }
        }
        let (name, value) = (name.to_owned(), value.to_owned());
        let (is_confirmed, changed, outcome) = Default::default();
        Ok(Proposal { filter, name, value, shown, is_partial, accepts_inputs, parts, is_confirmed, changed, outcome })
    }

    /// Returns `true` for the first confirmation, which must call [`carry_out`](Self::carry_out).
    pub fn confirm(&self) -> bool {
        !self.is_confirmed.swap(true, Ordering::Relaxed)
    }

    /// The number of jobs that have changed so far. `None`: it has not been confirmed.
    pub fn progress(&self) -> Option<u64> {
        self.is_confirmed.load(Ordering::Relaxed).then(|| self.changed.load(Ordering::Relaxed))
    }

    /// Roughly the memory that it takes.
    pub fn bytes(&self) -> u32 {
        let selectors = self.parts.iter().map(|(selector, _)| selector);
        let ids = selectors.map(|selector| selector.jobs.len() + selector.tasks.len()).sum::<usize>();
        let ids = ids + self.shown.jobs.len() + self.filter.named.len();
        (2_048 + 8 * ids + 2 * self.filter.to_string().len() + self.value.len()) as u32
    }

    /// `action` is the proposed one, with the reason that the visitor has entered since.
    pub async fn carry_out(
        &self,
        client: &Client,
        action: Action,
        amendment: Option<Amendment>,
    ) -> Result<Outcome, PageError> {
        let amendment = amendment.filter(|_| self.accepts_inputs);
        let proposed = super::action(&self.name, &self.value)?;
        let mut jobs = 0;
        for (selector, token) in &self.parts {
            // A retry with an amendment takes no token.
            let token = if amendment.is_some() { Bytes::new() } else { token.clone() };
            jobs += client.act(request(selector, &proposed, token, true)).await?.changed;
        }
        if jobs > self.shown.changed {
            return Ok(Outcome::Outgrown(jobs));
        }
        if amendment.is_some() {
            let request = ActRequest::new(self.filter.selection(), action);
            let reply = moso_actions::retry(client, request, amendment, drop).await.map_err(anyhow::Error::new)?;
            return Ok(Outcome::Done(reply));
        }
        let mut all = ActReply::default();
        for (selector, token) in &self.parts {
            let before = all.changed;
            let progress = move |jobs| self.changed.store(before + jobs, Ordering::Relaxed);
            let last = client.act_with_progress(request(selector, &action, token.clone(), false), progress).await;
            let last = last.map_err(|error| {
                let mut error = PageError::from(error);
                if before > 0 {
                    error.text += &format!("; before that, the action had changed {}", text::counted(before, "job"));
                }
                error
            })?;
            add(&mut all, last.result.unwrap_or_default());
        }
        Ok(Outcome::Done(all))
    }
}

impl Visit<'_> {
    /// What lets a retry accept changed input files. They are accessed with this process's identity, which only the
    /// holder of its key may use freely. `None`: the visitor may not use it at all.
    pub(super) fn amendment(&self) -> Option<Amendment> {
        match self.input_roots {
            _ if self.own => Some(Amendment::default()),
            [] => None,
            roots => Some(Amendment::default().inputs_under(roots.to_vec())),
        }
    }
}

/// Whether the filter has tasks and no other condition.
pub fn is_whole_tasks(filter: &Filter) -> bool {
    let tasks = Selector { tasks: filter.tasks().to_vec(), ..Selector::default() };
    !tasks.tasks.is_empty() && !filter.needs_search() && filter.selection() == tasks
}

/// Selectors that later submissions cannot join. Also returns whether only some of the jobs were searched.
async fn pin(visit: &Visit<'_>, filter: &Filter, action: &Action) -> Result<(Vec<Selector>, bool), PageError> {
    let selector = filter.selection();
    let of_jobs = |ids: &[u64]| Selector { jobs: ids.to_vec(), tasks: Vec::new(), ..selector.clone() };
    let of_tasks = |ids: &[u64]| Selector { tasks: ids.to_vec(), ..selector.clone() };
    if filter.needs_search() {
        let (jobs, is_partial) = visit.search(filter).await?;
        let jobs: Vec<u64> = jobs.iter().map(|job| job.job_id).collect();
        return Ok((jobs.chunks(IDS_MAX).map(of_jobs).collect(), is_partial));
    }
    if selector.is_empty() {
        return Err(PageError::bad_request("this would change every job: specify a filter first"));
    }
    if matches!(action, Action::Retry(_) | Action::Delete(_)) {
        return Ok((vec![selector], false));
    }
    // These also change the task itself, such as its hold or whether it gets further jobs.
    let is_for_tasks = selector.states.is_empty() || matches!(action, Action::Release(_));
    if !selector.jobs.is_empty() || is_for_tasks && !selector.tasks.is_empty() {
        return Ok((vec![selector], false));
    }
    let live = filter.states().into_iter().filter(|state| !state.is_final()).map(|state| state.to_string());
    let states: Vec<String> = live.collect();
    if states.is_empty() {
        return Ok((Vec::new(), false));
    }
    let mut listed = visit.client.stream_jobs(Selector { states, ..selector.clone() });
    let (mut jobs, mut tasks) = (Vec::new(), BTreeSet::new());
    while let Some(job) = listed.try_next().await? {
        jobs.push(job.job_id);
        tasks.insert(job.task_id);
        if jobs.len() > LISTED_MAX {
            return Err(PageError::bad_request(format!(
                "the filter selects more than {} live jobs: select whole tasks, or use the `moso` command",
                text::count(LISTED_MAX)
            )));
        }
    }
    // The cluster changes an array in one step, but would need a record for each job that is named.
    let have_records = filter.states().iter().all(|state| state.is_leased() || state.is_final());
    let selectors = match is_for_tasks || jobs.len() > IDS_MAX && !have_records {
        true => Vec::from_iter(tasks).chunks(IDS_MAX).map(of_tasks).collect(),
        false => jobs.chunks(IDS_MAX).map(of_jobs).collect(),
    };
    Ok((selectors, false))
}

fn request(selector: &Selector, action: &Action, token: Bytes, dry_run: bool) -> ActRequest {
    ActRequest { token, dry_run, ..ActRequest::new(selector.clone(), action.clone()) }
}

fn add(all: &mut ActReply, part: ActReply) {
    all.matched += part.matched;
    all.changed += part.changed;
    all.waiting += part.waiting;
    all.interrupted |= part.interrupted;
    all.jobs.extend(part.jobs.first());
    for refusal in part.refused {
        match all.refused.iter_mut().find(|other| other.reason == refusal.reason) {
            Some(same) => same.jobs += refusal.jobs,
            None => all.refused.push(refusal),
        }
    }
}
