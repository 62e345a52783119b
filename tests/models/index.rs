//! The ready index: no job is taken twice or lost, a job that is put back comes first, and a closed index gives
//! nothing.

use super::orders;
use moso_queue::records::class::{ClassId, ClassKey};
use moso_tests::model::scheduled::ready::{Popped, Position, ReadyIndex, Wanted};
use shuttle::sync::mpsc;
use shuttle::thread;
use std::sync::Arc;

fn key(class: u32) -> Arc<ClassKey> {
    Arc::new(ClassKey {
        queue: 1,
        share: class % 2,
        owner: ["a", "b", "c"][class as usize % 3].into(),
        ..Default::default()
    })
}

/// The jobs of one class are single, and those of each other class belong to one task.
fn add(index: &ReadyIndex, seq: u64, is_returned: bool) {
    let class = (seq % 3) as u32;
    let position = Position { task: (class != 1).then_some(0), is_returned, ..Position::default() };
    index.add(ClassId(class), &key(class), (seq % 2) as i32, position, [seq].into_iter());
}

fn push(index: &ReadyIndex, seq: u64) {
    add(index, seq, false);
}

fn pop(index: &ReadyIndex, max: usize, by_age: bool) -> Vec<Popped> {
    let mut out = Vec::new();
    index.pop(1, &Wanted { rank: &|share| share, by_age, now_ms: max as u64, ..Wanted::any(max) }, &mut out);
    assert!(out.len() <= max);
    out
}

fn rest(index: &ReadyIndex) -> Vec<u64> {
    let mut seqs = Vec::new();
    loop {
        let popped = pop(index, 3, false);
        if popped.is_empty() {
            return seqs;
        }
        seqs.extend(popped.iter().map(|popped| popped.seq));
    }
}

/// Does something with the index in another thread.
fn beside<T: Send + 'static>(
    index: &Arc<ReadyIndex>,
    run: impl FnOnce(&ReadyIndex) -> T + Send + 'static,
) -> thread::JoinHandle<T> {
    let index = index.clone();
    thread::spawn(move || run(&index))
}

#[track_caller]
fn assert_each_once(mut seqs: Vec<u64>, expected: impl IntoIterator<Item = u64>) {
    seqs.sort_unstable();
    assert_eq!(seqs, expected.into_iter().collect::<Vec<_>>());
}

/// One thread pushes, tidies and puts back, while others pop by priority and by age.
fn storm() {
    const JOBS: u64 = 6;
    let index = Arc::new(ReadyIndex::default());
    let (back, returned) = mpsc::channel::<Popped>();
    let poppers: Vec<_> = (0..2usize)
        .map(|popper| {
            let (index, back) = (index.clone(), back.clone());
            thread::spawn(move || {
                let mut kept = Vec::new();
                for _ in 0..3 {
                    for popped in pop(&index, 1 + popper, popper == 1) {
                        // Every third job is put back, as if its lease had not been proposed.
                        match popped.seq.is_multiple_of(3) {
                            true => back.send(popped).unwrap(),
                            false => kept.push(popped.seq),
                        }
                    }
                }
                kept
            })
        })
        .collect();
    drop(back);
    let put_back = |popped: Popped| add(&index, popped.seq, true);
    for seq in 1..=JOBS {
        push(&index, seq);
        returned.try_iter().for_each(put_back);
        if seq % 2 == 0 {
            index.tidy();
        }
    }
    let mut seqs: Vec<u64> = poppers.into_iter().flat_map(|popper| popper.join().unwrap()).collect();
    returned.iter().for_each(put_back);
    seqs.extend(rest(&index));
    assert_each_once(seqs, 1..=JOBS);
    assert_eq!(index.ready(1), 0, "the counters are back at zero");
}

#[test]
fn every_job_is_taken_once() {
    orders(8_000, storm);
}

/// A level is emptied, removed and created again while a popper walks over it.
#[test]
fn removing_a_level_loses_nothing() {
    orders(8_000, || {
        let index = Arc::new(ReadyIndex::default());
        push(&index, 2);
        let popper = beside(&index, |index| pop(index, 1, false));
        index.tidy();
        push(&index, 8);
        let mut seqs: Vec<u64> = popper.join().unwrap().iter().map(|popped| popped.seq).collect();
        assert_eq!(seqs.len(), 1, "there was a job at any time");
        seqs.extend(rest(&index));
        assert_each_once(seqs, [2, 8]);
    });
}

/// A run of single jobs is closed, and removed by a popper, while the writer begins the next.
#[test]
fn closing_a_run_loses_nothing() {
    // These are single jobs of one class and priority. The fourth is too far from the others to share their run.
    const SEQS: [u64; 5] = [1, 7, 13, (6 << 32) + 1, (6 << 32) + 7];
    orders(4_000, || {
        let index = Arc::new(ReadyIndex::default());
        SEQS[..2].iter().for_each(|seq| push(&index, *seq));
        let popper = beside(&index, |index| (0..4).flat_map(|_| pop(index, 1, false)).collect::<Vec<_>>());
        SEQS[2..].iter().for_each(|seq| push(&index, *seq));
        let mut seqs: Vec<u64> = popper.join().unwrap().iter().map(|popped| popped.seq).collect();
        seqs.extend(rest(&index));
        assert_eq!(seqs, SEQS);
    });
}

