//! Several writers, mergers and readers in one folder, which stall, die and repeat each other.

#![allow(clippy::unwrap_used)]

use moso_parquet::{Day, Layout, Listing, Reader, Row, finish_merge, merge, prepare, read_day, remove_retried, tidy};
use moso_proto::ShardId;
use moso_proto::v1::JobView;
use std::fs::Permissions;
use std::io;
use std::ops::Range;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};

const SHARDS: u64 = 64;

/// Job `n` ends at time `n`, in one of the shards.
fn rows(numbers: Range<u64>) -> Vec<Row> {
    let mut rows = Vec::new();
    for n in numbers {
        let job = JobView {
            job_id: ShardId((n % SHARDS) as u16 + 1).id(n / SHARDS + 1),
            state: "finished".into(),
            queue: format!("Q{}", n % 50),
            worker: format!("W{}", n / 3_001),
            leased_ms: if n % 3 == 0 { 1_893_456_100_000 + n } else { 0 },
            ended_ms: 1_893_456_200_000 + n,
            ..JobView::default()
        };
        Row::push(&mut rows, &job);
    }
    rows
}

fn sorted(mut rows: Vec<Row>) -> Vec<Row> {
    rows.sort_by_key(Row::key);
    rows
}

fn add(day: &mut Day, numbers: Range<u64>) -> u64 {
    day.add(&mut rows(numbers), Layout::Parts, &mut || Ok(())).unwrap()
}

fn names(day: &Path) -> Vec<String> {
    let mut names: Vec<_> =
        day.read_dir().unwrap().map(|file| file.unwrap().file_name().into_string().unwrap()).collect();
    names.sort();
    names
}

fn read<'a>(day: &Path, names: impl IntoIterator<Item = &'a String>) -> io::Result<Vec<Row>> {
    let mut rows = Vec::new();
    for name in names {
        let reader = Reader::open(&day.join(name))?;
        for group in 0..reader.groups() {
            rows.extend(reader.rows(group, &mut || Ok(()))?);
        }
    }
    Ok(sorted(rows))
}

/// As DuckDB and pandas read.
fn by_pattern(day: &Path) -> io::Result<Vec<Row>> {
    read(day, names(day).iter().filter(|name| name.ends_with(".parquet")))
}

/// As moso reads.
fn by_listing(day: &Path) -> Vec<Row> {
    read_day(day, |files| read(day, files.iter().map(|file| &file.name))).unwrap().unwrap()
}

#[track_caller]
fn assert_has(day: &Path, numbers: Range<u64>) {
    let (wanted, found) = (sorted(rows(numbers)), by_pattern(day).unwrap());
    assert!(
        found == wanted && by_listing(day) == wanted,
        "{} rows of {} in {:?}",
        found.len(),
        wanted.len(),
        names(day)
    );
}

fn folder() -> (tempfile::TempDir, PathBuf) {
    let folder = tempfile::tempdir().unwrap();
    let day = folder.path().join("day=2030-01-01");
    (folder, day)
}

#[test]
fn a_file_costs_the_same_late_in_the_day_whatever_the_number_of_shards() {
    let (_folder, path) = folder();
    let mut day = Day::new(path.clone(), 1);
    let (mut bytes, mut steps) = (Vec::new(), Vec::new());
    for n in 0..52 {
        let mut pieces = 0;
        let mut count = || {
            pieces += 1;
            Ok(())
        };
        bytes.push(day.add(&mut rows(n * 1_000..(n + 1) * 1_000), Layout::Parts, &mut count).unwrap());
        steps.push(pieces);
    }
    assert!(bytes[51] < bytes[0] * 11 / 10 && steps[51] == steps[1], "{bytes:?} {steps:?}");
    let on_disk = || names(&path).iter().map(|name| path.join(name).metadata().unwrap().len()).collect::<Vec<_>>();
    assert_eq!(on_disk(), bytes, "no file was written again");

    assert_eq!(merge(&path, 1, &mut || Ok(())).unwrap(), 52);
    assert_eq!(names(&path), ["merged-000001-000052.parquet"]);
    assert!(on_disk()[0] < 40 * 52_000);
    assert_has(&path, 0..52_000);
    assert_eq!(day.losses().unwrap(), []);
}

