//! What the steps cost that no replicated queue can avoid, each alone. The machine rests between them, as it does at low rates.

use super::folder;
use super::table::{Tables, quantile};
use crate::args::Common;
use anyhow::{Context, Result};
use nix::time::{ClockId, clock_gettime};
use std::fs::File;
use std::io::{self, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::time::{Duration, Instant};

const TITLE: &str = "one step alone";
const BLOCK: usize = 4_096;
const STEPS: u32 = 200;
/// A hundred jobs a second are two hundred commits.
const REST: Duration = Duration::from_millis(5);

pub fn measure(common: &Common, tables: &mut Tables) -> Result<()> {
    let folder = folder(common)?;
    let log = |name: &str, bytes| Log::create(&folder.path().join(name), bytes).context("a file for direct writes");
    let (wake_us, _) = repeat(|| Ok(()))?;
    tables.add(TITLE, "a timer wakes a thread", &[("CPU, µs", wake_us)]);
    let mut add = |name: &str, (cpu_us, ms): (f64, Vec<f64>)| {
        let (p50, p99) = (quantile(&ms, 0.5), quantile(&ms, 0.99));
        tables.add(TITLE, name, &[("CPU, µs", cpu_us - wake_us), ("p50, ms", p50), ("p99, ms", p99)]);
    };
    let (mut peer, message) = (Peer::start(1_024, None)?, vec![1; 100 << 10]);
    add("a message of 1 KiB and its answer", repeat(|| peer.ask(&message[..1_024], || Ok(())))?);
    let mut alone = log("alone", BLOCK)?;
    add("a sync of 4 KiB", repeat(|| alone.append())?);
    for kib in [1, 100] {
        let bytes = kib << 10;
        let (mut own, mut peer) = (log("own", bytes)?, Peer::start(bytes, Some(log("other", bytes)?))?);
        let name = format!("a commit of {kib} KiB: a message, two syncs, an answer");
        add(&name, repeat(|| peer.ask(&message[..bytes], || own.append()))?);
    }
    Ok(())
}

/// Returns the CPU time of all threads for a step and the rest before it, µs, and how long each step took, ms.
fn repeat(mut step: impl FnMut() -> io::Result<()>) -> Result<(f64, Vec<f64>)> {
    let cpu = || clock_gettime(ClockId::CLOCK_PROCESS_CPUTIME_ID).map(Duration::from);
    let (before, mut ms) = (cpu()?, Vec::new());
    for _ in 0..STEPS {
        std::thread::sleep(REST);
        let start = Instant::now();
        step()?;
        ms.push(start.elapsed().as_secs_f64() * 1e3);
    }
    Ok((((cpu()? - before) / STEPS).as_secs_f64() * 1e6, ms))
}

/// A file that is written in the cheapest durable way: in place, and past the page cache.
struct Log {
    file: File,
    /// A block longer than a write, so that it can be aligned.
    buffer: Vec<u8>,
    at: u64,
}

impl Log {
    fn create(path: &Path, bytes: usize) -> io::Result<Log> {
        let file =
            File::options().write(true).create(true).truncate(true).custom_flags(nix::libc::O_DIRECT).open(path)?;
        let mut log = Log { file, buffer: vec![1; bytes.next_multiple_of(BLOCK) + BLOCK], at: 0 };
        (0..STEPS).try_for_each(|_| log.append())?;
        Ok(Log { at: 0, ..log })
    }

    fn append(&mut self) -> io::Result<()> {
        let blocks = &self.buffer[self.buffer.as_ptr().align_offset(BLOCK)..][..self.buffer.len() - BLOCK];
        self.file.write_all_at(blocks, self.at)?;
        self.at += blocks.len() as u64;
        self.file.sync_data()
    }
}

/// A thread that answers each message, after a sync if it has a log. It ends with the connection.
struct Peer(TcpStream);

impl Peer {
    fn start(bytes: usize, mut log: Option<Log>) -> io::Result<Peer> {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        let near = TcpStream::connect(listener.local_addr()?)?;
        let (mut far, _) = listener.accept()?;
        [&near, &far].iter().try_for_each(|end| end.set_nodelay(true))?;
        std::thread::spawn(move || -> io::Result<()> {
            let mut message = vec![0; bytes];
            loop {
                far.read_exact(&mut message)?;
                log.iter_mut().try_for_each(Log::append)?;
                far.write_all(&[1])?;
            }
        });
        Ok(Peer(near))
    }

    fn ask(&mut self, message: &[u8], meanwhile: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        self.0.write_all(message)?;
        meanwhile()?;
        self.0.read_exact(&mut [0])
    }
}
