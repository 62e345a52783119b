use super::cluster::{Cluster, TASK, user, whole};
use crate::store::SHARD;
use moso_proto::JobState;
use moso_proto::step::Role::Work;
use moso_proto::v1::act_request::Action as Requested;
use moso_proto::v1::{self};
use moso_queue::leader::control::Tally;
use moso_queue::leader::control::act::{Act, Permission};
use moso_queue::leader::select::{Filter, RightfulTargets, targets};
use moso_queue::records::command::{Action, Command, Outcome, Reply, Target};

fn act(cluster: &Cluster, action: Requested) -> Act {
    let request = v1::ActRequest { action: Some(action), selector: whole().selector, ..Default::default() };
    Act::new(request, cluster.facts(&user("ann"))).unwrap()
}

#[test]
fn only_actions_that_may_start_jobs_need_the_right_to_submit() {
    let cluster = Cluster::new("array=1");
    for (requested, action, starts, can_repeat) in [
        (Requested::Kill(Default::default()), Action::Kill(9), false, true),
        (Requested::Hold(Default::default()), Action::Hold("".into()), false, true),
        (Requested::Release(v1::Release { now: false }), Action::Resume, true, true),
        (Requested::Release(v1::Release { now: true }), Action::StartNow, true, false),
        (Requested::Retry(Default::default()), Action::Retry(3), true, false),
        (Requested::Move(v1::Move { queue: "Q".into() }), Action::Move(1), true, true),
    ] {
        let act = act(&cluster, requested);
        assert_eq!((&act.action, act.can_repeat(&Filter::default())), (&action, can_repeat));
        assert_eq!(matches!(act.permission(&user("ann")), Permission::Start(_)), starts, "{action:?}");
    }
}

#[test]
fn holding_jobs_by_their_state_does_not_hold_the_later_ones() {
    let cluster = Cluster::new("array=2");
    let is_held_after = |requested, states: &[JobState]| {
        let filter = Filter { states: states.to_vec(), ..Filter::default() };
        let targets = targets::find(&cluster.machine(), &filter, 0, 100, &mut |_| true);
        let page = RightfulTargets { targets, ..Default::default() };
        let (commands, jobs) = act(&cluster, requested).commands(SHARD, &filter, page, &mut Tally::default());
        assert_eq!((commands.len(), jobs), (1, 2));
        cluster.apply(&commands[0]);
        cluster.machine().workflow_of(TASK).unwrap().held
    };
    assert!(!is_held_after(Requested::Hold(Default::default()), &[JobState::Activated]));
    assert!(is_held_after(Requested::Hold(Default::default()), &[]));
    assert!(!is_held_after(Requested::Release(Default::default()), &[JobState::Throttled]));
}

/// Acts on the whole task as a node does. Returns the jobs that have changed, and those that are left waiting.
fn carry_out(cluster: &Cluster, requested: Requested) -> (u64, u64) {
    let (act, mut tally) = (act(cluster, requested), Tally::default());
    let filter = Filter { only_held: act.action == Action::Resume, ..Filter::default() };
    let targets = targets::find(&cluster.machine(), &filter, 0, 100, &mut |_| true);
    for command in act.commands(SHARD, &filter, RightfulTargets { targets, ..Default::default() }, &mut tally).0 {
        let Reply::Acted { changed, refused } = cluster.apply(&command) else { panic!("{command:?} was refused") };
        tally.add_action(SHARD, changed, refused);
    }
    (tally.changed, tally.waiting)
}

#[test]
fn a_release_ends_a_wait_only_if_it_is_told_to() {
    let (hold, release) = (|| Requested::Hold(Default::default()), |now| Requested::Release(v1::Release { now }));
    for fields in ["array=2 not_before=60s", "array=2 after=77", "array=2 after=77 not_before=60s"] {
        let cluster = Cluster::new(fields);
        let (counts, priority) = (|| cluster.step(Work).counts, Action::Priority(1));
        // One job has a record, and the other belongs to the array's rest.
        cluster.apply(&Command::Act { action: priority, targets: vec![Target::Job(2)], actor: "ann".into() });
        let before = counts();
        assert_eq!((carry_out(&cluster, release(false)), counts()), ((0, 2), before), "{fields}");
        carry_out(&cluster, hold());
        assert_eq!((carry_out(&cluster, release(false)), counts()), ((2, 2), before), "{fields}");
        carry_out(&cluster, hold());
        assert_eq!(carry_out(&cluster, release(true)), (2, 0), "{fields}");
        assert_eq!(counts()[JobState::Activated as usize], 2, "{fields}");
    }
}

#[test]
fn a_release_ends_a_pause_while_the_remaining_jobs_run() {
    let cluster = Cluster::new("array=2 attempts=1 pause=500 pause_after=1");
    cluster.apply(&Command::Lease {
        session: 1,
        worker: "w".into(),
        ttl_ms: 60_000,
        request: 1,
        queue: 0,
        jobs: vec![3],
    });
    cluster.attempt(Work, Outcome::Failed, 1);
    assert!(cluster.step(Work).is_paused());
    assert_eq!(carry_out(&cluster, Requested::Release(Default::default())), (1, 0));
    assert!(!cluster.step(Work).is_paused());
}

#[test]
fn a_retry_ends_a_backoff_but_not_the_wait_for_a_start_time() {
    let found = |cluster: &Cluster| targets::backing_off(&cluster.machine(), &Filter::default(), 0, 100).targets();
    for outcome in [Outcome::Failed, Outcome::Postponed { delay_ms: 60_000 }] {
        let cluster = Cluster::new("array=2 backoff=60s");
        cluster.attempt(Work, outcome, 1);
        assert_eq!(found(&cluster), [Target::Job(2)]);
    }
    let cluster = Cluster::new("array=2 not_before=60s");
    cluster.apply(&Command::Act { action: Action::Priority(1), targets: vec![Target::Job(2)], actor: "ann".into() });
    assert_eq!((cluster.machine().job(2).unwrap().state, found(&cluster)), (JobState::Defined, vec![]));
}
