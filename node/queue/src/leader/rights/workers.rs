//! Decides whose jobs a worker may take, and for which of them it may read.

use super::Principal;
use crate::meta::MetaView;
use moso_proto::JobState;
use moso_proto::v1::JobView;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// The restriction of a worker's token to one owner.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Binding {
    pub owner: Arc<str>,
    /// The owner has no worker role, so the token takes jobs only while an operator allows them their own workers.
    pub is_personal: bool,
}

impl MetaView {
    fn allows_own_workers(&self, user: &str, queue: &str) -> bool {
        self.user(user).own_workers.iter().any(|allowed| allowed == "*" || allowed == queue)
    }

    /// Whether a job's worker may be one that its owner runs without a worker role.
    pub fn is_own_worker(&self, worker: &str, owner: &str, queue: u32) -> bool {
        belongs_to(worker, owner)
            && self.queue_by_id(queue).is_some_and(|queue| self.allows_own_workers(owner, &queue.name))
    }
}

/// Nodes put the authenticated user before the name that a worker chooses.
fn belongs_to(worker: &str, user: &str) -> bool {
    worker.strip_prefix(user).is_some_and(|rest| rest.starts_with(':'))
}

impl Principal {
    /// The only owner whose jobs the caller gets from these queues, if it asks for those of `wanted`. An empty name stands
    /// for everybody.
    ///
    /// # Errors
    /// Why the caller may not have these jobs.
    pub fn served_owner<'a>(&'a self, queues: &[String], wanted: &'a str, meta: &MetaView) -> Result<&'a str, String> {
        let (user, mut served) = (&self.user, wanted);
        for queue in queues.iter().filter(|queue| !self.may_work(queue)) {
            served = self.only_owner(queue, meta).ok_or_else(|| {
                format!(
                    "user {user} may not take jobs from the queue {queue:?}: ask an operator for the role worker:{queue}, \
                     or for own_workers={queue} to run only your own jobs"
                )
            })?;
            if wanted != served && (!wanted.is_empty() || queues.iter().any(|other| self.may_work(other))) {
                return Err(format!(
                    "user {user} may take only the jobs of {served} from the queue {queue:?}: use --owner {served}"
                ));
            }
        }
        Ok(served)
    }

    /// The user whose jobs gain nothing by reading the caller's credentials. `None`: these are a site's, for several users.
    pub fn holder(&self) -> Option<&str> {
        match &self.binding {
            Some(binding) => Some(&binding.owner),
            None => (self.submitter || self.operator).then_some(&self.user),
        }
    }

    /// Narrows `wanted` for a worker whose jobs can read its credentials.
    ///
    /// # Errors
    /// If such jobs would gain rights that their owner lacks.
    pub fn exposed_to<'a>(&'a self, wanted: &'a str) -> Result<&'a str, String> {
        let reason = match self.holder() {
            _ if self.is_anyone() => return Ok(wanted),
            Some(holder) if wanted.is_empty() || wanted == holder => return Ok(holder),
            Some(holder) => format!("which belong to {holder}"),
            None => "which serve several users".to_owned(),
        };
        let owner = if wanted.is_empty() { "their owner" } else { wanted };
        Err(format!(
            "without a sandbox, the jobs of {owner} could read this worker's credentials, {reason}: start it with the \
             credentials of {owner}, or with --isolate, or, if all users trust each other, with --no-isolate"
        ))
    }

    fn only_owner(&self, queue: &str, meta: &MetaView) -> Option<&str> {
        match &self.binding {
            Some(Binding { owner, is_personal }) => {
                (self.worker.have(queue) && (!is_personal || meta.allows_own_workers(owner, queue))).then_some(&**owner)
            }
            None => (self.submitter && meta.allows_own_workers(&self.user, queue)).then_some(&*self.user),
        }
    }

    /// Whether the caller has the worker role for this owner's jobs in this queue.
    pub fn works_for(&self, queue: &str, owner: &str) -> bool {
        self.operator || self.worker.have(queue) && self.binding.as_ref().is_none_or(|bound| *bound.owner == *owner)
    }

    /// Whether the caller may store what an attempt at this worker has made. An owner's own worker needs no role.
    pub fn may_store_for(&self, queue: &str, owner: &str, worker: &str) -> bool {
        self.works_for(queue, owner) || *self.user == *owner && belongs_to(worker, owner)
    }

