//! The indexes of the archive, filled by a real machine.

use super::packs::{commit, open};
use crate::keys::EndedKind;
use crate::state::{Direction, LAST_KEY, StateStore};
use moso_proto::{JobState, ShardId, level};
use moso_queue::machine::unwritten::{Record, Unwritten};
use moso_queue::meta::limits::DAY_MS;
use moso_queue::records::command::{Action, EntryBuilder, JobResult, Outcome, Submit, SubmitJob, Target};
use moso_queue::records::failure::Subject;
use moso_queue::records::retention::{DeletedJob, Deletion, RetentionCommand};
use moso_queue::{ClassKey, Command, Effects, Machine};

const BODY_BYTES: u64 = 100;
const DAY: u16 = 20_000;
const NOW_MS: u64 = DAY as u64 * DAY_MS;

struct Shard {
    store: StateStore,
    machine: Machine,
    unwritten: Unwritten,
    index: u64,
    /// Early versions wrote none.
    has_indexes: bool,
    _folder: tempfile::TempDir,
}

impl Shard {
    fn new() -> Shard {
        let ((_folder, store), machine) = (open(), Machine::new(ShardId(1)));
        let mut shard =
            Shard { store, unwritten: Unwritten::new(&machine), machine, index: 0, has_indexes: true, _folder };
        shard.apply(Command::Level(level::LEVEL));
        shard
    }

    fn apply(&mut self, command: Command) {
        let (mut entry, mut effects) = (EntryBuilder::default(), Effects::default());
        entry.push_command(&command);
        self.machine.apply(entry.finish(NOW_MS + self.index), &mut effects, &mut Vec::new()).unwrap();
        self.unwritten.take(&mut effects);
        self.index += 1;
    }

    fn write(&mut self) {
        let (changes, mut batch) = (self.unwritten.detach(&self.machine), self.store.writer());
        batch.put_packed(changes.ended_jobs(), changes.ended_tasks());
        changes.records(|record| match record {
            Record::Body(seq, Some(body)) => batch.put_body(seq, body),
            Record::Body(seq, None) => batch.delete_body(seq),
            Record::Task(seq, Some(task)) => batch.put_task(seq, task),
            Record::Task(seq, None) => batch.delete_task(seq),
            Record::Kept(seq, _) => batch.keep_body(DAY, seq),
            _ => {}
        });
        if self.has_indexes {
            batch.index(&changes);
        }
        commit(&self.store, batch, self.index);
    }

    /// Adds a task whose jobs all end in this state, and returns their numbers.
    fn add(&mut self, owner: &str, jobs: usize, state: JobState) -> Vec<u64> {
        let jobs = self.add_unwritten(owner, jobs, state);
        self.write();
        jobs
    }

    fn add_unwritten(&mut self, owner: &str, jobs: usize, state: JobState) -> Vec<u64> {
        let job = SubmitJob { body: vec![7; BODY_BYTES as usize].into(), ..SubmitJob::default() };
        let submission = (u128::from(NOW_MS) << 80 | u128::from(self.index)).to_be_bytes();
        let class = ClassKey { queue: 1, owner: owner.into(), ..ClassKey::default() };
        self.apply(Command::Submit(
            Submit { submission, class, body_type: owner.into(), jobs: vec![job; jobs], ..Submit::default() }.into(),
        ));
        let jobs: Vec<u64> = self.machine.jobs().from(0).map(|job| job.seq).collect();
        if state == JobState::Cancelled {
            self.apply(Command::Act {
                action: Action::Kill(9),
                targets: jobs.iter().copied().map(Target::Job).collect(),
                actor: owner.into(),
            });
        } else {
            self.apply(Command::Lease {
                session: 1,
                worker: "w".into(),
                ttl_ms: 1,
                request: 1,
                queue: 0,
                jobs: jobs.clone(),
            });
            let outcome = if state == JobState::Failed { Outcome::FailedForGood } else { Outcome::Finished };
            let results =
                jobs.iter().map(|&seq| JobResult { seq, attempt: 1, outcome, report: None, then: None }).collect();
            self.apply(Command::Results { session: 1, results });
        }
        jobs
    }

