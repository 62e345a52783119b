use super::cluster::{Cluster, TASK, retry_of, user, whole, whole_task};
use crate::store::SHARD;
use moso_proto::Code;
use moso_proto::step::Role::{Build, Merge, Work};
use moso_proto::v1::{self, ActRequest, StepChange, UpdateTaskRequest};
use moso_queue::leader::control::Skipped;
use moso_queue::leader::control::retry::{LiveJobs, Retry, Selection, Selections};
use moso_queue::leader::rights::Principal;
use moso_queue::records::command::{Action, Command, Target};

/// Job 0 has finished, and jobs 1 and 2 have failed with these exit codes, two seconds apart.
fn failed(fields: &str) -> Cluster {
    let cluster = Cluster::new(&format!("array=3 {fields}"));
    cluster.run(Work, &[0, 1, 2]);
    cluster
}

fn in_states(states: &[&str]) -> ActRequest {
    let mut request = whole();
    request.selector.as_mut().unwrap().states = states.iter().map(|state| state.to_string()).collect();
    request
}

#[test]
fn conditions_select_the_jobs_that_run_again() {
    let last_ms = failed("").machine().now_ms();
    for (request, expected) in [
        (whole(), &[1, 2][..]),
        (retry_of(whole_task(), 0, true), &[0, 1, 2]),
        (retry_of(v1::Selector { error: Some(2), ..whole_task() }, 0, false), &[2]),
        (retry_of(v1::Selector { ended_from_ms: last_ms, ..whole_task() }, 0, false), &[2]),
        (retry_of(v1::Selector { ended_before_ms: last_ms, ..whole_task() }, 0, false), &[1]),
        (in_states(&["cancelled"]), &[]),
    ] {
        let cluster = failed("");
        let trial = cluster.retry(ActRequest { dry_run: true, ..request.clone() }).unwrap();
        assert!(cluster.task().has_ended && cluster.resumed.get() == 0);
        let tally = cluster.retry(request.clone()).unwrap();
        assert_eq!(cluster.live(Work), expected, "{request:?}");
        assert_eq!((tally.changed, tally.retried, tally.foreign), (expected.len() as u64, trial.retried, 0));
        assert_eq!(cluster.resumed.get(), u32::from(!expected.is_empty()));
    }
}

#[test]
fn live_jobs_are_affected_only_without_conditions_on_their_end() {
    let ann = user("ann");
    let live = |request| Retry::new(request, &ann).map(|retry| retry.live).map_err(|fault| fault.code);
    assert_eq!(live(whole()), Ok(LiveJobs::BackingOff));
    assert_eq!(live(in_states(&["failed"])), Ok(LiveJobs::None));
    assert_eq!(live(retry_of(whole_task(), 2, false)), Ok(LiveJobs::All));
    assert_eq!(live(retry_of(v1::Selector { error: Some(1), ..whole_task() }, 2, false)), Ok(LiveJobs::None));
    let selector = Some(v1::Selector { queue: "Q".into(), ..Default::default() });
    for invalid in [
        retry_of(v1::Selector::default(), 0, false),
        retry_of(v1::Selector { ended_from_ms: 1, ..Default::default() }, 0, false),
        retry_of(whole_task(), u32::MAX, false),
        ActRequest { selector, ..retry_of(whole_task(), 0, true) },
    ] {
        assert_eq!(live(invalid), Err(Code::Invalid));
    }
}

#[test]
fn only_an_operator_retries_the_task_of_another_user() {
    let cluster = failed("");
    let task = Selection::Task(cluster.task());
    let tally = cluster.retry_as(&user("bob"), whole(), &task).unwrap();
    assert!(tally.skipped.contains_key(&Skipped::NotOwner) && cluster.task().has_ended);
    let tally = cluster.retry_as(&Principal { operator: true, ..user("bob") }, whole(), &task).unwrap();
    assert_eq!((tally.changed, tally.foreign), (2, 2));
}

