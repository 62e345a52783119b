//! Checks the jobs with unique keys.
//!
//! Only their handler can end them. So a job is certainly live from any proof that it has its key until the next handler
//! returns, and no two jobs may share such a time. This needs none of the cluster's clocks.

use super::{Rule, Verdict};
use crate::chaos::history::{Event, Proof, What};
use std::collections::{BTreeMap, BTreeSet, HashMap};

/// A time in which a job was certainly live.
#[derive(Clone, Copy)]
struct Span {
    job: u64,
    from_ns: u64,
    until_ns: u64,
}

pub(super) fn check(events: &[Event], verdict: &mut Verdict) {
    // By job: its attempts, in the order in which they returned.
    let mut returns: HashMap<u64, Vec<(u32, u64)>> = HashMap::new();
    for event in events {
        if let What::KeyLeft { job, attempt } = event.what {
            returns.entry(job).or_default().push((attempt, event.ns));
        }
    }
    let (mut first_jobs, mut longest, mut reported) = (HashMap::new(), BTreeMap::<u32, Span>::new(), BTreeSet::new());
    let mut broke = |rule: Rule, job: u64, ns: u64, text: String| {
        if reported.insert((rule, job)) {
            verdict.broke(rule, ns, text);
        }
    };
    for event in events {
        let What::KeyTaken { key, job, after, proof } = event.what else { continue };
        let ns = event.ns;
        if let Proof::Created(id) | Proof::Repeated(id) | Proof::Started(id) = proof {
            let first: u64 = *first_jobs.entry(id).or_insert(job);
            if first != job {
                broke(Rule::SubmissionDoubled, job, ns, format!("submission {id} created the jobs {first} and {job}"));
            }
        }
        let next_return = returns.get(&job).and_then(|all| all.iter().find(|(attempt, _)| *attempt > after));
        let Some(&(_, until_ns)) = next_return else {
            broke(Rule::Lost, job, ns, format!("job {job} with key {key} never ran after attempt {after}"));
            continue;
        };
        if until_ns <= ns {
            continue;
        }
        let span = Span { job, from_ns: ns, until_ns };
        let other = longest.entry(key).or_insert(span);
        if other.job != job && other.until_ns > ns {
            let (holder, since_s) = (other.job, other.from_ns as f64 / 1e9);
            let text = format!("job {job} had key {key} ({proof:?}) while job {holder} had it since {since_s:.3} s");
            broke(Rule::KeyDoubled, job, ns, text);
        }
        if until_ns > other.until_ns {
            *other = span;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::chaos::history::SubmissionId;

    fn created(job: u64, submission: u8) -> What {
        What::KeyTaken { key: 1, job, after: 0, proof: Proof::Created(SubmissionId([submission; 16])) }
    }

    fn retried(job: u64) -> What {
        What::KeyTaken { key: 1, job, after: 1, proof: Proof::Retried }
    }

    fn left(job: u64, attempt: u32) -> What {
        What::KeyLeft { job, attempt }
    }

    fn broken<const N: usize>(story: [What; N]) -> Vec<Rule> {
        let events: Vec<Event> = story.into_iter().zip(1..).map(|(what, ns)| Event { ns, what }).collect();
        super::super::check(&events).violations.iter().map(|violation| violation.rule).collect()
    }

    #[test]
    fn a_key_passes_from_job_to_job() {
        assert_eq!(broken([created(1, 1), left(1, 1), created(2, 2), left(2, 1), retried(1), left(1, 2)]), []);
        assert_eq!(broken([left(1, 1), created(2, 2), created(1, 1), left(2, 1)]), [], "a reply may be late");
    }

    #[test]
    fn two_live_jobs_with_one_key_are_found() {
        assert_eq!(broken([created(1, 1), created(2, 2), left(2, 1), left(1, 1)]), [Rule::KeyDoubled]);
        assert_eq!(broken([left(1, 1), created(2, 2), retried(1), left(2, 1), left(1, 2)]), [Rule::KeyDoubled]);
    }

    #[test]
    fn a_second_job_of_a_submission_and_a_lost_retry_are_found() {
        assert_eq!(broken([created(1, 1), left(1, 1), created(2, 1), left(2, 1)]), [Rule::SubmissionDoubled]);
        assert_eq!(broken([created(1, 1), left(1, 1), retried(1)]), [Rule::Lost]);
    }
}
