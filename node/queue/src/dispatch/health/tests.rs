use super::*;
use crate::base::hash::mix;

/// Attempts that take a millisecond, one after the other.
#[derive(Default)]
struct Grid {
    health: Health,
    handler: Arc<str>,
    now_ms: u64,
}

impl Grid {
    fn attempt(&mut self, (task, job): (u64, u64), place: &Place) -> Attempt {
        self.health.started(place, 1);
        self.now_ms += 2;
        let (leased_ms, ended_ms) = (self.now_ms - 1, self.now_ms);
        Attempt {
            job: (1, job),
            task: (1, task),
            handler: self.handler.clone(),
            owner: "ann".into(),
            place: place.clone(),
            leased_ms,
            ended_ms,
        }
    }

    fn fail(&mut self, job: (u64, u64), place: &Place) -> Attempt {
        let attempt = self.attempt(job, place);
        self.health.failed(&attempt, &Circumstances::default());
        attempt
    }

    fn finish(&mut self, job: (u64, u64), place: &Place) {
        let attempt = self.attempt(job, place);
        self.health.finished(&attempt);
    }

    fn blamed(&self) -> Vec<Place> {
        self.health.blames().into_iter().map(|blame| blame.place).collect()
    }
}

fn queue(id: u32) -> Place {
    Place::new(id, "")
}

#[test]
fn a_queue_is_to_blame_once_another_finishes_what_it_failed() {
    let mut grid = Grid::default();
    (0..5).for_each(|job| drop(grid.fail((job, job), &queue(1))));
    let mark = grid.health.mark(&queue(1)).unwrap();
    assert!(mark.limits_leases() && mark.is_suspect_for("ann", "") && !mark.is_suspect_for("bob", ""));
    (0..4).for_each(|job| grid.finish((job, job), &queue(2)));
    grid.finish((9, 9), &queue(2));
    assert_eq!(grid.blamed(), [], "another task says nothing about these");
    grid.finish((4, 4), &queue(2));
    assert_eq!(grid.blamed(), [queue(1)]);
}

#[test]
fn a_later_job_of_the_same_task_stands_for_those_that_failed() {
    let mut grid = Grid::default();
    let earlier = grid.attempt((0, 99), &queue(2));
    (0..5).for_each(|job| drop(grid.fail((0, job), &queue(1))));
    grid.health.finished(&earlier);
    assert_eq!(grid.blamed(), []);
    grid.finish((0, 7), &queue(2));
    assert_eq!(grid.blamed(), [queue(1)]);
}

#[test]
fn jobs_that_fail_everywhere_blame_nobody() {
    let mut grid = Grid::default();
    // A range of bad inputs in the middle of a task.
    (0..90).for_each(|job| drop(grid.fail((0, job), &queue(job as u32 % 3))));
    (90..100).for_each(|job| grid.finish((0, job), &queue(0)));
    (0..100).for_each(|job| grid.finish((1, 200 + job), &queue(7)));
    assert_eq!(grid.blamed(), []);
}

#[test]
fn jobs_that_fail_by_chance_blame_nobody() {
    for percent in [5, 30, 50, 80] {
        let (mut grid, mut draws) = (Grid::default(), (1..).map(|draw| mix(draw * 100 + percent)));
        for job in 0..3_000 {
            for draw in draws.by_ref() {
                let place = Place::new(draw as u32 % 4, &format!("wn{}", draw >> 32 & 3));
                if (draw >> 40) % 100 >= percent {
                    grid.finish((0, job), &place);
                    break;
                }
                grid.fail((0, job), &place);
            }
            assert_eq!(grid.blamed(), [], "{percent} %, job {job}");
        }
    }
}

#[test]
fn one_machine_does_not_bring_blame_on_its_queue() {
    let mut grid = Grid::default();
    (0..20).for_each(|job| drop(grid.fail((0, job), &Place::new(1, "hole"))));
    grid.finish((0, 30), &queue(2));
    assert_eq!(grid.blamed(), [Place::new(1, "hole")]);
    (20..22).for_each(|job| drop(grid.fail((0, job), &Place::new(1, &format!("wn{job}")))));
    assert_eq!(grid.blamed()[0], queue(1), "three machines are no coincidence");
}