    fn delete(&mut self, seq: u64) {
        let tasks =
            vec![Deletion { jobs: vec![DeletedJob { seq, ended_ms: NOW_MS, is_clean: false }], ..Deletion::default() }];
        self.apply(Command::Retention(RetentionCommand::Delete { round: self.machine.rounds(), tasks }.into()));
        self.write();
    }

    fn assert_failed(&self, jobs: &[u64]) {
        let groups = self.store.unsuccessful_groups(|group| group.of == Subject::Job(JobState::Failed)).unwrap();
        assert_eq!(groups.iter().map(|(_, total)| total.entries).sum::<u64>(), jobs.len() as u64);
        let found = |direction, limit| self.store.unsuccessful(&groups, (0, 0)..LAST_KEY, direction, limit).unwrap();
        assert!(found(Direction::Up, usize::MAX).iter().map(|((_, seq), _)| seq).eq(jobs));
        assert!(found(Direction::Down, 3).iter().map(|((_, seq), _)| seq).eq(jobs.iter().rev().take(3)));
        assert_eq!(self.store.kept_bytes().unwrap(), BODY_BYTES * jobs.len() as u64);
    }

    fn archived(&self, kind: EndedKind) -> Vec<u64> {
        self.store.scan_ended(kind, None, usize::MAX).unwrap().into_iter().map(|(_, seq, _)| seq).collect()
    }

    fn with_body(&self, jobs: &[u64]) -> Vec<u64> {
        jobs.iter().copied().filter(|&seq| self.store.body(seq).unwrap().is_some()).collect()
    }
}

#[test]
fn successful_jobs_have_no_entries() {
    let mut shard = Shard::new();
    shard.add("ann", 5, JobState::Finished);
    assert!(shard.store.is_indexed().unwrap());
    assert_eq!(shard.store.first_keyed(vec![0xf0]..vec![0xf4], 1).unwrap(), []);
}

#[test]
fn older_records_are_indexed_while_jobs_end_and_are_deleted_on_both_sides_of_the_position() {
    let mut shard = Shard { has_indexes: false, ..Shard::new() };
    let mut failed = shard.add("ann", 2_500, JobState::Failed);
    shard.has_indexes = true;
    shard.apply(Command::Level(level::LEVEL));
    shard.write();
    assert!(!shard.store.is_indexed().unwrap());
    while shard.store.index_more().unwrap() {
        failed.extend(shard.add("bob", 1, JobState::Failed));
        shard.delete(failed.remove(0));
        shard.delete(failed.remove(2_200));
    }
    assert!(shard.store.is_indexed().unwrap());
    shard.assert_failed(&failed);
}

#[test]
fn the_bodies_of_unsuccessful_jobs_are_counted_by_owner() {
    let mut shard = Shard::new();
    shard.add("ann", 3, JobState::Failed);
    shard.add("ann", 2, JobState::Cancelled);
    shard.add("eve", 2, JobState::Finished);
    let failed = shard.add("bob", 10, JobState::Failed);
    shard.delete(failed[0]);
    let mut by_owner = Default::default();
    shard.store.add_failed_bytes(&mut by_owner).unwrap();
    assert_eq!(by_owner, [("ann".to_owned(), 5 * BODY_BYTES), ("bob".to_owned(), 9 * BODY_BYTES)].into());
}

