//! Other commands can reach the log between the search for an action's targets and the action itself.

use super::cluster::{Cluster, TASK};
use crate::scripts::START_MS;
use crate::store::SHARD;
use moso_proto::JobState;
use moso_queue::base::limits::COMMAND_JOBS_MAX;
use moso_queue::leader::control::Tally;
use moso_queue::leader::control::act::Act;
use moso_queue::leader::select::targets::PAGE_TARGETS;
use moso_queue::leader::select::{Filter, RightfulTargets, targets};
use moso_queue::records::command::{Action, Command, Extend, Submit, Target};
use moso_queue::{ClassKey, Job, Reply};

fn actions() -> [Action; 7] {
    use Action::{Finish, Hold, Kill, Move, Priority, Retry};
    [Kill(9), Kill(99), Finish(9), Hold("".into()), Retry(2), Priority(7), Move(2)]
}

fn submission(number: u8) -> [u8; 16] {
    let mut id = [number; 16];
    id[..6].copy_from_slice(&START_MS.to_be_bytes()[2..]);
    id
}

fn plain_array() -> Cluster {
    let cluster = Cluster::empty();
    let class = ClassKey { queue: 1, cores: 1, owner: "ann".into(), ..ClassKey::default() };
    cluster.apply(&Command::Submit(Submit { submission: submission(8), class, array: 5, ..Submit::default() }.into()));
    cluster
}

fn workflow() -> Cluster {
    Cluster::new("array=5")
}

fn lease(cluster: &Cluster, jobs: &[u64]) {
    let jobs = jobs.to_vec();
    let leased = Reply::Leased(jobs.iter().map(|&seq| (seq, 1)).collect());
    let lease = Command::Lease { session: 7, worker: "w".into(), ttl_ms: 60_000, request: 1, queue: 0, jobs };
    assert_eq!(cluster.apply(&lease), leased);
}

fn extend(cluster: &Cluster, jobs: u32) {
    let reply = cluster
        .apply(&Command::Extend(Extend { submission: submission(9), task: TASK, jobs, ..Extend::default() }.into()));
    assert!(matches!(reply, Reply::Submitted { .. }), "{reply:?}");
}

fn the_task() -> Filter {
    Filter { by_id: true, tasks: vec![TASK], ..Filter::default() }
}

/// The commands for a page of targets, and the start of the next page.
fn page(cluster: &Cluster, filter: &Filter, action: &Action, from: u64, limit: usize) -> (Vec<Command>, Option<u64>) {
    let machine = cluster.machine();
    let targets = targets::find(&machine, filter, from, limit, &mut |_| true);
    assert!(targets.targets().len() <= limit + COMMAND_JOBS_MAX - PAGE_TARGETS, "{targets:?}");
    let (next, page) = (targets.next, RightfulTargets { targets, ..Default::default() });
    let act = Act { action: action.clone(), selector: Default::default(), actor: "ann".into(), dry_run: false };
    (act.commands(SHARD, filter, page, &mut Tally::default()).0, next)
}

fn select(cluster: &Cluster, filter: &Filter, action: &Action) -> Command {
    let [command] = page(cluster, filter, action, 0, PAGE_TARGETS).0.try_into().unwrap();
    command
}

fn jobs(cluster: &Cluster) -> Vec<Job> {
    cluster.machine().jobs().from(0).cloned().collect()
}

/// Checks that the action has the same reply and effect whether it selects its jobs before or after `meanwhile`.
fn assert_order_is_irrelevant(
    new: impl Fn() -> Cluster,
    filter: &Filter,
    action: &Action,
    meanwhile: impl Fn(&Cluster),
) {
    let (early, late) = (new(), new());
    let selected_early = select(&early, filter, action);
    meanwhile(&early);
    meanwhile(&late);
    let Command::Act { targets, .. } = &selected_early else { panic!("{selected_early:?}") };
    let dry_run = early.machine().would_act(action, targets);
    let reply = late.apply(&select(&late, filter, action));
    assert_eq!((early.apply(&selected_early), jobs(&early)), (reply.clone(), jobs(&late)), "{action:?}");
    assert_eq!(dry_run, reply, "{action:?}");
}

