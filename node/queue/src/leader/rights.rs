//! Decides what a caller may do to a job.

mod redact;
pub mod start;
#[cfg(test)]
mod start_tests;
mod variables;
mod workers;

pub use redact::{redact, redact_task};
pub use variables::hide_variables;
pub use workers::Binding;

use moso_proto::grant::{Grants, Role};
use moso_proto::v1::JobView;
use std::collections::BTreeSet;
use std::sync::Arc;

/// Kill codes with which the production role can end users' own jobs in its group, as in PanDA: those of the system,
/// but not those of the owner.
const PRODUCTION_KILL_CODES: [u8; 11] = [2, 4, 7, 8, 9, 10, 50, 51, 52, 91, 99];
/// The label of users' own jobs.
const LABEL_USER: &str = "user";

/// Queues from which a worker may lease jobs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Queues {
    /// The caller is not a worker.
    #[default]
    None,
    Named(BTreeSet<Arc<str>>),
    All,
}

impl Queues {
    /// Whether this queue is among them.
    pub fn have(&self, queue: &str) -> bool {
        match self {
            Queues::None => false,
            Queues::Named(names) => names.contains(queue),
            Queues::All => true,
        }
    }

    fn add(&mut self, queues: &[String]) {
        let more = queues.iter().map(|queue| Arc::from(queue.as_str()));
        match self {
            Queues::None => *self = Queues::Named(more.collect()),
            Queues::Named(names) => names.extend(more),
            Queues::All => {}
        }
    }
}

/// A caller and their rights. As in PanDA, a job can be managed by its owner, the production role of its group, and
/// operators.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Principal {
    /// The user's name: the owner of what they submit, and recorded in status logs. Empty if callers are not
    /// authenticated.
    pub user: Arc<str>,
    /// Groups for which the caller may submit.
    pub groups: BTreeSet<Arc<str>>,
    /// Groups whose jobs the caller may manage (PanDA's production role).
    pub production: BTreeSet<Arc<str>>,
    pub submitter: bool,
    /// Queues from which the caller may lease jobs.
    pub worker: Queues,
    /// Whether the caller may do everything.
    pub operator: bool,
    /// When the caller's credentials were issued, Unix s; 0: unknown.
    pub issued_s: u64,
    /// When the caller's credentials expire, Unix s; 0: with the connection.
    pub expires_s: u64,
    /// When the certificate expires by which the caller is known, Unix s; 0: there is none.
    pub certified_until_s: u64,
    /// The user who has asked a node for this worker's token.
    pub sponsor: Option<Arc<str>>,
    /// Restricts [`worker`](Self::worker) to the jobs of one owner.
    pub binding: Option<Binding>,
    /// The job and attempt for which a worker says that it makes this call.
    pub lease: Option<(u64, u32)>,
}

impl Principal {
    /// A caller on a port without authentication, who may do everything, under any name.
    pub fn anyone() -> Self {
        Principal { submitter: true, worker: Queues::All, operator: true, ..Principal::default() }
    }

    pub fn granted(grants: &Grants) -> Self {
        let mut principal = Principal { user: grants.user.as_str().into(), ..Principal::default() };
        principal.groups = grants.groups.iter().map(|group| group.as_str().into()).collect();
        for role in &grants.roles {
            match role {
                Role::Submitter => principal.submitter = true,
                Role::Operator => principal.operator = true,
                Role::Production(group) => drop(principal.production.insert(group.as_str().into())),
                Role::Worker(queues) if queues.iter().any(|queue| queue == "*") => principal.worker = Queues::All,
                Role::Worker(queues) => principal.worker.add(queues),
            }
        }
        principal
    }

    /// A worker that `sponsor` has started. No user's name contains a space, so it has no owner's rights.
    pub fn sponsored(sponsor: &str, queues: &[String]) -> Self {
        let (user, sponsor) = (format!("worker of {sponsor}").into(), Some(sponsor.into()));
        let mut principal = Principal { user, sponsor, ..Principal::default() };
        principal.worker.add(queues);
        principal
    }

    /// The user to whom the caller's sessions belong, and whose lock and revocations apply.
    pub fn responsible(&self) -> &str {
        self.sponsor.as_deref().unwrap_or(&self.user)
    }

    /// Until when the caller's token or certificate proves their roles, Unix s.
    pub fn roles_until_s(&self) -> u64 {
        self.expires_s.max(self.certified_until_s)
    }

    /// Whether the caller is not authenticated.
    pub fn is_anyone(&self) -> bool {
        self.user.is_empty()
    }

    /// Whether the caller may submit jobs with this owner and group.
    pub fn may_submit(&self, owner: &str, group: &str) -> bool {
        let in_group = group.is_empty() || self.groups.contains(group) || self.production.contains(group);
        self.operator || self.submitter && *self.user == *owner && in_group
    }

    /// Whether the caller may kill, hold, release or retry a job with this owner and group, and read its secrets.
    pub fn may_steer(&self, owner: &str, group: &str) -> bool {
        self.operator || *self.user == *owner || !group.is_empty() && self.production.contains(group)
    }

