//! What the steps cost that no replicated queue can avoid, each alone. The machine rests between them, as it does at
//! low rates.

use super::table::{Tables, quantile};
use crate::args::Common;
use anyhow::{Context, Result};
use nix::sys::resource::{UsageWho, getrusage};
use nix::time::{ClockId, clock_gettime};
use std::fs::File;
use std::io::{self, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::time::{Duration, Instant};

const TITLE: &str = "one step alone";
const BLOCK: usize = 4_096;
const BODY: usize = 1_024;
/// Jobs that the submitters of batches have sent and not had acknowledged.
const IN_FLIGHT: usize = 1_600;
/// Number of submissions that share a sync of the third replica.
const THIRD_EVERY: usize = 4;
const FILE_BYTES_MAX: u64 = 64 << 20;
const STEPS: u32 = 200;
/// A hundred jobs a second are two hundred commits.
const REST: Duration = Duration::from_millis(5);

pub fn measure(common: &Common, tables: &mut Tables) -> Result<()> {
    let folder = common.scratch_directory()?;
    let log = |name: &str, bytes| Log::create(&folder.path().join(name), bytes);
    let wake_us = repeat(REST, || Ok(()))?.cpu_us;
    tables.add(TITLE, "a timer wakes a thread", &[("CPU, µs", wake_us)]);
    let mut add = |name: &str, Steps { cpu_us, p50_ms, p99_ms, .. }| {
        tables.add(TITLE, name, &[("CPU, µs", cpu_us - wake_us), ("p50, ms", p50_ms), ("p99, ms", p99_ms)]);
    };
    let mut peer = Peer::start(BODY, || Ok(()))?;
    add("a message of 1 KiB and its reply", repeat(REST, || peer.ask(|| Ok(())))?);
    let mut alone = log("alone", BLOCK)?;
    add("a sync of 4 KiB", repeat(REST, || alone.append())?);
    for kib in [1, 100] {
        let (mut own, mut other) = (log("own", kib << 10)?, log("other", kib << 10)?);
        let mut peer = Peer::start(kib << 10, move || other.append())?;
        let name = format!("a commit of {kib} KiB: a message, two syncs, a reply");
        add(&name, repeat(REST, || peer.ask(|| own.append()))?);
    }
    let mut kept = Vec::new();
    let touch = || {
        kept.push(std::hint::black_box(vec![1_u8; 2 << 20]));
        Ok(())
    };
    add("the first use of 2 MiB of memory", repeat(REST, touch)?);
    Ok(())
}

/// Only the messages and syncs of jobs on three nodes: a commit for each submission, and one for its results. The
/// latency is that of submissions.
pub fn replicate(folder: &Path, batch: usize, per_s: f64) -> Result<Steps> {
    let leader = |name: &str, bytes: usize, mut third: Option<Peer>| -> Result<Peer> {
        let mut own = Log::create(&folder.join(format!("{name}-1")), bytes)?;
        let mut other = Log::create(&folder.join(format!("{name}-2")), bytes)?;
        let (mut follower, mut count) = (Peer::start(bytes, move || other.append())?, 0);
        Ok(Peer::start(bytes, move || {
            follower.ask(|| own.append())?;
            count += 1;
            third.iter_mut().filter(|_| count % THIRD_EVERY == 0).try_for_each(Peer::tell)
        })?)
    };
    let mut log = Log::create(&folder.join("third"), THIRD_EVERY * batch * BODY)?;
    let third = Peer::start(THIRD_EVERY * batch * BODY, move || log.append())?;
    let (mut submit, mut finish) = (leader("submit", batch * BODY, None)?, leader("finish", 8 * batch, Some(third))?);
    measure_steps(Duration::from_secs_f64(1.0 / per_s), || {
        let took = timed(|| submit.ask(|| Ok(())))?;
        finish.ask(|| Ok(())).map(|()| took)
    })
}

/// Bodies a second that the disk takes in so many copies, if all that the load has in flight share a sync.
pub fn disk(folder: &Path, copies: usize) -> Result<f64> {
    let logs = (0..copies).map(|copy| Log::create(&folder.join(copy.to_string()), IN_FLIGHT * BODY));
    let (logs, start) = (logs.collect::<Result<Vec<_>>>()?, Instant::now());
    let write = |mut log: Log| std::thread::spawn(move || (0..STEPS).try_for_each(|_| log.append()));
    for writer in logs.into_iter().map(write).collect::<Vec<_>>() {
        writer.join().expect("writing does not panic")?;
    }
    Ok(f64::from(STEPS) * IN_FLIGHT as f64 / start.elapsed().as_secs_f64())
}

pub struct Steps {
    /// CPU time of all threads, for a step and the pause before it.
    cpu_us: f64,
    /// The same without the caller's thread.
    pub servers_cpu_us: f64,
    pub written_bytes: f64,
    pub p50_ms: f64,
    pub p99_ms: f64,
}

fn timed(step: impl FnOnce() -> io::Result<()>) -> io::Result<Duration> {
    let start = Instant::now();
    step().map(|()| start.elapsed())
}

fn repeat(every: Duration, mut step: impl FnMut() -> io::Result<()>) -> Result<Steps> {
    measure_steps(every, || timed(&mut step))
}

/// `step` returns its latency.
fn measure_steps(every: Duration, mut step: impl FnMut() -> io::Result<Duration>) -> Result<Steps> {
    let used = || -> Result<[f64; 3]> {
        let us = |clock| clock_gettime(clock).map(|time| Duration::from(time).as_secs_f64() * 1e6);
        let written = getrusage(UsageWho::RUSAGE_SELF)?.block_writes() as f64 * 512.0;
        Ok([us(ClockId::CLOCK_PROCESS_CPUTIME_ID)?, us(ClockId::CLOCK_THREAD_CPUTIME_ID)?, written])
    };
    let (before, start, mut ms) = (used()?, Instant::now(), Vec::new());
    for number in 1..=STEPS {
        std::thread::sleep((every * number).saturating_sub(start.elapsed()));
        ms.push(step()?.as_secs_f64() * 1e3);
    }
    let after = used()?;
    let [cpu_us, own_us, written_bytes] = [0, 1, 2].map(|at| (after[at] - before[at]) / f64::from(STEPS));
    Ok(Steps {
        cpu_us,
        servers_cpu_us: cpu_us - own_us,
        written_bytes,
        p50_ms: quantile(&ms, 0.5),
        p99_ms: quantile(&ms, 0.99),
    })
}

/// A file that is written in the cheapest durable way: in place, and past the page cache.
struct Log {
    file: File,
    /// One block longer than a write, so that the write can be aligned.
    buffer: Vec<u8>,
    at: u64,
}

impl Log {
    fn create(path: &Path, bytes: usize) -> Result<Log> {
        let file = File::options()
            .write(true)
            .create(true)
            .truncate(true)
            .custom_flags(nix::libc::O_DIRECT)
            .open(path)
            .context("cannot open a file for direct I/O")?;
        let mut log = Log { file, buffer: vec![1; bytes.next_multiple_of(BLOCK) + BLOCK], at: 0 };
        (0..u64::from(STEPS).min(FILE_BYTES_MAX.div_ceil(bytes as u64))).try_for_each(|_| log.append())?;
        Ok(Log { at: 0, ..log })
    }

    fn append(&mut self) -> io::Result<()> {
        let blocks = &self.buffer[self.buffer.as_ptr().align_offset(BLOCK)..][..self.buffer.len() - BLOCK];
        self.file.write_all_at(blocks, self.at)?;
        self.at += blocks.len() as u64;
        if self.at >= FILE_BYTES_MAX {
            self.at = 0;
        }
        self.file.sync_data()
    }
}

/// A thread that answers each message, after some work. It ends with the connection.
struct Peer {
    stream: TcpStream,
    message: Vec<u8>,
}

impl Peer {
    fn start(bytes: usize, mut work: impl FnMut() -> io::Result<()> + Send + 'static) -> io::Result<Peer> {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        let near = TcpStream::connect(listener.local_addr()?)?;
        let (mut far, _) = listener.accept()?;
        [&near, &far].iter().try_for_each(|end| end.set_nodelay(true))?;
        std::thread::spawn(move || -> io::Result<()> {
            let mut message = vec![0; bytes];
            loop {
                far.read_exact(&mut message)?;
                work()?;
                far.write_all(&[1])?;
            }
        });
        Ok(Peer { stream: near, message: vec![1; bytes] })
    }

    fn tell(&mut self) -> io::Result<()> {
        self.stream.write_all(&self.message)
    }

    fn ask(&mut self, meanwhile: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        self.tell()?;
        meanwhile()?;
        self.stream.read_exact(&mut [0])
    }
}