#[test]
fn an_action_reaches_array_jobs_that_are_leased_after_its_selection() {
    for (new, action) in [plain_array, workflow].into_iter().flat_map(|new| actions().map(|action| (new, action))) {
        let partly_leased = || {
            let cluster = new();
            lease(&cluster, &[4]);
            cluster
        };
        assert_order_is_irrelevant(partly_leased, &the_task(), &action, |cluster| lease(cluster, &[2, 6]));
        assert_order_is_irrelevant(partly_leased, &Filter::default(), &action, |cluster| lease(cluster, &[2, 3, 5, 6]));
    }
}

#[test]
fn an_action_reaches_jobs_that_are_added_and_leased_after_its_selection() {
    let all_leased = || {
        let cluster = workflow();
        lease(&cluster, &[2, 3, 4, 5, 6]);
        cluster
    };
    for new in [plain_array, workflow, all_leased] {
        for action in actions() {
            assert_order_is_irrelevant(new, &the_task(), &action, |cluster| {
                extend(cluster, 1);
                lease(cluster, &[7]);
            });
        }
    }
}

#[test]
fn a_release_reaches_held_jobs_that_get_a_record_after_its_selection() {
    let held = || {
        let cluster = plain_array();
        cluster.apply(&select(&cluster, &the_task(), &Action::Hold("".into())));
        cluster
    };
    let raise = Command::Act { action: Action::Priority(1), targets: vec![Target::Job(3)], actor: "ann".into() };
    let filter = Filter { states: vec![JobState::Throttled], ..the_task() };
    for action in [Action::Release, Action::ReleaseHeld] {
        assert_order_is_irrelevant(held, &filter, &action, |cluster| drop(cluster.apply(&raise)));
    }
}

#[test]
fn a_job_that_is_named_beside_its_array_gets_more_attempts_once() {
    // The job is leased before the selection, before the action, or after it.
    for moment in 0..3 {
        let cluster = plain_array();
        let lease_at = |now| (now == moment).then(|| lease(&cluster, &[3]));
        lease_at(0);
        let retry = select(&cluster, &Filter { jobs: vec![3], ..the_task() }, &Action::Retry(2));
        lease_at(1);
        cluster.apply(&retry);
        lease_at(2);
        let machine = cluster.machine();
        assert_eq!(machine.job(3).unwrap().last_attempt, machine.task(TASK).unwrap().retry.max_attempts, "{moment}");
    }
}

#[test]
fn a_kill_by_state_reaches_a_job_that_has_just_started_only_if_it_names_leased_jobs() {
    for states in [vec![JobState::Activated], vec![JobState::Activated, JobState::Sent]] {
        let filter = Filter { states, ..the_task() };
        assert_order_is_irrelevant(plain_array, &filter, &Action::Kill(99), |cluster| lease(cluster, &[2]));
    }
}

#[test]
fn each_job_is_changed_once_whatever_the_size_of_the_pages() {
    let outcome = |action: &Action, limit| {
        let cluster = Cluster::new("array=40");
        lease(&cluster, &(3..42).step_by(2).collect::<Vec<_>>());
        let (mut commands, mut next) = page(&cluster, &the_task(), action, 0, limit);
        lease(&cluster, &[2, 4, 20, 40]);
        loop {
            commands.iter().for_each(|command| drop(cluster.apply(command)));
            let Some(from) = next else { break };
            (commands, next) = page(&cluster, &the_task(), action, from, limit);
        }
        jobs(&cluster).into_iter().map(|job| (job.seq, job.kill, job.last_attempt)).collect::<Vec<_>>()
    };
    for (action, kill, last_attempt) in [(Action::Kill(3), 3, 3), (Action::Retry(2), 0, 5)] {
        for limit in [1, 2, 5, 12, 24, 30, 100] {
            let jobs = outcome(&action, limit);
            assert_eq!(jobs.len(), 24, "{action:?}, limit {limit}");
            assert!(
                jobs.iter().all(|job| (job.1, job.2) == (kill, last_attempt)),
                "{action:?}, limit {limit}: {jobs:?}"
            );
        }
    }
}
