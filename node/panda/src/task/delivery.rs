//! Keeps a task from ending until Rucio has copied the outputs that pilots wrote to another storage than their
//! destination.
//!
//! The replicas decide, because a rule is `OK` until Rucio has evaluated it for newly attached files. Nothing is stored:
//! a new leader of the task's shard begins the check, and its time limit, again.

use crate::http::reply::Refusal;
use crate::job::body::Body;
use crate::job::generate::destination;
use crate::node::Unregistered;
use crate::rucio::outputs::{BATCH, PAUSE, Written};
use crate::service::PandaService;
use moso_proto::setting;
use moso_rucio::{Error, Rucio};
use std::time::Duration;
use tokio::time::Instant;

/// Shortest pause between two checks. It grows to a tenth of the time in which nothing arrived.
const PAUSE_MIN: Duration = Duration::from_secs(1);

/// How far the outputs of a task whose jobs have ended are known to be at their destinations.
#[derive(Default)]
pub(super) struct Delivery {
    /// For each step, the number of finished jobs whose outputs have all arrived.
    jobs: [u32; 3],
    /// The outputs of the next batch of jobs that have not arrived.
    missing: Vec<Written>,
    /// The number of jobs in that batch.
    batch: u32,
    stall: Stall,
}

#[derive(Debug, PartialEq)]
pub(super) enum Verdict {
    Arrived,
    Waiting { reason: String, pause: Duration },
    GivenUp(String),
}

/// The number of missing files, and since when it has been the same.
#[derive(Default)]
struct Stall(Option<(usize, Instant)>);

impl Stall {
    /// Decides whether to wait longer for `files` files, the first of which `copy` describes.
    fn judge(&mut self, files: usize, copy: &str, wait_s: u64, now: Instant) -> Verdict {
        self.0.take_if(|(before, _)| *before != files);
        let idle = now - self.0.get_or_insert((files, now)).1;
        if idle.as_secs() >= wait_s {
            return Verdict::GivenUp(format!("after {wait_s} s (transfer_wait_s), Rucio has not copied {copy}"));
        }
        let reason = format!("waiting for Rucio to copy at least {files} file(s), including {copy}");
        Verdict::Waiting { reason, pause: (idle / 10).clamp(PAUSE_MIN, PAUSE) }
    }
}

/// Removes the files that are at their destinations.
async fn drop_arrived(rucio: &Rucio, files: &mut Vec<Written>) -> Result<(), Error> {
    let storages = rucio.storages(&files.iter().map(Written::name).collect::<Vec<_>>()).await?;
    files.retain(|file| !storages.get(&file.name()).into_iter().flatten().any(|at| Some(at) == file.copy_to.as_ref()));
    Ok(())
}

/// Names a missing copy and the state of its rule. Makes the rule if there is none.
async fn request_copy(rucio: &Rucio, Written { set, rse, copy_to, file, .. }: &Written) -> Result<String, Error> {
    let to = copy_to.as_deref().unwrap_or_default();
    let rules = rucio.rules(&set.scope, &set.name).await?;
    let state = match rules.into_iter().find(|rule| rule.rse_expression == to) {
        Some(rule) => rule.state + &rule.error.map(|error| format!(": {error}")).unwrap_or_default(),
        None => rucio.deliver(&set.scope, &set.name, to).await.map(|()| "new".to_owned())?,
    };
    Ok(format!("{} from {rse} to {to} (the rule for {}:{} is {state})", file.name, set.scope, set.name))
}

/// Removes the files that have arrived, and decides whether to wait for the others.
async fn check(rucio: &Rucio, files: &mut Vec<Written>, stall: &mut Stall, wait_s: u64) -> Result<Verdict, Error> {
    let verdict = async {
        drop_arrived(rucio, files).await?;
        let Some(first) = files.first() else { return Ok(Verdict::Arrived) };
        request_copy(rucio, first).await.map(|copy| stall.judge(files.len(), &copy, wait_s, Instant::now()))
    };
    match verdict.await {
        Err(error) if Error::is_final(&error) => {
            Ok(Verdict::GivenUp(format!("cannot copy the outputs to their destination: {error}")))
        }
        verdict => verdict,
    }
}

impl PandaService {
    /// Continues the check up to the first batch of jobs with an output that has not arrived.
    pub(super) async fn check_delivery(
        &self,
        rucio: &Rucio,
        due: &Unregistered,
        state: &mut Delivery,
    ) -> Result<Verdict, Refusal> {
        for (role, jobs) in &due.steps {
            let checked = &mut state.jobs[*role as usize];
            while *checked < jobs.end {
                if state.missing.is_empty() {
                    let next = *checked..jobs.end.min(*checked + BATCH as u32);
                    let inputs = self.node.finished(due.task, *role, next).await?;
                    let has_destination = matches!(self.body_of(&inputs).await?,
                        Body::Task(body) if !destination::all(&body).is_empty());
                    if !has_destination {
                        *checked = jobs.end;
                        break;
                    }
                    if inputs.jobs.is_empty() {
                        return Err(Refusal::new("the reports of the task's finished jobs cannot be read"));
                    }
                    state.missing = self.written_in(due.task, &inputs).await?;
                    state.missing.retain(|file| file.copy_to.is_some());
                    (state.batch, state.stall) = (inputs.jobs.len() as u32, Stall::default());
                }
                let wait_s = self.view().setting(&setting::TRANSFER_WAIT_S);
                match check(rucio, &mut state.missing, &mut state.stall, wait_s).await? {
                    Verdict::Arrived => *checked += state.batch,
                    verdict => return Ok(verdict),
                }
            }
        }
        Ok(Verdict::Arrived)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use axum::http::{StatusCode, Uri};

    #[test]
    fn each_arrival_restarts_the_time_limit() {
        let (mut stall, start) = (Stall::default(), Instant::now());
        for (at_s, files, gives_up) in [(0, 2, false), (59, 2, false), (70, 1, false), (129, 1, false), (130, 1, true)]
        {
            let verdict = stall.judge(files, "a", 60, start + Duration::from_secs(at_s));
            assert_eq!(matches!(verdict, Verdict::GivenUp(_)), gives_up, "after {at_s} s: {verdict:?}");
        }
    }

    #[tokio::test]
    async fn a_missing_rule_is_made_and_a_refusal_ends_the_wait() {
        for (refused, last, waits) in
            [("", "/rules/", true), ("/rules/", "/rules/", false), ("/replicas/list", "/replicas/list", false)]
        {
            let (called, calls) = std::sync::mpsc::channel();
            let answer = async move |uri: Uri, _body: String| {
                called.send(uri.path().to_owned()).unwrap();
                if uri.path() == refused { StatusCode::FORBIDDEN } else { StatusCode::OK }
            };
            let rucio = crate::fake::rucio(axum::Router::new().fallback(answer)).await;
            let mut files = vec![Written { copy_to: Some("BNL".into()), ..Written::example("a") }];
            let verdict = check(&rucio, &mut files, &mut Stall::default(), 60).await.unwrap();
            assert!(
                matches!((&verdict, waits), (Verdict::Waiting { .. }, true) | (Verdict::GivenUp(_), false)),
                "{verdict:?}"
            );
            assert_eq!(calls.try_iter().last().unwrap(), last);
        }
    }
}
