//! Adds to a day the rows that its files lack.

use crate::draft::Draft;
use crate::error::at;
use crate::file::{Pace, Reader};
use crate::listing::{Entry, Kind, Listing, is_gone, part_name};
use crate::row::{Key, Row, Table, shard_of};
use moso_proto::history::RETRIED;
use std::collections::BTreeMap;
use std::fs::Metadata;
use std::io;
use std::ops::RangeInclusive;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

/// Maximum attempts to add a file while other writers get in the way.
const ATTEMPTS: u32 = 5;

/// Where new rows go.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Layout {
    /// To a new part.
    Parts,
    /// To the files of their shards, which are written again. Copies in buckets have this layout.
    Shards,
}

/// Something has happened to a file, so rows may be missing that were there.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Loss {
    /// The shard whose rows it had; `None`: any.
    pub shard: Option<u16>,
    /// Why it cannot be read, if it is still there.
    pub damage: Option<String>,
}

/// Changes when a file is replaced.
type Stamp = (u64, u64, i64, i64);

fn stamp(file: &Metadata) -> Stamp {
    (file.ino(), file.len(), file.mtime(), file.mtime_nsec())
}

/// What is known about a file.
#[derive(Default)]
struct Known {
    /// Only of files that can be replaced.
    stamp: Option<Stamp>,
    /// Of each row group, once the file has been opened.
    bounds: Option<Vec<Bounds>>,
}

/// Where the keys of a row group lie. New rows lie outside almost all groups, which therefore are not read again.
struct Bounds {
    /// A range for each shard.
    jobs: Vec<RangeInclusive<i64>>,
    ended: RangeInclusive<i64>,
}

impl Bounds {
    fn of(sorted: &[Key]) -> Bounds {
        let shards = sorted.chunk_by(|a, b| shard_of(a.0) == shard_of(b.0));
        let times = sorted.iter().map(|key| key.1);
        Bounds {
            jobs: shards.map(|keys| keys[0].0..=keys[keys.len() - 1].0).collect(),
            ended: times.clone().min().unwrap_or(0)..=times.max().unwrap_or(0),
        }
    }

    /// What the footer tells. Every node looks at every other's files, but these mostly have the jobs of other shards.
    fn rough(jobs: RangeInclusive<i64>) -> Bounds {
        Bounds { jobs: vec![jobs], ended: i64::MIN..=i64::MAX }
    }

    fn may_have(&self, sorted: &[Row], ended: &RangeInclusive<i64>) -> bool {
        let has_job = |jobs: &RangeInclusive<i64>| {
            let first = sorted.partition_point(|row| row.key().0 < *jobs.start());
            sorted.get(first).is_some_and(|row| jobs.contains(&row.key().0))
        };
        self.ended.start() <= ended.end() && ended.start() <= self.ended.end() && self.jobs.iter().any(has_job)
    }
}

/// A day's folder, to which other nodes may write too.
pub struct Day {
    path: PathBuf,
    node: u32,
    files: BTreeMap<Entry, Known>,
    losses: Vec<Loss>,
    /// The rows that must not be added again, if these are the files of jobs.
    retried: Option<Box<Day>>,
}

impl Day {
    /// The day in this folder, which need not exist, as this node writes it.
    pub fn new(path: PathBuf, node: u32) -> Day {
        let retried = (Table::of(&path) == Table::Jobs).then(|| Box::new(Day::new(path.join(RETRIED), node)));
        Day { path, node, files: BTreeMap::new(), losses: Vec::new(), retried }
    }

    /// Adds those of the rows that no file has or has had, and leaves `rows` empty. Returns the bytes written.
    ///
    /// # Errors
    /// If the folder cannot be used. `rows` then has at least those that are still missing.
    pub fn add(&mut self, rows: &mut Vec<Row>, layout: Layout, pace: Pace) -> io::Result<u64> {
        if !rows.is_sorted_by(|a, b| a.key() < b.key()) {
            rows.sort_unstable_by_key(Row::key);
            rows.dedup_by_key(|row| row.key());
        }
        let mut all = match layout {
            Layout::Parts => vec![std::mem::take(rows)],
            Layout::Shards => std::iter::from_fn(|| {
                let shard = rows.last()?.shard();
                Some(rows.split_off(rows.partition_point(|row| row.shard() < shard)))
            })
            .collect(),
        };
        let mut bytes = Ok(0);
        for some in &mut all {
            let mut added = self.add_file(some, layout, pace);
            for _ in 1..ATTEMPTS {
                if added.as_ref().is_err_and(is_gone) {
                    added = self.add_file(some, layout, pace);
                }
            }
            if added.is_err() {
                rows.append(some);
            }
            bytes = bytes.and_then(|bytes| Ok(bytes + added?));
        }
        bytes
    }

    /// What has happened to the files since the last call, other than being replaced.
    ///
    /// # Errors
    /// If the folder cannot be read.
    pub fn losses(&mut self) -> io::Result<Vec<Loss>> {
        self.update(&Listing::of(&self.path)?)?;
        Ok(std::mem::take(&mut self.losses))
    }

