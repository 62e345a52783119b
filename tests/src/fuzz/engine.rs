//! Takes an input of the pool, changes it, runs the target, and keeps the input if it reached something new. The same
//! seed, pool and number of executions make the same run.

use super::mutate::mutate;
use super::{BYTES_PER_BYTE, Target, taken};
use peak_alloc::PeakAlloc;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use std::collections::BTreeSet;
use std::fmt;
use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

/// Measures what a target holds. It counts for the whole process, so one target runs at a time.
#[global_allocator]
static MEMORY: PeakAlloc = PeakAlloc;

/// Maximum size of the pool: more inputs than the targets can tell apart.
const POOL_MAX: usize = 4_096;
const INPUT_BYTES_MAX: usize = 16 * 1024;
/// Executions between two looks at the clock.
const LOOK_EVERY: u64 = 64;
/// An input that takes longer counts as a hang.
const HANG: Duration = Duration::from_secs(30);
/// Written to `Engine::started` at the end of a run.
const OVER: u64 = u64::MAX;

#[derive(Clone, Copy, Debug)]
pub struct Report {
    pub executions: u64,
    pub seconds: f64,
    /// Inputs that reached something different.
    pub reached: usize,
    /// Most bytes held for one input, and the length of that input.
    pub most_bytes: (usize, usize),
}

/// An input that the target does not survive.
#[derive(Debug)]
pub struct Finding {
    pub input: Vec<u8>,
    pub what: String,
    /// Holds the input.
    pub file: PathBuf,
    target: &'static str,
    executions: u64,
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{} {} after {} executions", self.target, self.what, self.executions)?;
        let file = self.file.display();
        write!(f, "  again: cargo run --release -p moso-tests -- fuzz --target {} --input {file}", self.target)
    }
}

pub struct Engine<'a> {
    target: &'a Target,
    random: SmallRng,
    pub pool: Vec<Vec<u8>>,
    seen: BTreeSet<u64>,
    /// Executions that have begun; [`OVER`] at the end.
    started: Arc<AtomicU64>,
    most_bytes: (usize, usize),
    folder: PathBuf,
    /// File with the current input, which remains if that input kills the process.
    under_way: (File, PathBuf),
}

impl<'a> Engine<'a> {
    /// An engine that begins with the target's seeds. Inputs that the target does not survive go to `folder`.
    ///
    /// # Errors
    /// If `folder` cannot be written.
    pub fn new(target: &'a Target, seed: u64, folder: &Path) -> std::io::Result<Self> {
        fs::create_dir_all(folder)?;
        let path = folder.join(format!("{}-under-way-{}", target.name, std::process::id()));
        let mix = |seed: u64, byte| seed.rotate_left(8) ^ u64::from(byte);
        Ok(Engine {
            target,
            random: SmallRng::seed_from_u64(target.name.bytes().fold(seed, mix)),
            pool: (target.seeds)(),
            seen: BTreeSet::new(),
            started: Arc::default(),
            most_bytes: (0, 0),
            folder: folder.to_owned(),
            under_way: (File::create(&path)?, path),
        })
    }

    fn executions(&self) -> u64 {
        self.started.load(Relaxed)
    }

    /// Runs one input, and returns what it reached.
    ///
    /// # Errors
    /// If the target does not survive it.
    pub fn run_one(&mut self, input: &[u8]) -> Result<u64, Finding> {
        let file = &self.under_way.0;
        let written = file.set_len(input.len() as u64).and_then(|()| file.write_all_at(input, 0));
        written.expect("the folder of findings can be written");
        let first = self.started.fetch_add(1, Relaxed) == 0;
        MEMORY.reset_peak_usage();
        let held = MEMORY.current_usage();
        let outcome = catch_unwind(AssertUnwindSafe(|| taken(|| (self.target.run)(input))));
        // The first run also allocates the static data that later runs share.
        let bytes = if first { 0 } else { MEMORY.peak_usage().saturating_sub(held) };
        let allowed = self.target.base_bytes + BYTES_PER_BYTE * input.len();
        match outcome {
            Err(panic) => Err(self.finding(input, format!("panicked: {}", text_of(&*panic)))),
            Ok(_) if bytes > allowed => {
                Err(self.finding(input, format!("held {bytes} bytes for {}, {allowed} are allowed", input.len())))
            }
            Ok(mark) => {
                self.most_bytes = self.most_bytes.max((bytes, input.len()));
                Ok(mark)
            }
        }
    }

    fn finding(&self, input: &[u8], what: String) -> Finding {
        let file = self.folder.join(format!("{}-{:08x}", self.target.name, crc32c::crc32c(input)));
        fs::write(&file, input).expect("the folder of findings can be written");
        Finding { input: input.to_vec(), what, file, target: self.target.name, executions: self.executions() }
    }

    /// Runs the pool, then changed inputs, until there were this many executions or the time is over.
    ///
    /// # Errors
    /// The first input that the target does not survive. One that hangs ends the process.
    pub fn run(&mut self, executions: u64, time: Duration) -> Result<Report, Finding> {
        let (started, target, path) = (self.started.clone(), self.target.name, self.under_way.1.clone());
        let watch = std::thread::spawn(move || end_if_it_hangs(&started, target, &path));
        let outcome = self.feed(executions, time);
        self.started.store(OVER, Relaxed);
        watch.thread().unpark();
        outcome
    }

    fn feed(&mut self, executions: u64, time: Duration) -> Result<Report, Finding> {
        let begun = Instant::now();
        if let Some(first) = self.pool.first().cloned() {
            self.run_one(&first)?;
        }
        for input in self.pool.clone() {
            let mark = self.run_one(&input)?;
            self.seen.insert(mark);
        }
        while self.executions() < executions
            && (!self.executions().is_multiple_of(LOOK_EVERY) || begun.elapsed() < time)
        {
            let input = self.next();
            let mark = self.run_one(&input)?;
            if self.seen.insert(mark) && self.pool.len() < POOL_MAX {
                self.pool.push(input);
            }
        }
        Ok(Report {
            executions: self.executions(),
            seconds: begun.elapsed().as_secs_f64(),
            reached: self.seen.len(),
            most_bytes: self.most_bytes,
        })
    }

    fn next(&mut self) -> Vec<u8> {
        if self.pool.is_empty() {
            self.pool.push(Vec::new());
        }
        let mut pick = || self.random.random_range(0..self.pool.len());
        let (one, other) = (pick(), pick());
        let mut input = self.pool[one].clone();
        mutate(&mut self.random, &mut input, &self.pool[other], INPUT_BYTES_MAX);
        input
    }
}

impl Drop for Engine<'_> {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.under_way.1);
    }
}

fn end_if_it_hangs(started: &AtomicU64, target: &str, input: &Path) {
    let mut last = (0, Instant::now());
    loop {
        std::thread::park_timeout(Duration::from_secs(1));
        match started.load(Relaxed) {
            OVER => return,
            now if now != last.0 => last = (now, Instant::now()),
            _ if last.1.elapsed() > HANG => {
                println!("{target} hangs for {} s with {}", HANG.as_secs(), input.display());
                std::process::exit(1);
            }
            _ => {}
        }
    }
}

fn text_of(panic: &(dyn std::any::Any + Send)) -> &str {
    let text = panic.downcast_ref::<&str>().copied();
    text.or_else(|| panic.downcast_ref::<String>().map(String::as_str)).unwrap_or("no message")
}