#[test]
fn rows_that_any_kind_of_file_has_are_not_added() {
    let (_folder, path) = folder();
    let mut day = Day::new(path.clone(), 1);
    day.add(&mut rows(100..200), Layout::Shards, &mut || Ok(())).unwrap();
    day.add(&mut rows(150..300), Layout::Shards, &mut || Ok(())).unwrap();
    assert_eq!(names(&path).len(), SHARDS as usize);
    add(&mut day, 250..400);
    add(&mut day, 400..500);
    merge(&path, 2, &mut || Ok(())).unwrap();
    assert_eq!(add(&mut Day::new(path.clone(), 2), 100..500), 0);
    // The day was closed, and the clock goes back.
    add(&mut day, 50..450);
    add(&mut day, 0..60);
    assert_eq!(merge(&path, 2, &mut || Ok(())).unwrap(), 2);
    assert_eq!(names(&path)[..2], ["merged-000001-000002.parquet", "merged-000003-000004.parquet"]);
    assert_has(&path, 0..500);
}

#[test]
fn a_writer_or_merger_that_stalls_at_any_step_repeats_and_drops_nothing() {
    type Work = fn(&Path, moso_parquet::Pace) -> io::Result<u64>;
    let works: [Work; 3] = [
        |path, pace| Day::new(path.to_owned(), 1).add(&mut rows(15..30), Layout::Parts, pace),
        |path, pace| Day::new(path.to_owned(), 1).add(&mut rows(20..21), Layout::Shards, pace),
        |path, pace| merge(path, 1, pace).map(|parts| parts as u64),
    ];
    for (work, step) in works.into_iter().flat_map(|work| [0, 1, 2, 20].map(|step| (work, step))) {
        let (_folder, path) = folder();
        let mut other = Day::new(path.clone(), 2);
        add(&mut other, 0..10);
        add(&mut other, 10..20);
        let mut steps = 0..;
        let mut stall = || {
            if steps.next() == Some(step) {
                add(&mut other, 18..40);
                merge(&path, 2, &mut || Ok(())).unwrap();
            }
            Ok(())
        };
        if let Err(error) = work(&path, &mut stall) {
            assert_eq!(error.kind(), io::ErrorKind::NotFound);
        }
        assert_has(&path, 0..40);
        assert_eq!(names(&path).len(), 1);
    }
}

#[test]
fn a_merge_that_is_cut_off_fails_patterns_until_anybody_finishes_it() {
    let (_folder, path) = folder();
    let mut day = Day::new(path.clone(), 1);
    (0..3).for_each(|n| assert!(add(&mut day, n * 10..(n + 1) * 10) > 0));
    let parts: Vec<_> =
        names(&path).iter().map(|name| (path.join(name), std::fs::read(path.join(name)).unwrap())).collect();
    merge(&path, 1, &mut || Ok(())).unwrap();
    let merged = path.join(&names(&path)[0]);
    // The number of parts that are left; with 4, the merged file is still a claim.
    for left in 0..=4 {
        parts.iter().take(left).for_each(|(path, bytes)| std::fs::write(path, bytes).unwrap());
        std::fs::write(path.join("merging-0123abcd.parquet"), "wait").unwrap();
        if left == 4 {
            std::fs::rename(&merged, path.join(".0123abcd.claim")).unwrap();
        }
        assert!(by_pattern(&path).is_err());
        assert_eq!(by_listing(&path), sorted(rows(0..30)));
        finish_merge(&path).unwrap();
        assert_has(&path, 0..30);
        assert_eq!(names(&path).len(), if left == 4 { 3 } else { 1 });
    }
}

