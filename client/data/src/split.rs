//! Cuts a list of files into jobs.

use super::Input;
use serde::{Deserialize, Serialize};
use std::ops::Range;

/// Files of a job: their names must fit on a command line.
pub const JOB_FILES_MAX: u32 = 5_000;

/// What a job may read. A larger file has a job of its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Portion {
    pub files: u32,
    pub bytes: u64,
}

/// The files of each job: as many as fit, in their order.
pub fn cut(inputs: &[Input], portion: Portion) -> Vec<Range<usize>> {
    let mut jobs: Vec<Range<usize>> = Vec::new();
    // Room in the last job; `None`: its only file is too large.
    let mut left: Option<u64> = None;
    for (at, input) in inputs.iter().enumerate() {
        let room = left.and_then(|left| left.checked_sub(input.bytes));
        match (jobs.last_mut().filter(|job| job.len() < portion.files as usize), room) {
            (Some(job), Some(_)) => (job.end, left) = (at + 1, room),
            _ => {
                jobs.push(at..at + 1);
                left = portion.bytes.checked_sub(input.bytes);
            }
        }
    }
    jobs
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::test_runner::{Config, RngSeed};

    fn inputs(sizes: &[u64]) -> Vec<Input> {
        sizes.iter().map(|&bytes| Input { path: String::new(), bytes }).collect()
    }

    #[test]
    fn jobs_get_as_many_files_as_fit() {
        for (files, bytes, sizes, jobs) in [
            (2, u64::MAX, &[1, 1, 1, 1, 1][..], &[0..2, 2..4, 4..5][..]),
            (9, 10, &[4, 6, 1, 20, 0, 9], &[0..2, 2..3, 3..4, 4..6]),
            (1, 10, &[0, 0], &[0..1, 1..2]),
            (5, 0, &[], &[]),
        ] {
            assert_eq!(cut(&inputs(sizes), Portion { files, bytes }), jobs, "{sizes:?}");
        }
    }

    proptest::proptest! {
        #![proptest_config(Config { failure_persistence: None, rng_seed: RngSeed::Fixed(1), ..Config::default() })]

        #[test]
        fn each_file_is_in_one_job(sizes in proptest::collection::vec(0_u64..100, 0..60), files in 1_u32..9, bytes in 0_u64..300) {
            let inputs = inputs(&sizes);
            let jobs = cut(&inputs, Portion { files, bytes });
            let all: Vec<usize> = jobs.iter().cloned().flatten().collect();
            assert_eq!(all, (0..sizes.len()).collect::<Vec<_>>());
            for job in &jobs {
                let sum: u64 = sizes[job.clone()].iter().sum();
                assert!(job.len() == 1 || job.len() <= files as usize && sum <= bytes);
            }
            // No job could have taken the first file of the next.
            for pair in jobs.windows(2) {
                let sum: u64 = sizes[pair[0].start..=pair[1].start].iter().sum();
                assert!(pair[0].len() == files as usize || sum > bytes);
            }
        }
    }
}