#[test]
fn unsuccessful_jobs_outlive_the_others_and_stay_while_they_are_awaited() {
    let mut shard = Shard::new();
    // More than are thinned at once.
    let mut failed = Vec::new();
    for _ in 0..300 {
        shard.add_unwritten("ann", 2, JobState::Finished);
        failed.extend(shard.add_unwritten("ann", 1, JobState::Failed));
    }
    let awaited = shard.add("ann", 3, JobState::Failed);
    failed.extend(&awaited);
    shard.add("ann", 1, JobState::Finished);
    let mut batch = shard.store.writer();
    (1..shard.machine.next_seq()).for_each(|seq| batch.put_history(DAY, crate::keys::ATTEMPTS, seq, 0, b"attempt"));
    batch.put_order(DAY, EndedKind::Job, NOW_MS, 1, &failed[0].to_be_bytes());
    commit(&shard.store, batch, shard.index);
    assert!(!shard.store.is_thinned(DAY).unwrap());

    assert!(shard.store.expire_successful_before(DAY + 1).unwrap());
    assert!(shard.store.is_thinned(DAY).unwrap());
    assert_eq!((shard.archived(EndedKind::Job), shard.with_body(&failed)), (failed.clone(), failed.clone()));
    shard.assert_failed(&failed);
    let tasks = shard.archived(EndedKind::Task);
    assert!(tasks.iter().map(|task| task + 1).eq(failed[..=300].iter().copied()));
    let attempts = shard.store.first_attempts(DAY, 0..u64::MAX, usize::MAX).unwrap();
    assert_eq!(attempts.len(), failed.len() + tasks.len());

    shard.store.expire_all_before(DAY + 1, &[awaited[0] - 1]).unwrap();
    assert_eq!((shard.archived(EndedKind::Job), shard.with_body(&failed)), (awaited.clone(), awaited.clone()));
    shard.assert_failed(&awaited);
    shard.store.expire_all_before(DAY + 1, &[]).unwrap();
    shard.assert_failed(&[]);
    assert!(shard.store.days_before(u16::MAX).unwrap().is_empty());
}

#[test]
fn a_task_keeps_all_its_jobs_while_it_is_live_or_unsuccessful() {
    let mut shard = Shard::new();
    let class = ClassKey { queue: 1, ..ClassKey::default() };
    let submission = (u128::from(NOW_MS) << 80).to_be_bytes();
    shard.apply(Command::Submit(Submit { submission, class, array: 2, ..Submit::default() }.into()));
    for (seq, outcome, day) in [(2, Outcome::Finished, DAY), (3, Outcome::FailedForGood, DAY + 2)] {
        shard.index += u64::from(day - DAY) * DAY_MS;
        let worker = "w".into();
        shard.apply(Command::Lease { session: 1, worker, ttl_ms: 1, request: day.into(), queue: 0, jobs: vec![seq] });
        let results = vec![JobResult { seq, attempt: 1, outcome, report: None, then: None }];
        shard.apply(Command::Results { session: 1, results });
        shard.write();
        shard.store.expire_all_before(DAY + 1, &[]).unwrap();
        shard.store.expire_successful_before(day + 1).unwrap();
        assert_eq!(shard.archived(EndedKind::Job), Vec::from_iter(2..=seq));
    }
    shard.store.expire_all_before(DAY + 3, &[]).unwrap();
    assert!(shard.archived(EndedKind::Job).is_empty());
}

#[test]
fn an_expired_day_keeps_the_unstarted_jobs_of_spared_arrays() {
    let mut shard = Shard::new();
    let jobs = shard.add("ann", 3, JobState::Failed);
    let mut batch = shard.store.writer();
    jobs.iter().for_each(|&array| batch.put_ended_rest(DAY, array, b"record"));
    commit(&shard.store, batch, shard.index + 1);
    shard.store.drop_ended_before(DAY + 1, std::slice::from_ref(&(jobs[1]..jobs[2]))).unwrap();
    let kept = shard.store.first_ended_rests(DAY, 0..u64::MAX, 9).unwrap();
    assert_eq!(kept.iter().map(|(array, _)| *array).collect::<Vec<_>>(), [jobs[1]]);
}

#[test]
fn an_expired_day_keeps_only_the_spared_jobs_of_a_pack() {
    let mut shard = Shard::new();
    let jobs = shard.add("ann", 20, JobState::Failed);
    for spared in [&[jobs[3]..jobs[5], jobs[9]..jobs[10]][..], &[]] {
        shard.store.drop_ended_before(DAY + 1, spared).unwrap();
        let kept: Vec<u64> = spared.iter().cloned().flatten().collect();
        assert!(shard.store.scan_ended(EndedKind::Job, None, 99).unwrap().iter().map(|(_, seq, _)| seq).eq(&kept));
        assert_eq!(shard.with_body(&jobs), kept);
        shard.assert_failed(&kept);
    }
}
