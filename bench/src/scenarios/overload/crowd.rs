//! Thousands of connections: submitters that wait for replies and some that do not, none of which respects a time to
//! retry after, clients that do not read, and clients that send half a call.

use super::caller::{Caller, Requests, SUBMIT, message, read_reply};
use super::tally::Tally;
use crate::harness::http::Connector;
use anyhow::Result;
use rand::Rng;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;

/// Maximum number of unanswered submissions of a connection that does not wait for replies.
const OPEN_MAX: usize = 16;
/// An address has about 28,000 ports.
const PER_ADDRESS: usize = 8_000;
/// Connections opened at a time, as the backlog of a listening socket is limited.
const CONNECTING: usize = 256;
/// Pause before a connection that failed or was closed is opened again.
const RECONNECT_PAUSE: Duration = Duration::from_secs(1);
/// Bytes of replies that a normal client accepts.
const WINDOW: u32 = 64 << 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Behaviour {
    /// Sends at fixed times, whatever was answered.
    Open,
    /// Sends at fixed times, but only once the last was answered.
    Closed,
    /// Sends as soon as the last was answered.
    Eager,
    /// Requests lists, and never reads them.
    Unread,
    /// Begins a call and never completes it.
    Half,
}

#[derive(Clone)]
pub struct Plan {
    pub nodes: Vec<SocketAddr>,
    pub connector: Arc<Connector>,
    pub requests: Requests,
    pub members: Vec<(Behaviour, usize)>,
    /// Submissions per second of all members that send at fixed times.
    pub rate: f64,
}

struct Shared {
    plan: Plan,
    tally: Arc<Tally>,
    connecting: Semaphore,
    interval: Duration,
    started: Instant,
    stop: AtomicBool,
}

/// The connections that make the load. Dropping the value closes them.
pub struct Crowd {
    shared: Arc<Shared>,
    members: JoinSet<()>,
}

impl Crowd {
    pub fn start(plan: Plan, tally: Arc<Tally>) -> Crowd {
        let timed = |behaviour: &Behaviour| matches!(behaviour, Behaviour::Open | Behaviour::Closed);
        let senders: usize =
            plan.members.iter().filter(|(behaviour, _)| timed(behaviour)).map(|(_, count)| count).sum();
        let interval = Duration::from_secs_f64(senders.max(1) as f64 / plan.rate.max(1e-3));
        let connecting = Semaphore::new(CONNECTING);
        let members: Vec<Behaviour> =
            plan.members.iter().flat_map(|&(behaviour, count)| std::iter::repeat_n(behaviour, count)).collect();
        let shared = Arc::new(Shared {
            plan,
            tally,
            connecting,
            interval,
            started: Instant::now(),
            stop: AtomicBool::new(false),
        });
        let mut crowd = Crowd { shared: shared.clone(), members: JoinSet::new() };
        for (index, behaviour) in members.into_iter().enumerate() {
            crowd.members.spawn(member(shared.clone(), index, behaviour));
        }
        crowd
    }

    pub async fn stop(mut self) {
        self.shared.stop.store(true, Relaxed);
        self.members.shutdown().await;
    }
}

async fn member(shared: Arc<Shared>, index: usize, behaviour: Behaviour) {
    let node = shared.plan.nodes[index % shared.plan.nodes.len()];
    let from = IpAddr::V4(Ipv4Addr::new(127, 0, 0, 1 + (index / PER_ADDRESS) as u8));
    let mut requests = shared.plan.requests.clone();
    while !shared.stop.load(Relaxed) {
        let connected = match behaviour {
            Behaviour::Open | Behaviour::Closed | Behaviour::Eager => {
                submit(&shared, behaviour, node, from, &mut requests).await
            }
            Behaviour::Unread => unread(&shared, node, from).await,
            Behaviour::Half => half(&shared, node, from, &mut requests).await,
        };
        let counter = if connected.is_ok() { &shared.tally.ended } else { &shared.tally.unconnected };
        counter.add(1);
        let pause = RECONNECT_PAUSE.mul_f64(rand::rng().random_range(0.5..1.5));
        tokio::time::sleep(pause).await;
    }
}