#[test]
fn a_retry_is_no_way_around_bans_and_limits() {
    for cluster in [failed("").with_user("ann", r#"{"banned":true}"#), failed("priority=5000")] {
        assert_eq!(cluster.retry(whole()).unwrap_err().code, Code::Forbidden);
        assert!(cluster.task().has_ended);
    }
    let cluster = failed("").with_user("ann", r#"{"max_live":9}"#);
    cluster.retry(ActRequest { dry_run: true, ..whole() }).unwrap();
    cluster.retry(whole()).unwrap();
    assert_eq!(cluster.charged.get(), 2);
}

#[test]
fn a_job_does_not_run_again_with_a_priority_that_an_operator_gave_it() {
    let cluster = Cluster::new("array=1");
    cluster.apply(&Command::Act { action: Action::Priority(5_000), targets: vec![Target::Job(2)], actor: "op".into() });
    cluster.run(Work, &[1]);
    assert_eq!(cluster.retry(whole()).unwrap_err().code, Code::Forbidden);
    let steps = vec![StepChange { priority: Some(1), ..Default::default() }];
    assert_eq!(cluster.amend(UpdateTaskRequest { steps, retry: true, ..Default::default() }).unwrap().changed, 1);
}

#[test]
fn remade_outputs_are_merged_again_but_not_built_again() {
    let cluster = Cluster::new("array=2 build=true merge=1");
    cluster.run(Build, &[0]);
    cluster.run(Work, &[0, 0]);
    cluster.run(Merge, &[0, 0]);
    assert_eq!((cluster.retry(whole()).unwrap().changed, cluster.resumed.get()), (0, 0));
    let tally = cluster.retry(retry_of(whole_task(), 0, true)).unwrap();
    assert!(tally.skipped.is_empty(), "{tally:?}");
    assert_eq!([Build, Work, Merge].map(|role| cluster.live(role).len()), [0, 2, 2]);
}

#[test]
fn stale_jobs_run_again_unless_states_are_selected() {
    let cluster = Cluster::new("array=2 parent=1");
    cluster.script("parent_ended", "jobs=2");
    cluster.run(Work, &[0, 0]);
    cluster.script("remade", "output=1");
    assert_eq!(cluster.retry(in_states(&["failed"])).unwrap().changed, 0);
    cluster.retry(whole()).unwrap();
    assert_eq!(cluster.live(Work), [1]);
}

#[test]
fn a_killed_task_without_jobs_continues_only_if_it_is_named() {
    let cluster = Cluster::new("array=2 parent=1");
    cluster.script("kill", "");
    let selector = Some(v1::Selector { queue: "Q".into(), ..Default::default() });
    assert_eq!(cluster.retry(ActRequest { selector, ..whole() }).unwrap().changed, 0);
    let long_ago = v1::Selector { ended_before_ms: 1, ..whole_task() };
    assert_eq!(cluster.retry(retry_of(long_ago, 0, false)).unwrap().changed, 0);
    assert_eq!(cluster.retry(whole()).unwrap().changed, 1);
    assert!(!cluster.task().has_ended);
}

#[test]
fn a_task_of_a_deleted_queue_must_be_moved() {
    let cluster = failed("queue=9");
    assert_eq!(cluster.retry(whole()).unwrap_err().code, Code::NotFound);
    let steps = vec![StepChange { queue: "Q".into(), ..Default::default() }];
    assert_eq!(cluster.amend(UpdateTaskRequest { steps, retry: true, ..Default::default() }).unwrap().changed, 2);
    assert!(!cluster.task().is_queue_deleted);
}

#[test]
fn named_jobs_run_again_without_their_neighbours() {
    let (cluster, ann, mut selections) = (failed(""), user("ann"), Selections::default());
    let retry = Retry::new(whole(), &ann).unwrap();
    let job = |index: u32, state: &str| v1::JobView {
        job_id: SHARD.id(TASK + 1 + u64::from(index)),
        task_id: SHARD.id(TASK),
        index,
        state: state.into(),
        step: "work".into(),
        owner: "ann".into(),
        ..Default::default()
    };
    assert_eq!(selections.add_job(job(0, "finished"), &retry), Err(Skipped::Finished));
    selections.add_job(job(2, "failed"), &retry).unwrap();
    cluster.retry_as(&ann, whole(), &selections.into_vec()[0]).unwrap();
    assert_eq!(cluster.live(Work), [2]);
}

#[test]
fn a_retry_continues_beyond_one_command() {
    let cluster = Cluster::new("array=12000");
    cluster.script("kill", "");
    let rounds = cluster.machine().rounds();
    let tally = cluster.retry(whole()).unwrap();
    assert_eq!((tally.changed, tally.retried.len(), cluster.live(Work).len()), (12_000, 10_000, 12_000));
    assert!(cluster.machine().rounds() > rounds + 1);
}