    /// Whether the caller may choose what runs in this owner's name: a command, an image, variables or uploaded files.
    pub fn may_supply_code(&self, owner: &str) -> bool {
        self.operator || *self.user == *owner
    }

    /// Whether the caller may kill a job with this code. The production role cannot use every code on a user's own job.
    pub fn may_kill(&self, owner: &str, group: &str, label: &str, code: u8) -> bool {
        let own = self.operator || *self.user == *owner;
        own || self.may_steer(owner, group) && (label != LABEL_USER || PRODUCTION_KILL_CODES.contains(&code))
    }

    /// Whether the caller may read a job's body and output.
    pub fn may_read(&self, owner: &str, group: &str) -> bool {
        self.may_steer(owner, group) || !group.is_empty() && self.groups.contains(group)
    }

    /// Whether the caller may read what a job needs to run. A worker may do so only while the job is leased.
    pub fn may_read_inputs(&self, job: &JobView) -> bool {
        self.may_read(&job.owner, &job.group) || self.is_worker_of(job)
    }

    /// The name to record for their actions. `said` is the name that they claim, which only counts without
    /// authentication.
    pub fn name_or<'a>(&'a self, said: &'a str) -> &'a str {
        if self.is_anyone() { said } else { &self.user }
    }

    /// Whether the caller may lease anybody's jobs from this queue.
    pub fn may_work(&self, queue: &str) -> bool {
        self.operator || self.worker.have(queue) && self.binding.is_none()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn user(name: &str) -> Principal {
        Principal { user: name.into(), submitter: true, ..Principal::default() }
    }

    #[test]
    fn owners_steer_their_own_jobs_only() {
        let anna = user("anna");
        assert!(anna.may_submit("anna", "") && anna.may_steer("anna", "higgs"));
        assert!(!anna.may_submit("bob", "") && !anna.may_steer("bob", "") && !anna.may_submit("anna", "higgs"));
        assert!(!anna.may_work("CERN"));
    }

    #[test]
    fn the_production_role_is_for_its_group_only() {
        let mut carol = user("carol");
        carol.production.insert("higgs".into());
        assert!(carol.may_steer("bob", "higgs") && carol.may_submit("carol", "higgs"));
        assert!(!carol.may_steer("bob", "") && !carol.may_steer("bob", "top"));
    }

    #[test]
    fn a_production_role_ends_users_own_jobs_with_some_codes_only() {
        let mut carol = user("carol");
        carol.production.insert("higgs".into());
        assert!(carol.may_kill("bob", "higgs", "user", 9) && carol.may_kill("bob", "higgs", "user", 91));
        assert!(!carol.may_kill("bob", "higgs", "user", 3) && carol.may_kill("bob", "higgs", "managed", 3));
        assert!(carol.may_kill("carol", "", "user", 3) && !carol.may_kill("bob", "", "managed", 9));
    }

    #[test]
    fn what_was_granted_is_what_he_may() {
        let roles = ["submitter", "worker:A", "worker:B,C", "production:higgs"].map(|role| role.parse().unwrap());
        let grants = Grants { user: "dan".into(), groups: vec!["top".into()], roles: roles.to_vec() };
        let dan = Principal::granted(&grants);
        assert!(dan.may_work("A") && dan.may_work("C") && !dan.may_work("D") && !dan.operator);
        assert!(dan.may_submit("dan", "top") && dan.may_submit("dan", "higgs") && !dan.may_submit("dan", "susy"));
        assert!(dan.may_read("bob", "top") && !dan.may_steer("bob", "top"));
        let all = Principal::granted(&Grants { roles: vec!["worker:*".parse().unwrap()], ..grants });
        assert!(all.may_work("D") && !all.may_submit("dan", ""));
    }

    #[test]
    fn a_sponsored_worker_has_none_of_its_sponsors_other_rights() {
        let worker = Principal::sponsored("anna", &["CERN".into()]);
        assert!(worker.may_work("CERN") && !worker.may_work("BNL") && worker.responsible() == "anna");
        assert!(!worker.may_submit("anna", "") && !worker.may_steer("anna", "") && !worker.may_read("anna", ""));
    }

    #[test]
    fn a_worker_reads_inputs_only_while_the_job_is_leased_in_its_queue() {
        let [near, far] = ["CERN", "BNL"].map(|queue| Principal::sponsored("anna", &[queue.into()]));
        for (state, is_leased) in [("activated", false), ("sent", true), ("running", true), ("finished", false)] {
            let job = JobView { owner: "anna".into(), queue: "CERN".into(), state: state.into(), ..JobView::default() };
            let allowed = [&near, &far, &user("anna")].map(|who| who.may_read_inputs(&job));
            assert_eq!(allowed, [is_leased, false, true], "{state}");
        }
    }

    #[test]
    fn workers_take_from_their_queues_only() {
        let mut pilot = Principal { user: "pilot".into(), ..Principal::default() };
        pilot.worker = Queues::Named(["CERN".into()].into());
        assert!(pilot.may_work("CERN") && !pilot.may_work("BNL") && !pilot.may_submit("pilot", ""));
    }
}
