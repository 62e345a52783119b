//! Actions on jobs. The visitor sees how many jobs match before anything happens.

use super::{PageError, PageRequest, Visit, show};
use askama::Template;
use moso_actions::Kill;
use moso_proto::v1::act_request::Action;
use moso_proto::v1::{ActReply, ActRequest, AgainReply, AgainRequest, Hold, Release, Selector, SetPriority};
use serde::Serialize;

const INPUTS_ACCEPTED: &str = "Input files have changed since the submission. Their current contents will be used.";
const INPUTS_KEPT: &str = "If you have repaired an input file, run `moso retry` on the whole task to accept it.";
const REMADE: &str = "Finished jobs replace their outputs. Merge jobs that have read these run again, and downstream \
                      tasks are marked as stale.";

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
    if filter.needs_search() {
        // The cluster does not select jobs by these conditions, so the request names their ids.
        let (jobs, has_older) = visit.search(&filter).await?;
        if has_older && !(filter.worker.is_empty() && filter.since.is_empty()) {
            return Err(refuse("too many jobs to search by worker or time: add a task, queue or state to the filter"));
        }
        let jobs: Vec<u64> = jobs.iter().map(|job| job.job_id).collect();
        if jobs.is_empty() {
            return Err(refuse("no recent jobs match the filter"));
        }
        filter = Selector { jobs, ..Selector::default() }.into();
    }
    if filter.selector == Selector::default() {
        return Err(refuse("this would change every job: specify a filter first"));
    }
    let (name, value) = (ask.field("action"), ask.field("value"));
    let done = ask.field("confirm") == "yes";
    let (line, selector) = (filter.to_string(), filter.selector);
    let acted = |reply| Ok(Acted { line, action: name.to_owned(), value: value.to_owned(), done, reply, note: "" });
    let action = match name {
        "retry" => {
            let request = AgainRequest { selector: Some(selector), dry_run: !done, ..AgainRequest::default() };
            // Files are accessed with this process's identity, which only the holder of its key may use freely.
            let roots = (!visit.own).then_some(visit.input_roots);
            let (AgainReply { matched, changed, interrupted, refused, .. }, accepts_inputs) =
                moso_actions::retry_within(client, request, roots).await.map_err(anyhow::Error::new)?;
            let note = if accepts_inputs { INPUTS_ACCEPTED } else { INPUTS_KEPT };
            return acted(ActReply { matched, changed, interrupted, refused }).map(|page| Acted { note, ..page });
        }
        "rerun" => {
            let request =
                AgainRequest { selector: Some(selector), finished: true, dry_run: !done, ..AgainRequest::default() };
            let AgainReply { matched, changed, interrupted, refused, .. } = client.again(request).await?;
            return acted(ActReply { matched, changed, interrupted, refused })
                .map(|page| Acted { note: REMADE, ..page });
        }
        "kill" => {
            let mut kill = Kill::default();
            (kill.code, kill.dry_run) = (9, !done);
            return acted(kill.run(client, selector).await.map_err(anyhow::Error::new)?);
        }
        "hold" => Action::Hold(Hold { reason: value.to_owned() }),
        "release" => Action::Release(Release {}),
        "priority" => {
            let priority = if value.is_empty() { Ok(1_000) } else { value.parse() };
            let range = "the priority must be a whole number from -10000 to 10000";
            Action::Priority(SetPriority { priority: priority.map_err(|_| refuse(range))? })
        }
        _ => return Err(refuse("the action must be kill, hold, release, retry, rerun or priority")),
    };
    let request = ActRequest { selector: Some(selector), action: Some(action), dry_run: !done, actor: String::new() };
    acted(client.act(request).await?)
}
