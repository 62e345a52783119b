use super::*;
use moso_proto::v1::StateCount;

fn view(state: &str, ended_ms: u64, counts: &[(&str, u32)]) -> Option<TaskView> {
    let count = |(state, jobs): &(&str, u32)| StateCount { state: (*state).into(), jobs: *jobs };
    let counts = counts.iter().map(count).collect();
    Some(TaskView { state: state.into(), ended_ms, counts, ..TaskView::default() })
}

fn task(parts: usize, command: &str) -> PartedTask {
    PartedTask { jobs: 4, parts: vec![TaskPart::default(); parts], command: command.into(), ..PartedTask::default() }
}

#[test]
fn a_retry_runs_what_is_missing() {
    for (positions, finished, missing) in [
        (vec![], vec![1, 2], vec![(0, 1), (3, 5)]),
        (vec![(3, 5), (9, 11)], vec![1, 3], vec![(3, 4), (9, 10)]),
        (vec![(3, 5), (9, 11)], vec![], vec![(3, 5), (9, 11)]),
        (vec![(0, 2)], vec![0, 1], vec![]),
    ] {
        let part = TaskPart { positions, ..TaskPart::default() };
        assert_eq!(gaps(part.positions(5), &finished.into_iter().collect()), missing, "{part:?}");
    }
}

#[test]
fn the_state_of_a_task_follows_from_its_parts() {
    let status = |task: &PartedTask, views: &[Option<TaskView>]| task.summary(views).status;
    let some = view("finished", 9, &[("finished", 3), ("failed", 1)]);
    assert_eq!(status(&task(1, ""), std::slice::from_ref(&some)), "finished");
    assert_eq!(status(&task(2, ""), &[some.clone(), view("ready", 0, &[("activated", 1)])]), "ready");
    assert_eq!(status(&task(2, ""), &[some.clone(), view("done", 9, &[("finished", 1)])]), "done");
    assert_eq!(status(&task(1, "kill"), &[view("running", 0, &[("running", 4)])]), "aborting");
    assert_eq!(status(&task(1, "kill"), &[view("aborted", 9, &[("cancelled", 4)])]), "aborted");
    assert_eq!(status(&task(1, ""), &[view("failed", 9, &[("failed", 4)])]), "failed");
    assert_eq!(status(&task(1, "pause"), &[view("ready", 0, &[("throttled", 4)])]), "paused");
    let mut known = task(1, "");
    known.parts[0].ended = Some(PartEnd { finished: 4, time_ms: 9, ..PartEnd::default() });
    assert_eq!(status(&known, &[None]), "done");
    assert_eq!(task(1, "").summary(&[some]).failed, 1);
    // A merge job has failed, and runs again.
    let mut merged = task(1, "");
    merged.parts.extend([Role::Merge, Role::Merge].map(TaskPart::of));
    let [all, failed] = [("finished", 4), ("failed", 1)].map(|count| view("", 9, &[count]));
    assert_eq!(status(&merged, &[all.clone(), failed.clone(), failed.clone()]), "finished");
    assert_eq!(status(&merged, &[all.clone(), failed.clone(), view("running", 0, &[])]), "running");
    assert_eq!(status(&merged, &[all.clone(), failed, all]), "done");
}

#[test]
fn renamed_fields_keep_their_stored_names() {
    let (split_rule, registered) = (Some(SplitRule::default()), Some(Registered { parts: 0, error: "down".into() }));
    let task = PartedTask { split_rule, registered, ..PartedTask::default() };
    let stored = serde_json::to_value(task).unwrap();
    assert!(stored["cut"].is_object() && stored["registered"]["trouble"] == "down", "{stored}");
}
