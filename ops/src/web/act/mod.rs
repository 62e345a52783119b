//! Actions on jobs. The visitor sees how many jobs match before anything happens.

use super::{PageError, PageRequest, Visit, show};
use askama::Template;
use moso_proto::v1::DeleteRequest;
use moso_proto::v1::act_request::Action;
use moso_proto::v1::bulk_request::Action as Bulk;
use moso_proto::v1::{ActReply, ActRequest, AgainRequest, Hold, Release, Selector, SetPriority};
use serde::Serialize;

const INPUTS_ACCEPTED: &str =
    "Input files have changed since the submission. Their jobs run again with the current contents.";
const INPUTS_KEPT: &str = "If you have repaired an input file, run `moso retry` on the whole task to accept it.";
const ONLY_NEWEST: &str = "Only the newest 1,000 jobs were searched for this error. To change all of them, use the \
                           groups of failures on the queue's page.";
const REMADE: &str = "Finished jobs replace their outputs. The merges and downstream jobs that have read these \
                      run again.";

#[derive(Template, Serialize)]
#[template(path = "act.html")]
pub struct Acted {
    /// The jobs, as in the form.
    line: String,
    action: String,
    value: String,
    /// `false`: the page shows what would happen.
    done: bool,
    reply: ActReply,
    /// What a retry does about changed input files, or what follows from a rerun.
    #[serde(skip_serializing_if = "str::is_empty")]
    note: &'static str,
}

/// Shows what the form's action would do, or carries it out once it is confirmed.
pub async fn act(visit: &Visit<'_>, ask: &PageRequest) -> Result<Acted, PageError> {
    let (client, refuse) = (&visit.client, |text: &str| PageError::bad_request(text));
    let mut filter = visit.filter(ask).await?;
    let mut note = "";
    if filter.needs_search() {
        // The cluster does not select jobs by these conditions, so the request names their ids.
        let (jobs, has_older) = visit.search(&filter).await?;
        if has_older && !(filter.worker.is_empty() && filter.since.is_empty()) {
            return Err(refuse("too many jobs to search by worker or time: add a task, queue or state to the filter"));
        }
        note = if has_older { ONLY_NEWEST } else { "" };
        let jobs: Vec<u64> = jobs.iter().map(|job| job.job_id).collect();
        if jobs.is_empty() {
            return Err(refuse("no recent jobs match the filter"));
        }
        filter = Selector { jobs, ..Selector::default() }.into();
    }
    if filter.selection().is_empty() {
        return Err(refuse("this would change every job: specify a filter first"));
    }
    let (name, value) = (ask.field("action"), ask.field("value"));
    let (done, selection) = (ask.field("confirm") == "yes", filter.selection());
    let (line, dry_run) = (filter.to_string(), !done);
    let page = Acted { line, action: name.into(), value: value.into(), done, reply: ActReply::default(), note };
    let noted = |other| if note.is_empty() { other } else { note };
    let request = match name {
        "retry" if selection.is_plain() => {
            let request = AgainRequest { selector: selection.selector, dry_run, ..AgainRequest::default() };
            // Files are accessed with this process's identity, which only the holder of its key may use freely.
            let roots = (!visit.own).then_some(visit.input_roots);
            let (reply, accepts_inputs) =
                moso_actions::retry_within(client, request, roots).await.map_err(anyhow::Error::new)?;
            return Ok(Acted {
                reply: reply.into(),
                note: noted(if accepts_inputs { INPUTS_ACCEPTED } else { INPUTS_KEPT }),
                ..page
            });
        }
        "retry" | "rerun" => {
            selection.bulk(Bulk::Again(AgainRequest { finished: name == "rerun", dry_run, ..Default::default() }))
        }
        "delete" => selection.bulk(Bulk::Delete(DeleteRequest { dry_run, ..DeleteRequest::default() })),
        _ => {
            selection.bulk(Bulk::Act(ActRequest { action: Some(action(name, value)?), dry_run, ..Default::default() }))
        }
    };
    // The action must be completed even if the browser or a proxy stops waiting for it.
    let client = client.clone();
    let last = tokio::spawn(async move { client.bulk(request, drop).await }).await.map_err(anyhow::Error::new)??;
    let note = noted(if name == "rerun" { REMADE } else { "" });
    Ok(Acted { reply: last.result.unwrap_or_default().into(), note, ..page })
}

fn action(name: &str, value: &str) -> Result<Action, PageError> {
    Ok(match name {
        "kill" => Action::Kill(moso_proto::v1::Kill::default()),
        "hold" => Action::Hold(Hold { reason: value.to_owned() }),
        "release" | "start" => Action::Release(Release { now: name == "start" }),
        "priority" => {
            let priority = if value.is_empty() { Ok(1_000) } else { value.parse() };
            let range = "the priority must be a whole number from -10000 to 10000";
            Action::Priority(SetPriority { priority: priority.map_err(|_| PageError::bad_request(range))? })
        }
        _ => {
            return Err(PageError::bad_request(
                "the action must be kill, hold, release, start, retry, rerun, priority or delete",
            ));
        }
    })
}
