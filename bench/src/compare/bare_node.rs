//! `bare-node`: a replicated log that knows nothing of jobs. The log keeps what clients send on the disks of a majority
//! before it answers, as moso does, and does nothing else, on one thread. `compare` uses it to show what this machine
//! allows.

use crate::args::BareNode;
use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::rc::Rc;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::tcp::OwnedWriteHalf;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Notify, oneshot, watch};

/// Size of the log file, which is overwritten from its start when it is full.
const FILE_BYTES: usize = 64 << 20;
const FRAME_BYTES_MAX: u32 = 16 << 20;

/// First byte of a client's frame. The number of a queue follows.
pub const SUBMIT: u8 = 1;
pub const LEASE: u8 = 2;
pub const FINISH: u8 = 3;
pub const LEFT: u8 = 4;

pub async fn send(to: &mut (impl AsyncWrite + Unpin), parts: &[&[u8]]) -> std::io::Result<()> {
    let length = parts.iter().map(|part| part.len()).sum::<usize>() as u32;
    let mut frame = length.to_le_bytes().to_vec();
    parts.iter().for_each(|part| frame.extend_from_slice(part));
    to.write_all(&frame).await
}

pub async fn receive(from: &mut (impl AsyncRead + Unpin)) -> Result<Bytes> {
    let length = from.read_u32_le().await?;
    ensure!(length <= FRAME_BYTES_MAX, "frame too large: {length} bytes, the maximum is {FRAME_BYTES_MAX}");
    let mut frame = vec![0; length as usize];
    from.read_exact(&mut frame).await?;
    Ok(frame.into())
}

/// Runs until the process is ended.
pub fn run(args: &BareNode) -> Result<bool> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let local = tokio::task::LocalSet::new();
    local.block_on(&runtime, async {
        let log = Log::open(args)?;
        let listener = TcpListener::bind(&args.listen).await.with_context(|| args.listen.clone())?;
        match args.followers.is_empty() && !args.alone {
            true => follow(&listener, log).await,
            false => lead(&listener, log, &args.followers).await,
        }
    })
}

struct Log {
    file: File,
    at: usize,
}

impl Log {
    fn open(args: &BareNode) -> Result<Log> {
        let file = File::create(args.file.join("log"))?;
        file.write_all_at(&vec![0; FILE_BYTES], 0)?;
        file.sync_all()?;
        Ok(Log { file, at: 0 })
    }

    fn write(&mut self, bytes: &[u8]) -> Result<()> {
        if self.at + bytes.len() > FILE_BYTES {
            self.at = 0;
        }
        self.file.write_all_at(bytes, self.at as u64)?;
        self.at += bytes.len();
        Ok(self.file.sync_data()?)
    }
}

async fn follow(listener: &TcpListener, mut log: Log) -> Result<bool> {
    let (mut leader, _) = listener.accept().await?;
    leader.set_nodelay(true)?;
    loop {
        let entry = receive(&mut leader).await?;
        log.write(&entry)?;
        leader.write_u8(1).await?;
    }
}

/// The next entry of the log, and the clients that wait for it.
#[derive(Default)]
struct Open {
    entry: Vec<u8>,
    replies: Vec<oneshot::Sender<()>>,
}

#[derive(Default)]
struct Leader {
    open: RefCell<Open>,
    opened: Notify,
    queues: RefCell<BTreeMap<u8, VecDeque<Bytes>>>,
    filled: Notify,
}

async fn lead(listener: &TcpListener, log: Log, followers: &[String]) -> Result<bool> {
    let leader = Rc::new(Leader::default());
    let mut connections = Vec::new();
    for address in followers {
        let stream = TcpStream::connect(address).await.with_context(|| address.clone())?;
        stream.set_nodelay(true)?;
        let (mut reads, writes) = stream.into_split();
        let (count, acks) = watch::channel(0_u64);
        tokio::task::spawn_local(async move {
            while reads.read_u8().await.is_ok() {
                count.send_modify(|count| *count += 1);
            }
        });
        connections.push((writes, acks));
    }
    tokio::task::spawn_local(write(leader.clone(), log, connections));
    loop {
        let (client, _) = listener.accept().await?;
        client.set_nodelay(true)?;
        let leader = leader.clone();
        tokio::task::spawn_local(async move { serve(&leader, client).await });
    }
}

/// Writes everything that has gathered, and answers once one of the followers has it too.
async fn write(
    leader: Rc<Leader>,
    mut log: Log,
    mut connections: Vec<(OwnedWriteHalf, watch::Receiver<u64>)>,
) -> Result<()> {
    for number in 1.. {
        while leader.open.borrow().replies.is_empty() {
            leader.opened.notified().await;
        }
        let Open { entry, replies } = leader.open.take();
        for (writes, _) in &mut connections {
            send(writes, &[&entry]).await?;
        }
        log.write(&entry)?;
        if !connections.is_empty() {
            let first = connections.iter_mut().map(|(_, acks)| Box::pin(acks.wait_for(move |count| *count >= number)));
            futures::future::select_all(first).await.0?;
        }
        for reply in replies {
            let _ = reply.send(());
        }
    }
    Ok(())
}

async fn serve(leader: &Leader, mut client: TcpStream) -> Result<()> {
    loop {
        let frame = receive(&mut client).await?;
        let &[kind, queue, ..] = &frame[..] else { return Ok(()) };
        let mut jobs = Vec::new();
        if kind == LEASE {
            let max = frame.get(2..6).map_or(1, |max| u32::from_le_bytes([max[0], max[1], max[2], max[3]]));
            let mut gone = [0];
            jobs = tokio::select! {
                jobs = take(leader, queue, max) => jobs,
                // The client says nothing while it waits, so it has gone.
                _ = client.peek(&mut gone) => return Ok(()),
            };
        }
        if kind == LEFT {
            let left: usize = leader.queues.borrow().values().map(VecDeque::len).sum();
            send(&mut client, &[&(left as u64).to_le_bytes()]).await?;
            continue;
        }
        let (reply, answered) = oneshot::channel();
        {
            let mut open = leader.open.borrow_mut();
            open.entry.extend_from_slice(&frame);
            open.replies.push(reply);
        }
        leader.opened.notify_one();
        answered.await?;
        if kind == SUBMIT {
            let mut rest = frame.slice(2..);
            let mut queues = leader.queues.borrow_mut();
            while rest.len() >= 4 {
                let length = u32::from_le_bytes([rest[0], rest[1], rest[2], rest[3]]) as usize;
                queues.entry(queue).or_default().push_back(rest.slice(4..4 + length));
                rest = rest.slice(4 + length..);
            }
            leader.filled.notify_waiters();
        }
        let lengths: Vec<[u8; 4]> = jobs.iter().map(|job: &Bytes| (job.len() as u32).to_le_bytes()).collect();
        let parts: Vec<&[u8]> = lengths.iter().zip(&jobs).flat_map(|(length, job)| [&length[..], &job[..]]).collect();
        send(&mut client, &parts).await?;
    }
}

/// Waits until a queue has jobs.
async fn take(leader: &Leader, queue: u8, max: u32) -> Vec<Bytes> {
    loop {
        let filled = leader.filled.notified();
        if let Some(jobs) = leader.queues.borrow_mut().get_mut(&queue).filter(|jobs| !jobs.is_empty()) {
            let count = jobs.len().min(max as usize);
            return jobs.drain(..count).collect();
        }
        filled.await;
    }
}