    /// Whether the caller may read for this job as its worker. A handler need not name its lease, and then any counts.
    pub fn is_worker_of(&self, job: &JobView) -> bool {
        let is_held = |lease| lease == (job.job_id, job.attempt) && belongs_to(&job.worker, self.responsible());
        job.state.parse().is_ok_and(JobState::is_leased)
            && (self.works_for(&job.queue, &job.owner)
                || self.lease.is_some() && self.submitter && *self.user == *job.owner)
            && self.lease.is_none_or(is_held)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::meta::example::view;

    fn bound(is_personal: bool) -> Principal {
        let binding = Some(Binding { owner: "ann".into(), is_personal });
        Principal { binding, ..Principal::sponsored("ann", &["Q".into(), "R".into()]) }
    }

    #[test]
    fn a_worker_gets_only_the_jobs_that_its_rights_cover() {
        let meta = view(1, &[("queue", "Q", "{}"), ("user", "*", r#"{"own_workers":["Q"]}"#)]);
        let ann = Principal { user: "ann".into(), submitter: true, ..Principal::default() };
        let reader = Principal { submitter: false, ..ann.clone() };
        let site = Principal::sponsored("site", &["R".into()]);
        let both = Principal { worker: site.worker.clone(), ..ann.clone() };
        for (who, queues, wanted, served) in [
            (&ann, "Q", "", Some("ann")),
            (&ann, "Q", "ann", Some("ann")),
            (&ann, "Q", "bob", None),
            (&ann, "Q R", "ann", None),
            (&reader, "Q", "", None),
            (&site, "R", "", Some("")),
            (&site, "R", "bob", Some("bob")),
            (&site, "Q", "", None),
            (&both, "Q R", "", None),
            (&both, "Q R", "ann", Some("ann")),
            (&bound(false), "Q R", "", Some("ann")),
            (&bound(false), "Q", "bob", None),
            (&bound(false), "S", "", None),
            (&bound(true), "Q", "", Some("ann")),
            (&bound(true), "R", "", None),
        ] {
            let queues: Vec<String> = queues.split(' ').map(Into::into).collect();
            assert_eq!(who.served_owner(&queues, wanted, &meta).ok(), served, "{who:?} {queues:?} {wanted}");
        }
        let queue = meta.queue("Q").unwrap().id;
        assert!(meta.is_own_worker("ann:wn:1", "ann", queue) && !meta.is_own_worker("anna:wn:1", "ann", queue));
    }

    #[test]
    fn credentials_are_exposed_only_to_the_jobs_of_their_holder() {
        let site = Principal { user: "site".into(), worker: super::super::Queues::All, ..Principal::default() };
        let ann = Principal { user: "ann".into(), submitter: true, ..site.clone() };
        let olga = Principal { user: "olga".into(), operator: true, ..Principal::default() };
        let issued_for_ann = Principal { binding: bound(false).binding, ..Principal::sponsored("olga", &["Q".into()]) };
        for (who, served) in [
            (ann, [Some("ann"), Some("ann"), None]),
            (issued_for_ann, [Some("ann"), Some("ann"), None]),
            (olga, [Some("olga"), None, None]),
            (site, [None; 3]),
            (Principal::sponsored("ann", &["Q".into()]), [None; 3]),
            (Principal::anyone(), [Some(""), Some("ann"), Some("site")]),
        ] {
            assert_eq!(["", "ann", "site"].map(|wanted| who.exposed_to(wanted).ok()), served, "{who:?}");
        }
    }

    #[test]
    fn a_named_lease_must_be_the_callers_current_one() {
        let [state, queue, owner, worker] = ["running", "Q", "ann", "ann:wn:1"].map(String::from);
        let job = JobView { job_id: 7, attempt: 2, state, queue, owner, worker, ..JobView::default() };
        let with = |lease| Principal { lease, ..bound(true) };
        let leases = [None, Some((7, 2)), Some((7, 1)), Some((8, 2))];
        assert_eq!(leases.map(|lease| with(lease).is_worker_of(&job)), [true, true, false, false]);
        assert!(!with(Some((7, 2))).is_worker_of(&JobView { worker: "site:wn:1".into(), ..job.clone() }));
        assert!(!with(None).is_worker_of(&JobView { owner: "bob".into(), ..job }));
    }
}
