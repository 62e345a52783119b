//! The loop of a worker session: it sends what is due, hands over what the node answers, and opens a new stream when
//! one breaks. `moso_client::Worker` runs a task per job; here one [`Work`] decides for all of them, so that a load
//! generator can hold a million.

use crate::harness::cluster::namespace::LABEL;
use anyhow::{Context, Result};
use moso_client::v1::{Heartbeat, HeartbeatReply, LeaseReply, LeaseRequest, NodeFrame, ResultAck};
use moso_client::{Error, Session, Turn};
use std::pin::{Pin, pin};
use std::time::Duration;
use tokio::time::{Instant, sleep, sleep_until, timeout};

/// Phase that heartbeats report for a running job.
const RUNNING: u32 = 2;
/// Pause before a refused request or an undecided result is sent again, and the maximum pause when a node names a time.
const PAUSE: Duration = Duration::from_millis(20);
const PAUSE_MAX: Duration = Duration::from_millis(500);

/// What a worker does with its session. No method may block.
pub trait Work: Send {
    /// A stream that does not take a frame for this long is given up.
    const SEND_MAX: Duration = Duration::MAX;

    /// What is due to be sent now. When the turn is empty, the worker waits for a reply.
    fn turn(&mut self, session: &Session) -> Turn;

    fn wakes_at(&self, session: &Session) -> Option<Instant>;

    /// The node has been silent for too long: its stream is given up.
    fn gives_up(&self) -> bool {
        false
    }

    /// Also called for the reply to a request that was replaced, and for a refusal (`fault`).
    fn on_leases(&mut self, session: &Session, reply: LeaseReply) -> Result<()>;

    fn on_results(&mut self, session: &Session, ack: ResultAck);

    fn on_heartbeat(&mut self, _: &Session, _reply: HeartbeatReply) {}

    /// The stream is about to be replaced: heartbeats under way are lost, an open lease request is sent again under the
    /// next number. Called before each try.
    fn on_broken(&mut self, _: &Session) {}

    fn on_reconnected(&mut self) {}

    /// An error that a new stream is unlikely to fix. `Ok` tries one anyway.
    fn on_error(&mut self, error: Error) -> Result<()> {
        Err(error).context("worker session failed")
    }

    /// Ends a wait early. The future must be cancel-safe.
    fn woken(&mut self) -> impl Future<Output = ()> + Send {
        std::future::pending()
    }
}

/// Works until `until` completes. The session stays open and can be driven again.
pub async fn drive<W: Work>(session: &mut Session, work: &mut W, until: impl Future<Output = ()>) -> Result<()> {
    let mut until = pin!(until);
    loop {
        let good = if work.gives_up() {
            false
        } else {
            let turn = work.turn(session);
            if turn.is_empty() {
                let wake = work.wakes_at(session);
                let frame = tokio::select! {
                    frame = session.next() => frame,
                    () = wait(wake) => continue,
                    () = work.woken() => continue,
                    () = &mut until => return Ok(()),
                };
                match frame {
                    Ok(frame) => take(session, work, frame).await?,
                    Err(error) => broken(work, error)?,
                }
            } else {
                send(session, work, turn).await?
            }
        };
        if !good && !reconnect(session, work, until.as_mut()).await? {
            return Ok(());
        }
    }
}

pub fn heartbeat(held: impl Iterator<Item = (u64, u32)>) -> Heartbeat {
    let (jobs, attempts): (Vec<u64>, Vec<u32>) = held.unzip();
    let phases = vec![RUNNING; jobs.len()];
    Heartbeat { jobs, attempts, phases, ..Heartbeat::default() }
}

/// A request for up to `max_jobs` jobs that waits for work.
/// A worker of the client crate that gets only the jobs of the bench.
pub fn labelled_worker(client: &moso_client::Client) -> moso_client::Worker {
    moso_client::Worker::new(client).offer(LeaseRequest { label: LABEL.into(), ..LeaseRequest::default() })
}

pub fn lease_request(queues: &[String], max_jobs: u32, wait_ms: u32) -> LeaseRequest {
    LeaseRequest { queues: queues.to_vec(), max_jobs, wait_ms, label: LABEL.into(), ..LeaseRequest::default() }
}

async fn wait(until: Option<Instant>) {
    match until {
        Some(until) => sleep_until(until).await,
        None => std::future::pending().await,
    }
}

/// `false`: the stream must be replaced.
fn broken<W: Work>(work: &mut W, error: Error) -> Result<bool> {
    match error {
        Error::Disconnected { .. } => Ok(false),
        error => work.on_error(error).map(|()| false),
    }
}

async fn send<W: Work>(session: &mut Session, work: &mut W, turn: Turn) -> Result<bool> {
    match timeout(W::SEND_MAX, session.turn(turn)).await {
        Ok(Ok(())) => Ok(true),
        Ok(Err(error)) => broken(work, error),
        Err(_) => Ok(false),
    }
}

async fn take<W: Work>(session: &mut Session, work: &mut W, frame: NodeFrame) -> Result<bool> {
    let undecided = frame.results.as_ref().is_some_and(|ack| !ack.retry.is_empty());
    if let Some(ack) = frame.results {
        work.on_results(session, ack);
    }
    if let Some(reply) = frame.heartbeat {
        work.on_heartbeat(session, reply);
    }
    if let Some(reply) = frame.lease {
        let refused = reply.fault.clone();
        work.on_leases(session, reply)?;
        if let Some(fault) = refused {
            tracing::debug!(code = fault.code, message = fault.message, "no lease");
            sleep(pause(fault.retry_after_ms)).await;
        }
    }
    if let Some(fault) = &frame.fault {
        tracing::debug!(code = fault.code, message = fault.message, "session fault");
        sleep(pause(fault.retry_after_ms)).await;
    }
    if frame.drain || frame.fault.is_some() {
        return Ok(false);
    }
    if undecided {
        sleep(PAUSE).await;
        // An empty turn sends again the results that the node asked for.
        return send(session, work, Turn::default()).await;
    }
    Ok(true)
}

fn pause(retry_after_ms: u32) -> Duration {
    Duration::from_millis(retry_after_ms.into()).clamp(PAUSE, PAUSE_MAX)
}

/// `false`: `until` completed before a node took the session.
async fn reconnect<W: Work>(
    session: &mut Session,
    work: &mut W,
    mut until: Pin<&mut impl Future<Output = ()>>,
) -> Result<bool> {
    loop {
        work.on_broken(session);
        match session.reconnect().await {
            Ok(()) => {
                work.on_reconnected();
                return Ok(true);
            }
            Err(error) if error.is_retryable() => tracing::debug!(%error, "cannot reconnect"),
            Err(error) => work.on_error(error)?,
        }
        tokio::select! {
            () = sleep(PAUSE_MAX) => {}
            () = &mut until => return Ok(false),
        }
    }
}