#[test]
fn a_few_early_failures_among_many_long_jobs_are_not_suspect() {
    let mut grid = Grid::default();
    let first: Vec<_> = (0..1_000).map(|job| grid.attempt((0, job), &queue(1))).collect();
    for attempt in first.into_iter().take(50) {
        grid.health.failed(&Attempt { ended_ms: grid.now_ms + 1, ..attempt }, &Circumstances::default());
    }
    grid.health.started(&queue(1), 50);
    (0..5).for_each(|job| drop(grid.fail((0, 2_000 + job), &queue(1))));
    assert_eq!(grid.health.suspects().count(), 0);
    [1, 2].into_iter().for_each(|minutes| grid.health.tidy(minutes * 60_000));
    assert!(grid.health.is_quiet(), "the others have kept running");
}

#[test]
fn an_attempt_that_was_lost_to_a_place_is_given_back() {
    let mut grid = Grid::default();
    let first = grid.fail((0, 1), &queue(1));
    assert!(!grid.health.excuse(&first, &|_| false, false));
    let is_excluded = |place: &Place| place.queue == 1;
    let excused = [2, 3, 1].map(|id| {
        let attempt = grid.fail((0, 1), &queue(id));
        grid.health.excuse(&attempt, &is_excluded, false)
    });
    assert_eq!(excused, [true, false, true]);
}

#[test]
fn a_job_does_not_end_at_places_that_have_not_worked_while_others_do() {
    for (meanwhile_at, expected) in [(None, false), (Some(1), false), (Some(9), true)] {
        let mut grid = Grid::default();
        let first = grid.fail((0, 1), &queue(1));
        assert!(!grid.health.excuse(&first, &|_| false, false));
        meanwhile_at.into_iter().for_each(|id| grid.finish((5, 6), &queue(id)));
        let last = grid.fail((0, 1), &queue(2));
        assert_eq!(grid.health.excuse(&last, &|_| false, true), expected, "{meanwhile_at:?}");
    }
}

#[test]
fn later_successes_of_an_owner_do_not_turn_old_failures_against_a_place() {
    let (mut grid, places) = (Grid::default(), ["a", "b"].map(|machine| Place::new(1, machine)));
    // Each job fails once, wherever it runs.
    (0..60).for_each(|job| drop(grid.fail((0, job), &places[usize::from(job < 7)])));
    (0..60).for_each(|job| grid.finish((0, job), &places[0]));
    (100..1_000).for_each(|job| grid.finish((job, job), &queue(2)));
    assert_eq!(grid.blamed(), []);
}

#[test]
fn a_machine_that_fails_one_task_is_remembered_although_it_finishes_others() {
    let (mut grid, place) = (Grid::default(), Place::new(1, "a"));
    for job in 0..3 {
        grid.fail((0, job), &place);
        grid.finish((9, 9 + job), &place);
    }
    assert_eq!([grid.health.grade(&place, "ann"), grid.health.grade(&place, "bob")], [2, 0]);
    grid.finish((0, 5), &place);
    assert_eq!(grid.health.grade(&place, "ann"), 0);
}

#[test]
fn a_suspect_machine_is_cleared_by_one_job_that_keeps_running() {
    let (mut grid, place) = (Grid::default(), Place::new(1, "a"));
    (0..12).for_each(|job| drop(grid.fail((0, job), &place)));
    grid.health.started(&place, 1);
    grid.health.tidy(20_000);
    assert!(grid.health.mark(&place).unwrap().is_suspect, "it may have only just begun");
    grid.health.tidy(40_000);
    assert_eq!(grid.health.mark(&place), None);
}

#[test]
fn a_kind_that_fails_everywhere_does_not_keep_other_kinds_from_any_machine() {
    let mut grid = Grid { handler: "broken".into(), ..Grid::default() };
    let machines = [Place::new(1, "a"), Place::new(1, "b")];
    (0..40).for_each(|job| drop(grid.fail((job, job), &machines[job as usize % 2])));
    for machine in &machines {
        let mark = grid.health.mark(machine).unwrap();
        assert!(!mark.is_suspect_for("ann", "sound") && !mark.limits_leases());
    }
    grid.handler = "sound".into();
    grid.finish((99, 99), &machines[0]);
    assert!(machines.iter().all(|machine| grid.health.mark(machine).is_none()));
    assert_eq!(grid.blamed(), []);
}
