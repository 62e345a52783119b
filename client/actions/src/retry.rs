//! Runs unsuccessful jobs again.

use moso_client::Client;
use moso_data::{Amendment, Error, Result};
use moso_overview::text;
use moso_proto::v1::act_request::Action;
use moso_proto::v1::{ActReply, ActRequest, Retry, Selector};

/// Carries out a request to retry jobs, after applying `amendment` to their tasks. A retry of whole tasks also accepts
/// input files that were repaired since the submission, if this machine can access them. `progress` is as in
/// [`Client::act_with_progress`].
///
/// # Errors
/// [`Error::Invalid`] if there is an amendment, but the request does not select whole tasks or is a dry run.
pub async fn retry(
    client: &Client,
    request: ActRequest,
    amendment: Option<Amendment>,
    progress: impl FnMut(u64),
) -> Result<ActReply> {
    match whole_tasks(&request).filter(|_| !request.dry_run) {
        Some((tasks, retry))
            if amendment.is_some() || has_changed_inputs(client, &tasks, &Amendment::default()).await =>
        {
            amend_and_retry(client, &tasks, amendment.unwrap_or_default(), retry).await
        }
        None if amendment.is_some() => Err(Error::Invalid(
            "settings can be changed only when retrying whole tasks: specify the tasks without other filters or \
             --dry-run (to change the queue, use --to)"
                .into(),
        )),
        _ => Ok(client.act_with_progress(request, progress).await?.result.unwrap_or_default()),
    }
}

/// The tasks that a request retries as a whole, and how. `None`: it has other filters.
fn whole_tasks(request: &ActRequest) -> Option<(Vec<u64>, Retry)> {
    let (Some(selector), Some(Action::Retry(retry))) = (&request.selector, &request.action) else { return None };
    let mut tasks = selector.tasks.clone();
    let is_whole = !tasks.is_empty() && *selector == Selector::of_tasks(tasks.clone());
    tasks.sort_unstable();
    tasks.dedup();
    is_whole.then_some((tasks, *retry))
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

async fn amend_and_retry(client: &Client, tasks: &[u64], amendment: Amendment, retry: Retry) -> Result<ActReply> {
    let amendment = amendment.finished(retry.finished);
    let mut all = ActReply::default();
    for (done, &task) in tasks.iter().enumerate() {
        let reply = amendment.retry(client, task, retry.attempts).await;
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
    fn a_filtered_retry_amends_no_task() {
        let (tasks, retry) = (Selector::of_tasks([9, 5, 9]), Retry { attempts: 2, finished: false });
        let whole = |selector| whole_tasks(&ActRequest::new(selector, Action::Retry(retry)));
        assert_eq!(whole(tasks.clone()), Some((vec![5, 9], retry)));
        assert_eq!(whole(Selector { error: Some(137), ..tasks.clone() }), None);
        assert_eq!(whole(Selector { queue: "Q".into(), ..tasks }), None);
    }
}
