use super::*;

fn plan(scouts: u32, memory_mib: &[u64]) -> Plan {
    let samples = memory_mib.iter().map(|mib| Sample { memory_kib: mib * 1024, run_ms: 35_000, disk_kib: 0 }).collect();
    let progress = TaskProgress { stage: Stage::Scouts, samples, ..TaskProgress::default() };
    Plan { policy: TaskPolicy { scouts, ..TaskPolicy::default() }, progress }
}

#[test]
fn the_others_run_once_half_of_the_scouts_have_finished() {
    assert_eq!(plan(10, &[500; 4]).judge(6), None);
    // Expected: the eighth of ten, 800 MiB, plus a tenth, in steps of 64.
    let ten = [100, 200, 300, 400, 500, 600, 700, 800, 900, 9_000];
    let Some(Step::Go { memory_mib, verdict }) = plan(10, &ten).judge(0) else { panic!("they may run") };
    assert_eq!((memory_mib, &*verdict), (896, "10 of its 10 first jobs finished, within 35 s and 896 MiB"));
    assert!(matches!(plan(10, &[0; 5]).judge(5), Some(Step::Go { memory_mib: 0, .. })));
}

#[test]
fn the_others_are_closed_if_most_scouts_failed() {
    assert_eq!(plan(10, &[]).judge(1), None);
    let Some(Step::Stop { verdict }) = plan(10, &[1; 4]).judge(0) else { panic!("six have failed") };
    assert_eq!(&*verdict, "6 of its 10 first jobs failed, so the others were closed");
}

#[test]
fn a_quorum_says_how_many_scouts_must_finish() {
    let with = |quorum, finished| {
        let mut plan = plan(10, &vec![0; finished]);
        plan.policy.scout_quorum = std::num::NonZeroU8::new(quorum);
        plan
    };
    assert_eq!(with(9, 8).judge(2), None);
    assert!(matches!(with(9, 8).judge(0), Some(Step::Stop { .. })));
    assert!(matches!(with(9, 9).judge(1), Some(Step::Go { .. })));
    assert!(matches!(with(1, 1).judge(0), Some(Step::Go { .. })));
}

#[test]
fn goals_and_failures_are_counted() {
    let counts = |live, finished, failed| {
        let mut counts = [0; STATES];
        (counts[JobState::Running as usize], counts[JobState::Finished as usize]) = (live, finished);
        counts[JobState::Failed as usize] = failed;
        counts
    };
    let pause = Pause { permille: 300, after: 10 };
    let plan = Plan { policy: TaskPolicy { goal: 950, pause, ..TaskPolicy::default() }, ..Plan::open() };
    let mut again = plan.clone();
    again.progress.uncounted = (14, 6);
    // Expected: 30 % of 10 are 3, and 95 % of 40 are 38.
    for (plan, live, finished, failed, next) in [
        (&plan, 31, 6, 3, None),
        (&plan, 30, 8, 2, None),
        (&plan, 30, 7, 3, Some((Stage::Paused, "3 of 10 jobs have failed, so the others are held"))),
        (&plan, 0, 20, 20, None),
        (&again, 11, 20, 9, None),
        (&again, 10, 21, 9, Some((Stage::Paused, "3 of 10 jobs have failed, so the others are held"))),
        (&plan, 3, 37, 0, None),
        (&plan, 2, 38, 0, Some((Stage::Reached, "38 of its 40 jobs have finished, which was its goal"))),
        (&plan, 0, 38, 2, Some((Stage::Reached, "38 of its 40 jobs have finished, which was its goal"))),
        (&plan, 0, 40, 0, None),
        (&Plan::open(), 2, 1, 37, None),
    ] {
        let next = next.map(|(stage, verdict)| (stage, verdict.to_owned()));
        assert_eq!(plan.next(40, &counts(live, finished, failed)), next, "{live} {finished} {failed}");
    }
}

#[test]
fn the_first_rule_that_matches_decides() {
    let rule = |code, text: &str, then| Rule { code, text: text.into(), then };
    let memory = Then::Memory { percent: 200, most_mib: 5_000 };
    let rules = [rule(Some(137), "", memory), rule(None, "No such file", Then::Stop), rule(Some(1), "", Then::Free)];
    let report = |exit_code, text: &str| Report {
        exit_code,
        errors: vec![("exe".into(), exit_code, text.into())],
        ..Report::default()
    };
    for (report, then) in [
        (report(137, "killed"), Some(memory)),
        (report(1, "x.py: no such FILE or directory"), Some(Then::Stop)),
        (report(1, "other"), Some(Then::Free)),
        (report(2, "other"), None),
        (Report { exit_code: 1, ..Report::default() }, Some(Then::Free)),
    ] {
        assert_eq!(Rule::find(&rules, &report), then, "{report:?}");
    }
    for (asked_mib, used_kib, next_mib) in
        [(1_000, 0, 2_048), (0, 1_000 * 1024, 2_048), (4_000, 0, 5_000), (9_000, 0, 9_000)]
    {
        assert_eq!(memory.memory_mib(asked_mib, used_kib), next_mib);
    }
}

#[test]
fn a_higher_threshold_needs_a_longer_run_of_failures() {
    let mut counts = [0; STATES];
    counts[JobState::Activated as usize] = 1;
    counts[JobState::Finished as usize] = 90_000;
    counts[JobState::Failed as usize] = 2_000;
    let shortest_run = |permille| {
        let pause = Pause { permille, after: PAUSE_AFTER };
        (0..2_000).find(|&failed_in_a_row| {
            let mut plan = Plan::open();
            (plan.policy.pause, plan.progress.failed_in_a_row) = (pause, failed_in_a_row);
            plan.next(92_001, &counts).is_some()
        })
    };
    assert_eq!([100, 500, 800, 900, 1_000].map(shortest_run), [Some(20), Some(20), Some(62), Some(132), None]);
}