#[test]
fn readers_count_right_while_three_nodes_add_and_merge_the_same_rows() {
    let (_folder, path) = folder();
    add(&mut Day::new(path.clone(), 1), 0..1);
    let (written, is_done) = (AtomicU64::new(1), AtomicBool::new(false));
    let write = |node: u32| {
        let mut day = Day::new(path.clone(), node);
        for n in 1..60 {
            let mut rows = rows(0..n * 7 + u64::from(node));
            let count = rows.len() as u64;
            while let Err(error) = day.add(&mut rows, Layout::Parts, &mut || Ok(())) {
                assert_eq!(error.kind(), io::ErrorKind::NotFound, "{error}");
            }
            written.fetch_max(count, SeqCst);
            if n % 6 == 0
                && let Err(error) = merge(&path, node, &mut || Ok(()))
            {
                assert_eq!(error.kind(), io::ErrorKind::NotFound, "{error}");
            }
        }
        assert_eq!(day.losses().unwrap(), []);
    };
    let check = |read: &dyn Fn() -> Option<Vec<Row>>| {
        while !is_done.load(SeqCst) {
            let least = written.load(SeqCst);
            let Some(found) = read() else { continue };
            assert!(found.windows(2).all(|pair| pair[0].key() < pair[1].key()), "a row is there twice");
            assert!(rows(0..least).iter().all(|row| found.binary_search_by_key(&row.key(), Row::key).is_ok()));
        }
    };
    std::thread::scope(|scope| {
        scope.spawn(|| check(&|| Some(by_listing(&path))));
        scope.spawn(|| check(&|| by_pattern(&path).ok()));
        let ended = [1, 2, 3].map(|node| scope.spawn(move || write(node))).map(|writer| writer.join());
        is_done.store(true, SeqCst);
        ended.into_iter().for_each(Result::unwrap);
    });
    assert_has(&path, 0..59 * 7 + 3);
    assert!(names(&path).iter().any(|name| name.starts_with("merged-")));
}

#[test]
fn files_that_are_damaged_deleted_or_replaced_are_reported() {
    let (folder, path) = folder();
    let mut day = Day::new(path.clone(), 1);
    day.add(&mut rows(0..1), Layout::Shards, &mut || Ok(())).unwrap();
    let older = std::fs::read(path.join("shard-1.parquet")).unwrap();
    day.add(&mut rows(64..65), Layout::Shards, &mut || Ok(())).unwrap();
    assert_eq!(day.losses().unwrap(), []);
    std::fs::write(path.join("shard-1.parquet"), older).unwrap();
    assert_eq!(day.losses().unwrap()[0].shard, Some(1));

    add(&mut day, 0..10);
    let part = path.join(&names(&path)[0]);
    std::fs::write(&part, "PAR1").unwrap();
    add(&mut day, 0..20);
    assert!(day.losses().unwrap()[0].damage.as_ref().unwrap().contains("part-000001"));
    assert_eq!(merge(&path, 1, &mut || Ok(())).unwrap_err().kind(), io::ErrorKind::InvalidData);
    std::fs::remove_file(part).unwrap();
    assert_eq!(day.losses().unwrap()[0].shard, None);
    assert_has(&path, 0..20);

    for name in [".shard-1.unfinished-1", ".0123abcd.unfinished-1", ".0123abcd.unfinished-11"] {
        std::fs::write(path.join(name), "").unwrap();
    }
    tidy(folder.path(), 1).unwrap();
    assert_eq!(Listing::of(&path).unwrap().drafts(), [".0123abcd.unfinished-11"]);
}

#[test]
fn a_released_file_keeps_its_rows_when_more_are_added() {
    let (_folder, path) = folder();
    let sample = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/formats/v0.2/history/day=2026-12-26");
    std::fs::create_dir(&path).unwrap();
    std::fs::copy(sample.join("shard-1.parquet"), path.join("shard-1.parquet")).unwrap();
    let old = by_listing(&path);
    let mut both = [rows(0..1), old.clone()].concat();
    Day::new(path.clone(), 1).add(&mut both, Layout::Shards, &mut || Ok(())).unwrap();
    assert_eq!(names(&path), ["shard-1.parquet"]);
    assert!(!old.is_empty() && by_listing(&path) == sorted([rows(0..1), old].concat()));
}

/// Records that these jobs were retried.
fn retry(day: &Path, numbers: Range<u64>) {
    add(&mut Day::new(day.join("_retried"), 1), numbers);
}

fn remove(day: &Path) -> usize {
    remove_retried(day, 1, &mut || Ok(())).unwrap()
}

