//! Questions about the history that version 0.2 wrote: four finished and two failed jobs of one day.

use moso_history::{Error, Query, Result};
use moso_parquet::{Day, Layout, Reader};
use std::path::{Path, PathBuf};
use std::time::Duration;

fn sample() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/formats/v0.2/history")
}

/// Each group with its number of jobs.
fn jobs(query: Query) -> Result<Vec<(String, u64)>> {
    let groups = query.since(Duration::MAX).run(&sample())?;
    Ok(groups.into_iter().map(|(group, sum)| (group.join("|"), sum.jobs)).collect())
}

#[test]
fn jobs_are_grouped() {
    let found = jobs(Query::by(["state", "queue", "owner", "error", "day"])).unwrap();
    let [finished, failed] = ["finished|EXAMPLE|ada||2026-12-26", "failed|EXAMPLE|ada|exit code 7: no disk|2026-12-26"];
    assert_eq!(found, [(finished.into(), 4), (failed.into(), 2)]);
    assert_eq!(jobs(Query::default()).unwrap(), [(String::new(), 6)]);
}

#[test]
fn the_history_of_v0_3_has_the_earlier_attempts_too() {
    let (_, sum) = Query::default().since(Duration::MAX).run(&sample().join("../../v0.3/history")).unwrap().remove(0);
    assert_eq!((sum.jobs, sum.attempts, sum.failed_attempts), (6, 8, 4));
}

#[test]
fn the_history_of_v0_4_has_its_typed_and_panda_jobs() {
    let (_, sum) = Query::default().since(Duration::MAX).run(&sample().join("../../v0.4/history")).unwrap().remove(0);
    assert_eq!((sum.jobs, sum.attempts, sum.failed_attempts), (3, 3, 0));
}

#[test]
fn the_rows_of_jobs_stand_for_their_last_attempts() {
    let (_, sum) = Query::default().since(Duration::MAX).run(&sample()).unwrap().remove(0);
    assert_eq!((sum.attempts, sum.failed_attempts, sum.failures), (6, 2, 2));
    assert_eq!((sum.run_ms, sum.core_ms), (sum.last_run_ms, sum.last_run_ms));
}

#[test]
fn each_value_that_a_group_shows_selects_its_jobs() {
    for column in ["day", "hour", "minute", "state", "task", "exit_code", "error", "group", "machine", "counted"] {
        for (value, count) in jobs(Query::by([column])).unwrap() {
            assert_eq!(
                jobs(Query::default().only(column, &value)).unwrap(),
                [(String::new(), count)],
                "{column}={value}"
            );
        }
    }
    assert_eq!(jobs(Query::default().only("day", "2026-12-25")).unwrap(), []);
}

#[test]
fn a_question_that_nothing_can_match_is_refused() {
    for query in [
        Query::by(["colour"]),
        Query::default().only("day", "26.12.2026"),
        Query::default().only("task", "x"),
        Query::default().only("state", "faild"),
        Query::default().only("state", "failed").only("state", "finished"),
        Query::default().only("queue", "A").only("queue", "B"),
    ] {
        assert!(matches!(jobs(query.clone()), Err(Error::Invalid(_))), "{query:?}");
    }
}

#[test]
fn a_file_that_is_cut_short_is_named() {
    let folder = tempfile::tempdir().unwrap();
    let name = "day=2026-12-26/shard-1.parquet";
    let (bytes, copy) = (std::fs::read(sample().join(name)).unwrap(), folder.path().join(name));
    std::fs::create_dir(copy.parent().unwrap()).unwrap();
    std::fs::write(copy, &bytes[..bytes.len() / 2]).unwrap();
    let error = Query::default().since(Duration::MAX).run(folder.path()).unwrap_err();
    assert!(matches!(&error, Error::Damaged(text) if text.contains(name)), "{error}");
}

#[test]
fn a_retried_job_stops_counting_before_its_row_is_removed() {
    let (folder, name) = (tempfile::tempdir().unwrap(), "day=2026-12-26/shard-1.parquet");
    let day = folder.path().join("day=2026-12-26");
    std::fs::create_dir(&day).unwrap();
    std::fs::copy(sample().join(name), folder.path().join(name)).unwrap();
    let mut rows = Reader::open(&sample().join(name)).unwrap().rows(0, &mut || Ok(())).unwrap().split_off(4);
    Day::new(day.join("_retried"), 1).add(&mut rows, Layout::Parts, &mut || Ok(())).unwrap();
    let jobs = || Query::default().since(Duration::MAX).run(folder.path()).unwrap()[0].1.jobs;
    assert_eq!(jobs(), 4);
    assert_eq!((moso_parquet::remove_retried(&day, 1, &mut || Ok(())).unwrap(), jobs()), (1, 4));
}

#[test]
fn stray_files_and_folders_change_no_sum() {
    let (folder, day) = (tempfile::tempdir().unwrap(), "day=2026-12-26");
    let write = |name: String, bytes: &[u8]| {
        std::fs::create_dir_all(folder.path().join(&name).parent().unwrap()).unwrap();
        std::fs::write(folder.path().join(name), bytes).unwrap();
    };
    for file in std::fs::read_dir(sample().join(day)).unwrap().map(|file| file.unwrap()) {
        let (name, bytes) = (file.file_name().into_string().unwrap(), std::fs::read(file.path()).unwrap());
        for path in [format!("{day}/{name}"), format!("{day}/Copy of {name}"), format!("{day}.bak/{name}")] {
            write(path, &bytes);
        }
    }
    for name in ["/._shard-1.parquet", "/export.parquet", "/.DS_Store", ".tar.gz"] {
        write(format!("{day}{name}"), b"something else");
    }
    assert_eq!(Query::default().since(Duration::MAX).run(folder.path()).unwrap()[0].1.jobs, 6);
}
