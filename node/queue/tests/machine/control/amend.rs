use super::cluster::{Cluster, TASK, user};
use crate::store::SHARD;
use moso_proto::Code;
use moso_proto::level::LEVEL;
use moso_proto::step::Role::{Build, Merge, Work};
use moso_proto::v1::{StepChange, UpdateTaskRequest};
use moso_queue::leader::retry::Storage;
use moso_queue::leader::rights::Principal;
use moso_queue::records::command::{Action, Command, Target};

fn request(change: StepChange) -> UpdateTaskRequest {
    UpdateTaskRequest { steps: vec![change], ..Default::default() }
}

fn new_body() -> UpdateTaskRequest {
    request(StepChange { body: "new".into(), ..Default::default() })
}

fn to_group(group: &str) -> UpdateTaskRequest {
    request(StepChange { group: Some(group.into()), ..Default::default() })
}

fn has_new_body(cluster: &Cluster) -> bool {
    cluster.store.borrow().body(TASK).unwrap().is_some_and(|body| body == "new")
}

#[track_caller]
fn refused(cluster: &Cluster, request: UpdateTaskRequest) -> Code {
    let before = cluster.machine().rounds();
    let fault = cluster.amend(request).unwrap_err();
    assert_eq!(cluster.machine().rounds(), before, "{fault:?}");
    fault.code
}

#[test]
fn a_change_alone_reruns_nothing_and_needs_a_live_task() {
    let cluster = Cluster::new("array=3");
    cluster.run(Work, &[1]);
    assert_eq!(cluster.amend(new_body()).unwrap().changed, 2);
    assert!(has_new_body(&cluster) && cluster.live(Work) == [1, 2]);
    cluster.run(Work, &[0, 0]);
    assert_eq!(refused(&cluster, new_body()), Code::WrongState);
}

#[test]
fn a_task_that_is_done_keeps_a_change_for_later_jobs() {
    let cluster = Cluster::new("array=1");
    cluster.run(Work, &[0]);
    assert_eq!(cluster.amend(UpdateTaskRequest { retry: true, ..new_body() }).unwrap().changed, 0);
    assert!(has_new_body(&cluster) && cluster.task().has_succeeded);
}

#[test]
fn requests_that_do_not_fit_the_task_are_refused() {
    let (cluster, none) = (Cluster::new("array=2"), StepChange::default);
    for invalid in [
        UpdateTaskRequest { attempts: 1, ..new_body() },
        UpdateTaskRequest { ends_watch: true, ..new_body() },
        UpdateTaskRequest { finished: true, ..new_body() },
        UpdateTaskRequest { retry: true, finished_jobs: vec![SHARD.id(TASK)], ..new_body() },
        UpdateTaskRequest { retry: true, finished_jobs: vec![SHARD.id(TASK + 3)], ..new_body() },
        UpdateTaskRequest { steps: [to_group("a").steps, to_group("b").steps].concat(), ..new_body() },
        request(StepChange { step: "merge".into(), ..none() }),
        request(StepChange { again: true, ..none() }),
        request(StepChange { jobs_per_job: 2, ..none() }),
        request(StepChange { body_type: "other".into(), ..none() }),
    ] {
        assert_eq!(refused(&cluster, invalid.clone()), Code::Invalid, "{invalid:?}");
    }
    assert_eq!(refused(&cluster, request(StepChange { queue: "other".into(), ..none() })), Code::NotFound);
    assert_eq!(refused(&cluster, UpdateTaskRequest { replaces: "another".into(), ..new_body() }), Code::Conflict);
    let files = (0..17).map(|number| number.to_string()).collect();
    assert_eq!(refused(&cluster, UpdateTaskRequest { files, ..new_body() }), Code::TooLarge);
}

#[test]
fn a_correction_reruns_the_named_jobs_and_the_merges_that_read_them() {
    let cluster = Cluster::new("array=3 merge=1");
    cluster.run(Work, &[0, 0, 0]);
    cluster.run(Merge, &[0, 0, 0]);
    cluster.amend(UpdateTaskRequest { retry: true, finished_jobs: vec![SHARD.id(TASK + 2)], ..new_body() }).unwrap();
    assert_eq!([Work, Merge].map(|role| cluster.live(role)), [[1], [1]]);
    assert_eq!(cluster.step(Work).stale(), 0);
}