    /// An error for which [`is_gone`] holds says that another writer got in the way.
    fn add_file(&mut self, rows: &mut Vec<Row>, layout: Layout, pace: Pace) -> io::Result<u64> {
        let listing = Listing::of(&self.path)?;
        self.update(&listing)?;
        self.keep_missing(rows, pace)?;
        let Some(first) = rows.first() else { return Ok(0) };
        let whole = (layout == Layout::Shards).then(|| listing.of_shard(&self.path, first.shard()));
        let stamp_of_whole = |day: &Day| day.files.get(whole.as_ref()?)?.stamp;
        let before = (rows.len(), stamp_of_whole(self));
        let earlier = whole.as_ref().filter(|_| before.1.is_some()).map(|whole| self.path.join(&whole.name));
        let (mut draft, mut writer) = Draft::create(&self.path, self.node)?;
        if let Some(earlier) = &earlier {
            writer.copy(earlier, pace)?;
        }
        writer.end_with(rows, pace).map_err(at(&self.path))?;
        let written = writer.finish(pace).map_err(at(&self.path))?;

        let listing = draft.claim()?;
        self.update(&listing)?;
        // Others wait for the claim.
        self.keep_missing(rows, &mut || Ok(()))?;
        if (rows.len(), stamp_of_whole(self)) != before {
            return Err(at(&self.path)(io::Error::new(
                io::ErrorKind::NotFound,
                "another node is writing the same jobs to the history",
            )));
        }
        let known = Known { stamp: whole.is_some().then(|| stamp(&written)), bounds: None };
        let number = listing.next_number();
        let entry = whole
            .unwrap_or_else(|| Entry { kind: Kind::Part(number), name: part_name(&self.path, number, &draft.tag) });
        draft.publish(&entry.name)?;
        self.files.insert(entry, known);
        Ok(written.len())
    }

    fn update(&mut self, listing: &Listing) -> io::Result<()> {
        let loss = |file: &Entry| Loss {
            shard: if let Kind::Shard(shard) = file.kind { Some(shard) } else { None },
            damage: None,
        };
        let gone = self.files.extract_if(.., |file, _| listing.files.binary_search(file).is_err());
        self.losses.extend(gone.filter(|(file, _)| !listing.has_replaced(file)).map(|(file, _)| loss(&file)));
        for file in listing.files.iter().filter(|file| file.kind != Kind::Foreign) {
            let known = self.files.entry(file.clone()).or_default();
            if let Kind::Shard(_) = file.kind {
                let path = self.path.join(&file.name);
                let stamp = Some(stamp(&path.metadata().map_err(at(&path))?));
                if known.stamp != stamp {
                    self.losses.extend(known.stamp.map(|_| loss(file)));
                    *known = Known { stamp, bounds: None };
                }
            }
        }
        self.losses.dedup();
        Ok(())
    }

    /// Drops the rows that a file has, and those of retried jobs. They are sorted.
    fn keep_missing(&mut self, rows: &mut Vec<Row>, pace: Pace) -> io::Result<()> {
        if let Some(retried) = &mut self.retried {
            // This lists the files. What has happened to them concerns only their own writer.
            retried.losses()?;
            retried.keep_missing(rows, pace)?;
        }
        if self.files.is_empty() {
            return Ok(());
        }
        let times = rows.iter().map(|row| row.key().1);
        let ended = times.clone().min().unwrap_or(0)..=times.max().unwrap_or(0);
        let mut found = vec![false; rows.len()];
        let has_shard = |shard| rows.binary_search_by_key(&shard, Row::shard).is_ok();
        for (file, known) in &mut self.files {
            if matches!(file.kind, Kind::Shard(shard) if !has_shard(shard)) {
                continue;
            }
            match known.find(&self.path.join(&file.name), (rows, &ended), &mut found, pace) {
                // Queries fail on it and name it. Its rows are written again, so that it can simply be deleted.
                Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                    known.bounds = Some(Vec::new());
                    self.losses.push(Loss { shard: None, damage: Some(error.to_string()) });
                }
                read => read?,
            }
        }
        if found.contains(&true) {
            let mut found = found.into_iter();
            rows.retain(|_| found.next() == Some(false));
        }
        Ok(())
    }
}

impl Known {
    /// Marks the rows that the file has.
    fn find(
        &mut self,
        path: &Path,
        (rows, ended): (&[Row], &RangeInclusive<i64>),
        found: &mut [bool],
        pace: Pace,
    ) -> io::Result<()> {
        if self.bounds.as_ref().is_some_and(|all| !all.iter().any(|bounds| bounds.may_have(rows, ended))) {
            return Ok(());
        }
        let reader = Reader::open(path)?;
        pace()?;
        let all = self.bounds.get_or_insert_with(|| reader.jobs_of_groups().into_iter().map(Bounds::rough).collect());
        for (group, bounds) in all.iter_mut().enumerate().filter(|(_, bounds)| bounds.may_have(rows, ended)) {
            let mut keys = reader.keys(group)?;
            keys.sort_unstable();
            let mut next = keys.first().map_or(0, |first| rows.partition_point(|row| row.key() < *first));
            for key in &keys {
                if rows.get(next).is_some_and(|row| row.key() < *key) {
                    next += rows[next..].partition_point(|row| row.key() < *key);
                }
                if rows.get(next).is_some_and(|row| row.key() == *key) {
                    found[next] = true;
                    next += 1;
                }
            }
            *bounds = Bounds::of(&keys);
            pace()?;
        }
        Ok(())
    }
}