#[test]
fn the_rows_of_retried_jobs_leave_any_kind_of_file_and_do_not_return() {
    let (_folder, path) = folder();
    let mut day = Day::new(path.clone(), 1);
    day.add(&mut rows(0..2), Layout::Shards, &mut || Ok(())).unwrap();
    (0..4).for_each(|n| assert!(add(&mut day, n * 10..(n + 1) * 10) > 0));
    retry(&path, 25..45);
    assert_eq!([remove(&path), remove(&path)], [2, 0], "only the files with such rows are written, and only once");
    assert_eq!((add(&mut day, 0..45), day.losses().unwrap()), (0, vec![]));
    assert_has(&path, 0..25);

    assert_eq!(merge(&path, 1, &mut || Ok(())).unwrap(), 4);
    for (retried, files, left) in [(20..25, 1, 0..20), (0..5, 3, 5..20)] {
        retry(&path, retried);
        assert_eq!(remove(&path), files);
        assert_has(&path, left);
    }
    assert_eq!(names(&path), ["_retried", "merged-000001-000004-r2.parquet", "shard-1.parquet", "shard-2.parquet"]);
    merge(&path.join("_retried"), 1, &mut || Ok(())).unwrap();
    assert_eq!((remove(&path), add(&mut Day::new(path.clone(), 2), 0..45)), (0, 0));
}

#[test]
fn a_removal_that_is_cut_off_fails_patterns_until_anybody_finishes_it() {
    let (_folder, path) = folder();
    add(&mut Day::new(path.clone(), 1), 0..10);
    let part = path.join(&names(&path)[0]);
    let bytes = std::fs::read(&part).unwrap();
    retry(&path, 5..10);
    remove(&path);
    std::fs::write(&part, bytes).unwrap();
    std::fs::write(path.join("merging-0123abcd.parquet"), "wait").unwrap();
    assert!(by_pattern(&path).is_err() && by_listing(&path) == sorted(rows(0..5)));
    finish_merge(&path).unwrap();
    assert_has(&path, 0..5);
}

#[test]
fn work_that_stalls_while_another_node_removes_or_merges_brings_no_row_back() {
    type Work = fn(&Path, moso_parquet::Pace) -> io::Result<usize>;
    let works: [Work; 3] = [
        |path, pace| Day::new(path.to_owned(), 1).add(&mut rows(15..30), Layout::Parts, pace).map(|_| 0),
        |path, pace| merge(path, 1, pace),
        |path, pace| remove_retried(path, 1, pace),
    ];
    for (work, step, merges) in
        works.into_iter().flat_map(|work| [(work, 0, true), (work, 20, false), (work, 20, true)])
    {
        let (_folder, path) = folder();
        let mut other = Day::new(path.clone(), 2);
        add(&mut other, 0..10);
        add(&mut other, 10..20);
        retry(&path, 18..20);
        let mut steps = 0..;
        let mut stall = || {
            if steps.next() == Some(step) {
                retry(&path, 15..30);
                if merges {
                    merge(&path, 2, &mut || Ok(())).unwrap();
                }
                remove_retried(&path, 2, &mut || Ok(())).unwrap();
            }
            Ok(())
        };
        if let Err(error) = work(&path, &mut stall) {
            assert_eq!(error.kind(), io::ErrorKind::NotFound);
        }
        assert_has(&path, 0..15);
    }
}

#[test]
fn a_search_for_parquet_files_finds_no_attempts() {
    let (folder, path) = folder();
    let attempts = path.join("_attempts");
    add(&mut Day::new(attempts.clone(), 1), 0..2);
    // As version 0.5 has named it.
    let first = attempts.join(&names(&attempts)[0]);
    std::fs::rename(&first, first.with_extension("parquet")).unwrap();
    add(&mut Day::new(attempts.clone(), 1), 1..3);
    assert_eq!(by_listing(&attempts).len(), 3);
    tidy(folder.path(), 1).unwrap();
    assert!(names(&attempts).iter().all(|name| name.ends_with(".attempts")), "{:?}", names(&attempts));
    assert_eq!(by_listing(&attempts).len(), 3);
}