#[test]
fn a_correction_changes_nothing_if_a_finished_job_cannot_run_again() {
    let cluster = Cluster::new("array=2 close=true");
    cluster.run(Work, &[0, 1]);
    assert_eq!(refused(&cluster, UpdateTaskRequest { retry: true, finished: true, ..new_body() }), Code::WrongState);
}

#[test]
fn other_work_does_not_inherit_a_granted_priority() {
    let of_one_job = Cluster::new("array=2");
    of_one_job.apply(&Command::Act {
        action: Action::Priority(5_000),
        targets: vec![Target::Job(2)],
        actor: "op".into(),
    });
    for cluster in [Cluster::new("array=2 priority=5000"), of_one_job] {
        assert_eq!(refused(&cluster, new_body()), Code::Forbidden);
        cluster.amend(request(StepChange { label: "user".into(), ..Default::default() })).unwrap();
        cluster.amend(request(StepChange { body: "new".into(), priority: Some(1), ..Default::default() })).unwrap();
    }
}

#[test]
fn all_steps_join_a_new_group_and_cannot_take_its_priorities_away() {
    let cluster = Cluster::new("array=2 build=true").with_user("group:top", r#"{"max_priority":5000}"#);
    assert_eq!(refused(&cluster, to_group("higgs")), Code::Forbidden);
    cluster.amend(to_group("top")).unwrap();
    assert_eq!(&*cluster.machine().classes().get(cluster.step(Build).class).key.group, "top");
    assert_eq!(cluster.charged.get(), 3);
    assert_eq!(refused(&cluster, to_group("")), Code::Forbidden);
}

#[test]
fn a_manager_may_steer_a_task_but_not_supply_its_code() {
    let cluster = Cluster::new("array=2");
    cluster.amend(to_group("top")).unwrap();
    let manager = Principal { production: ["top".into()].into(), ..user("bob") };
    let lower = || request(StepChange { priority: Some(1), ..Default::default() });
    assert!(cluster.amend_as(&user("bob"), lower(), 1).unwrap_err().message.contains("belongs to ann"));
    assert_eq!(cluster.amend_as(&manager, new_body(), 2).unwrap_err().code, Code::Forbidden);
    cluster.amend_as(&manager, lower(), 3).unwrap();
}

#[test]
fn a_repeated_request_builds_once() {
    let rebuild = request(StepChange { step: "build".into(), again: true, ..Default::default() });
    // Entries of level 9 must replay as they did.
    for (level, retry, exit_code, builds) in [
        (LEVEL, true, 0, [1, 0, 1, 0]),
        (LEVEL, false, 0, [1, 0, 1, 0]),
        (LEVEL, true, 1, [1, 0, 1, 0]),
        (9, true, 0, [1, 1, 1, 1]),
    ] {
        let cluster = Cluster::at_level(level, "array=1 build=true");
        cluster.run(Build, &[exit_code]);
        let built = [7, 7, 8, 7].map(|request_id| {
            cluster.amend_as(&user("ann"), UpdateTaskRequest { retry, ..rebuild.clone() }, request_id).unwrap();
            let count = cluster.live(Build).len();
            cluster.run(Build, &vec![0; count]);
            count
        });
        assert_eq!(built, builds, "level {level}, retry: {retry}, exit code {exit_code}");
    }
}

#[test]
fn a_repeated_request_for_a_build_does_not_undo_a_kill() {
    for retry in [false, true] {
        let cluster = Cluster::new("array=1 build=true");
        let rebuild = UpdateTaskRequest {
            retry,
            ..request(StepChange { step: "build".into(), again: true, ..Default::default() })
        };
        cluster.amend_as(&user("ann"), rebuild.clone(), 7).unwrap();
        cluster.script("kill", "");
        let killed = cluster.machine().digest();
        cluster.amend_as(&user("ann"), UpdateTaskRequest { asked_ago_ms: 2_000, ..rebuild }, 7).unwrap();
        assert_eq!(cluster.machine().digest(), killed);
    }
}
