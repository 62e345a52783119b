//! Runs unsuccessful jobs again.

use moso_client::Client;
use moso_client::v1::{Selection, bulk_request::Action};
use moso_data::{Amendment, Error, Result};
use moso_overview::text;
use moso_proto::v1::{AgainReply, AgainRequest, Selector};

/// Retries the selected jobs, after applying `amendment` to their tasks. A retry of whole tasks also accepts input
/// files that were repaired since the submission, if this machine can access them.
///
/// # Errors
/// [`Error::Invalid`] if there is an amendment, but the request does not select whole tasks or is a dry run.
pub async fn retry(client: &Client, request: AgainRequest, amendment: Option<Amendment>) -> Result<AgainReply> {
    let selection = Selection { selector: request.selector.clone(), ..Selection::default() };
    retry_selection(client, selection, request, amendment, drop).await
}

/// Like [`retry`], but `selection` replaces the request's selector, and `progress` is as in [`Client::bulk`].
///
/// # Errors
/// The same as [`retry`].
pub async fn retry_selection(
    client: &Client,
    selection: Selection,
    request: AgainRequest,
    amendment: Option<Amendment>,
    progress: impl FnMut(u64),
) -> Result<AgainReply> {
    let request = AgainRequest { selector: selection.selector.clone(), ..request };
    match whole_tasks(&request).filter(|_| selection.is_plain()) {
        Some(tasks) if amendment.is_some() || has_changed_inputs(client, &tasks, &Amendment::default()).await => {
            amend_and_retry(client, &tasks, &amendment.unwrap_or_default().finished(request.finished), request.attempts)
                .await
        }
        None if amendment.is_some() => Err(Error::Invalid(
            "settings can be changed only when retrying whole tasks: specify the tasks without other filters or \
             --dry-run (to change the queue, use --to)"
                .into(),
        )),
        _ => Ok(client.bulk(selection.bulk(Action::Again(request)), progress).await?.result.unwrap_or_default()),
    }
}

/// The tasks that a request retries as a whole. `None`: it has other filters, or is a dry run.
fn whole_tasks(request: &AgainRequest) -> Option<Vec<u64>> {
    let mut tasks = request.selector.as_ref()?.tasks.clone();
    let selector = Some(Selector { tasks: tasks.clone(), ..Selector::default() });
    tasks.sort_unstable();
    tasks.dedup();
    (*request
        == AgainRequest { selector, attempts: request.attempts, finished: request.finished, ..AgainRequest::default() })
    .then_some(tasks)
}

async fn has_changed_inputs(client: &Client, tasks: &[u64], amendment: &Amendment) -> bool {
    for &task in tasks {
        // The retry itself reports a task that cannot be read.
        if amendment.finds_changed_inputs(client, task).await.unwrap_or(false) {
            return true;
        }
    }
    false
}

async fn amend_and_retry(client: &Client, tasks: &[u64], amendment: &Amendment, attempts: u32) -> Result<AgainReply> {
    let mut all = AgainReply::default();
    for (done, &task) in tasks.iter().enumerate() {
        let reply = amendment.retry(client, task, attempts).await;
        if reply.is_err() && done > 0 {
            let retried = text::ids(&tasks[..done]);
            tracing::warn!("retried {retried}, then failed to retry task {task} and skipped any remaining tasks");
        }
        let reply = reply?;
        all.matched += reply.matched;
        all.changed += reply.changed;
        all.interrupted |= reply.interrupted;
        all.refused.extend(reply.refused);
        all.jobs.extend(reply.jobs);
    }
    Ok(all)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_filtered_retry_or_a_dry_run_amends_no_task() {
        let tasks = Selector { tasks: vec![9, 5, 9], ..Selector::default() };
        let whole = AgainRequest { selector: Some(tasks.clone()), attempts: 2, ..AgainRequest::default() };
        assert_eq!(whole_tasks(&whole), Some(vec![5, 9]));
        for request in [
            AgainRequest { dry_run: true, ..whole.clone() },
            AgainRequest { error: Some(137), ..whole.clone() },
            AgainRequest { selector: Some(Selector { queue: "Q".into(), ..tasks }), ..whole },
        ] {
            assert_eq!(whole_tasks(&request), None);
        }
    }
}