#[test]
fn other_accounts_are_shut_out_and_the_group_is_not() {
    let (folder, path) = folder();
    let mode = |path: &Path| path.metadata().unwrap().mode() & 0o7777;
    std::fs::set_permissions(folder.path(), Permissions::from_mode(0o2775)).unwrap();
    std::fs::write(folder.path().join("thesis.tex"), "").unwrap();
    assert!(prepare(folder.path()).unwrap_err().to_string().contains("thesis.tex"));
    assert_eq!(mode(folder.path()), 0o2775);
    std::fs::remove_file(folder.path().join("thesis.tex")).unwrap();
    prepare(folder.path()).unwrap();
    add(&mut Day::new(path.clone(), 1), 0..1);
    assert_eq!([folder.path(), &path, &path.join(&names(&path)[0])].map(mode), [0o2770, 0o2750, 0o640]);
}

#[test]
fn a_flipped_bit_anywhere_in_the_data_is_noticed() {
    let (_folder, path) = folder();
    add(&mut Day::new(path.clone(), 1), 0..100);
    let part = path.join(&names(&path)[0]);
    let sound = std::fs::read(&part).unwrap();
    Reader::open(&part).unwrap();
    let footer = u32::from_le_bytes(sound[sound.len() - 8..][..4].try_into().unwrap()) as usize;
    for at in (0..sound.len() - 8 - footer).step_by(17) {
        let mut bytes = sound.clone();
        bytes[at] ^= 1;
        std::fs::write(&part, bytes).unwrap();
        assert_eq!(Reader::open(&part).err().map(|error| error.kind()), Some(io::ErrorKind::InvalidData), "byte {at}");
    }
}

#[test]
fn runs_of_equal_values_are_read_back_with_their_statistics() {
    use parquet::basic::Compression;
    use parquet::file::reader::{FileReader as _, SerializedFileReader};

    // With 300 runs, an index takes two bytes, and with 70 rows, so does the length of a run.
    let mut rows = Vec::new();
    for n in 0..300 * 70_u64 {
        let run = n / 70;
        let job = JobView {
            job_id: ShardId(1).id(n + 1),
            queue: ["b", "é", "a"][run as usize % 3].into(),
            worker: format!("W{run}"),
            label: "long".repeat(20),
            exit_code: 7 - run as i32,
            leased_ms: run % 3,
            ended_ms: 1_893_456_200_000 + run,
            ..JobView::default()
        };
        Row::push(&mut rows, &job);
    }
    let (_folder, path) = folder();
    Day::new(path.clone(), 1).add(&mut rows.clone(), Layout::Parts, &mut || Ok(())).unwrap();
    assert!(by_listing(&path) == rows);

    let file = SerializedFileReader::new(std::fs::File::open(path.join(&names(&path)[0])).unwrap()).unwrap();
    let columns = file.metadata().row_group(0).columns();
    let check = |name: &str, min: &[u8], max: &[u8], nulls: u64| {
        let column = columns.iter().find(|column| column.column_descr().name() == name).unwrap();
        assert_eq!(column.compression(), Compression::UNCOMPRESSED, "{name} is written by runs");
        let found = column.statistics().unwrap();
        assert_eq!((found.min_bytes_opt(), found.max_bytes_opt()), (Some(min), Some(max)), "{name}");
        assert_eq!(found.null_count_opt(), Some(nulls), "{name}");
    };
    check("queue", b"a", "é".as_bytes(), 0);
    check("exit_code", &(-292_i64).to_le_bytes(), &7_i64.to_le_bytes(), 0);
    check("leased", &1_i64.to_le_bytes(), &2_i64.to_le_bytes(), 7_000);
}

#[test]
fn files_with_and_without_kinds_are_merged() {
    let (_folder, path) = folder();
    let (mut day, mut typed) = (Day::new(path.clone(), 1), Vec::new());
    add(&mut day, 0..10);
    Row::push(&mut typed, &JobView { job_id: ShardId(1).id(99), body_type: "invoice".into(), ..JobView::default() });
    day.add(&mut typed.clone(), Layout::Parts, &mut || Ok(())).unwrap();
    assert_eq!(merge(&path, 1, &mut || Ok(())).unwrap(), 2);
    assert_eq!(by_listing(&path), sorted([rows(0..10), typed].concat()));
}