impl Shared {
    async fn connect(&self, node: SocketAddr, from: IpAddr, window: u32) -> Result<Caller> {
        let _turn = self.connecting.acquire().await?;
        Caller::open(&self.plan.connector, node, from, window).await
    }
}

async fn submit(
    shared: &Shared,
    behaviour: Behaviour,
    node: SocketAddr,
    from: IpAddr,
    requests: &mut Requests,
) -> Result<()> {
    let mut caller = shared.connect(node, from, WINDOW).await?;
    let _open = shared.tally.open.clone();
    let mut replies = JoinSet::new();
    // The first submissions of all connections are spread over the interval.
    let mut due = Instant::now() + shared.interval.mul_f64(rand::rng().random_range(0.0..1.0));
    while !caller.is_broken() && (behaviour == Behaviour::Open || caller.ready().await) {
        let [was_due, ready] = match behaviour {
            Behaviour::Eager => [Instant::now(); 2],
            _ => next_slot(&mut due, shared.interval, &mut replies).await,
        };
        shared.tally.offered.add(1);
        let Ok(response) = caller.submit(requests) else {
            shared.tally.lost.add(1);
            break;
        };
        let (tally, started, sent) = (shared.tally.clone(), shared.started, Instant::now());
        let answered = async move {
            tally.answered(read_reply(response).await, was_due.elapsed());
            let us = |time: Instant| (time - started).as_micros() as u64;
            tally.pacing.record(us(was_due), us(ready), us(sent), us(Instant::now()));
        };
        match behaviour {
            Behaviour::Open => drop(replies.spawn(answered)),
            _ => answered.await,
        }
    }
    Ok(())
}

/// Waits until the next submission can be sent. Returns when it was due, and when the connection had room for it. A late
/// submission keeps its time, so that a stall counts in the latency of every submission that it delays.
async fn next_slot(due: &mut Instant, interval: Duration, replies: &mut JoinSet<()>) -> [Instant; 2] {
    while replies.try_join_next().is_some() {}
    if replies.len() >= OPEN_MAX {
        replies.join_next().await;
    }
    let (was_due, ready) = (*due, Instant::now());
    tokio::time::sleep_until(was_due.into()).await;
    *due += interval;
    [was_due, ready]
}

/// Requests lists and never reads them, until the node closes the connection.
async fn unread(shared: &Shared, node: SocketAddr, from: IpAddr) -> Result<()> {
    const LISTS: usize = 8;
    let mut caller = shared.connect(node, from, 0).await?;
    let _open = shared.tally.open.clone();
    let mut responses = Vec::new();
    for _ in 0..LISTS {
        if caller.ready().await
            && let Ok(response) = caller.call("/moso.v1.Jobs/ListJobs", message(&[]))
        {
            responses.push(response);
        }
    }
    while !caller.is_broken() {
        tokio::time::sleep(RECONNECT_PAUSE).await;
    }
    drop(responses);
    Ok(())
}

/// Sends half a submission, and waits until the node closes the connection.
async fn half(shared: &Shared, node: SocketAddr, from: IpAddr, requests: &mut Requests) -> Result<()> {
    let mut caller = shared.connect(node, from, WINDOW).await?;
    let _open = shared.tally.open.clone();
    let message = requests.next();
    let _call = caller.begin(SUBMIT, message.slice(..message.len() / 2), false)?;
    while !caller.is_broken() {
        tokio::time::sleep(RECONNECT_PAUSE).await;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn submissions_that_a_stall_delays_keep_their_due_times() {
        let (first, interval) = (Instant::now(), Duration::from_millis(1));
        let (mut due, stall) = (first, interval * 20);
        let mut replies: JoinSet<()> = (0..OPEN_MAX).map(|_| tokio::time::sleep(stall)).collect();
        for slot in 0..3_u32 {
            let [was_due, ready] = next_slot(&mut due, interval, &mut replies).await;
            assert_eq!(was_due, first + interval * slot);
            assert!(ready >= first + stall);
        }
    }
}