/// Two poppers, which are told of each push in turn, and pop once each time. Returns how many jobs each pop gave, and
/// how many are left.
fn told(by_age: [bool; 2]) -> (Vec<usize>, u64) {
    let index = Arc::new(ReadyIndex::default());
    let poppers = by_age.map(|by_age| {
        let (tell, told) = mpsc::channel::<()>();
        let index = index.clone();
        let popper = thread::spawn(move || told.iter().map(|()| pop(&index, 1, by_age).len()).collect::<Vec<_>>());
        (tell, popper)
    });
    for seq in 1..=4u64 {
        push(&index, seq);
        poppers[seq as usize % 2].0.send(()).unwrap();
    }
    let mut looks = Vec::new();
    for (tell, popper) in poppers {
        drop(tell);
        looks.extend(popper.join().unwrap());
    }
    (looks, index.ready(1))
}

/// Whoever is told of a push finds a job, if all pop in the same order.
#[test]
fn a_popper_that_is_told_of_a_push_finds_a_job() {
    orders(8_000, || assert_eq!(told([false, false]), (vec![1; 4], 0)));
}

/// A popper that goes by age may take another's job, and leave one where the other has already looked. The other then
/// finds nothing, but the job is still counted, so that somebody is woken for it.
#[test]
fn a_job_that_was_overlooked_is_counted() {
    for by_age in [[false, true], [true, true]] {
        orders(5_000, move || {
            let (looks, left) = told(by_age);
            assert_eq!(looks.iter().sum::<usize>() as u64 + left, 4);
        });
    }
}

#[test]
fn a_job_that_is_put_back_is_the_first_of_its_class() {
    orders(5_000, || {
        let index = Arc::new(ReadyIndex::default());
        [3, 9, 15].into_iter().for_each(|seq| push(&index, seq));
        let first = pop(&index, 1, false).remove(0);
        assert_eq!(first.seq, 3);
        let popper = beside(&index, |index| pop(index, 1, false).remove(0).seq);
        add(&index, first.seq, true);
        let here: Vec<u64> = pop(&index, 2, false).iter().map(|popped| popped.seq).collect();
        let there = popper.join().unwrap();
        // The other popper took it, or popped before it was put back.
        assert!(there == 3 || here[0] == 3, "{there}, {here:?}");
        assert!(here.is_sorted());
        assert_each_once([here, vec![there]].concat(), [3, 9, 15]);
    });
}

/// A pop in progress may still take jobs, which the old leader then refuses to lease.
#[test]
fn a_closed_index_gives_nothing() {
    orders(5_000, || {
        let index = Arc::new(ReadyIndex::default());
        (1..=3).for_each(|seq| push(&index, seq));
        let popper = beside(&index, |index| pop(index, 2, false).len());
        index.close();
        push(&index, 4);
        assert!(pop(&index, 9, false).is_empty() && pop(&index, 9, true).is_empty());
        let taken = popper.join().unwrap();
        assert!(taken == 0 || taken == 2, "{taken}");
        assert_eq!(index.ready(1), 4 - taken as u64, "the remaining jobs are counted");
    });
}

/// Hints to other nodes may count too many jobs, but never too few.
#[test]
fn a_summary_never_counts_too_few_jobs() {
    orders(5_000, || {
        let index = Arc::new(ReadyIndex::default());
        (1..=2).for_each(|seq| push(&index, seq));
        let popper = beside(&index, |index| {
            let taken = pop(index, 2, false);
            // If it took the new job, then one of the others is left.
            let left = index.ready(1);
            assert!(left >= 1 || taken.iter().all(|popped| popped.seq < 3), "{taken:?}, and no job is counted");
            taken.len() as u64
        });
        push(&index, 3);
        let taken = popper.join().unwrap();
        assert_eq!(index.ready(1), 3 - taken);
    });
}

/// Two threads move a task to the end of its line, or find it empty, while the writer adds jobs to it.
#[test]
fn a_task_that_moves_keeps_a_place_in_the_line() {
    orders(8_000, || {
        let index = Arc::new(ReadyIndex::default());
        [3, 9].into_iter().for_each(|seq| push(&index, seq));
        let poppers = [1, 2].map(|max| beside(&index, move |index| pop(index, max, false)));
        add(&index, 15, true);
        index.tidy();
        push(&index, 21);
        let mut seqs: Vec<_> =
            poppers.into_iter().flat_map(|popper| popper.join().unwrap()).map(|job| job.seq).collect();
        seqs.extend(rest(&index));
        assert_each_once(seqs, [3, 9, 15, 21]);
    });
}
