use super::cluster::{Cluster, user, whole};
use moso_proto::Code;
use moso_proto::step::Role::{self, Build, Close, Merge, Work};
use moso_proto::v1::{Positions, StepChange, UpdateTaskRequest};
use moso_queue::Command;
use moso_queue::records::command::Outcome;

fn new_body(role: Role) -> UpdateTaskRequest {
    let change =
        StepChange { step: role.name().into(), body: "new".into(), again: role == Build, ..Default::default() };
    UpdateTaskRequest { steps: vec![change], ..Default::default() }
}

fn changed(start: u32, end: u32) -> UpdateTaskRequest {
    UpdateTaskRequest { retry: true, changed_jobs: vec![Positions { start, end }], ..Default::default() }
}

fn start(cluster: &Cluster, position: u32) -> (u64, u32) {
    let (seq, attempt) = cluster.lease(Work, position).unwrap();
    cluster.apply(&Command::Phase { jobs: vec![(seq, attempt, 2)] });
    (seq, attempt)
}

#[test]
fn jobs_that_have_read_a_changed_input_run_again_before_the_merge() {
    let cluster = Cluster::new("array=3 merge=0");
    cluster.run(Work, &[0]);
    let running = start(&cluster, 1);
    cluster.amend(changed(0, 3)).unwrap();
    cluster.report(running, Outcome::Finished, 0);
    cluster.report(running, Outcome::Finished, 0);
    assert_eq!(cluster.live(Work), [0, 1, 2]);
    cluster.run(Work, &[0, 0, 0]);
    cluster.run(Merge, &[0]);
    assert!(cluster.task().has_succeeded);
    assert_eq!(cluster.amend(changed(2, 4)).unwrap_err().code, Code::Invalid);
}

#[test]
fn a_repeated_request_makes_nothing_stale() {
    let cluster = Cluster::new("array=1");
    cluster.run(Work, &[0]);
    for expected in [1, 0] {
        assert_eq!(cluster.amend_as(&user("ann"), changed(0, 1), 7).unwrap().changed, expected);
        cluster.run(Work, &vec![0; expected as usize]);
    }
    assert!(cluster.task().has_succeeded);
}

#[test]
fn a_task_whose_stale_output_cannot_be_replaced_never_succeeds() {
    let cluster = Cluster::new("array=1 close=true");
    cluster.run(Work, &[0]);
    cluster.run(Close, &[0]);
    assert!(cluster.task().has_succeeded);
    cluster.amend(UpdateTaskRequest { steps: new_body(Work).steps, ..changed(0, 1) }).unwrap();
    assert!(cluster.task().has_ended && !cluster.task().has_succeeded);
}

#[test]
fn a_job_that_was_killed_stays_stale_and_its_task_ends() {
    let cluster = Cluster::new("array=2");
    let running = start(&cluster, 0);
    cluster.amend(changed(0, 1)).unwrap();
    cluster.script("kill", "");
    cluster.report(running, Outcome::Finished, 0);
    cluster.remake();
    assert!(cluster.task().has_ended && !cluster.task().has_succeeded);
}

#[test]
fn a_change_during_the_build_repeats_it() {
    let cluster = Cluster::new("array=1 build=true");
    let building = cluster.lease(Build, 0).unwrap();
    cluster.amend(new_body(Build)).unwrap();
    cluster.report(building, Outcome::Finished, 0);
    assert_eq!((cluster.live(Build), cluster.lease(Work, 0)), (vec![0], None));
    cluster.run(Build, &[0]);
    cluster.run(Work, &[0]);
    assert!(cluster.task().has_succeeded);
}

#[test]
fn no_job_starts_until_the_task_has_been_built_again() {
    for exit_code in [0, 1] {
        let cluster = Cluster::new("array=4 build=true");
        cluster.run(Build, &[0]);
        let (running, returned) = (start(&cluster, 0), start(&cluster, 1));
        let prefetched = cluster.lease(Work, 2).unwrap();
        cluster.amend(new_body(Build)).unwrap();
        cluster.report(returned, Outcome::Released, 0);
        cluster.report(prefetched, Outcome::Finished, 0);
        assert_eq!([1, 2, 3].map(|position| cluster.lease(Work, position)), [None; 3]);
        cluster.run(Build, &[exit_code]);
        cluster.report(running, Outcome::Finished, 0);
        if exit_code != 0 {
            assert!(cluster.task().has_ended);
            cluster.retry(whole()).unwrap();
            cluster.run(Build, &[0]);
        }
        assert_eq!(cluster.live(Work), [1, 2, 3]);
        cluster.run(Work, &[0, 0, 0]);
        assert!(cluster.task().has_succeeded);
    }
}

#[test]
fn a_new_merge_command_merges_again_once_the_work_is_over() {
    let cluster = Cluster::new("array=2 merge=1");
    cluster.run(Work, &[0, 0]);
    cluster.run(Merge, &[0, 0]);
    cluster.script("extend", "jobs=1");
    cluster.amend(new_body(Merge)).unwrap();
    cluster.run(Work, &[0]);
    cluster.run(Merge, &[0]);
    assert!(!cluster.task().has_ended);
    cluster.remake();
    assert_eq!(cluster.live(Merge), [0, 1]);
    cluster.run(Merge, &[0, 0]);
    assert!(cluster.task().has_succeeded);
}

#[test]
fn a_retried_task_that_is_above_its_goal_succeeds_and_merges_again() {
    let cluster = Cluster::new("array=4 goal=500 merge=0");
    cluster.run(Work, &[0, 0]);
    cluster.run(Merge, &[0]);
    cluster.retry(whole()).unwrap();
    cluster.run(Work, &[0, 1]);
    assert_eq!(cluster.live(Merge), [1]);
    cluster.run(Merge, &[0]);
    assert!(cluster.task().has_succeeded);
}
