//! The loop of a bare worker session: it sends what is due, hands over what the node answers, and opens a new stream when
//! one breaks. Unlike `moso_client::Worker`, it shows every request and reply, and lets a worker misbehave.

use crate::cluster::namespace::LABEL;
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

/// A stream that does not take a frame for this long is given up.
const SEND_MAX: Duration = Duration::from_secs(5);

/// What a worker does with its session. No method may block.
pub trait Work: Send {
    /// What is due to be sent now. When the turn is empty, the worker waits for a reply.
    fn turn(&mut self, session: &Session) -> Turn;

    fn wakes_at(&self, session: &Session) -> Instant;

    /// Whether the node has been silent for so long that its stream is given up.
    fn gives_up(&self) -> bool;

    /// Also called for the reply to a request that was replaced, and for a refusal (`fault`).
    fn on_leases(&mut self, session: &Session, reply: LeaseReply);

    fn on_results(&mut self, session: &Session, ack: ResultAck);

    fn on_heartbeat(&mut self, session: &Session, reply: HeartbeatReply);

    /// The stream is about to be replaced: heartbeats under way are lost, an open lease request is sent again under the
    /// next number. Called before each try.
    fn on_broken(&mut self, session: &Session);

    fn on_reconnected(&mut self);

    /// Called with any error. A new stream is tried afterwards.
    fn on_error(&mut self, error: Error);
}

/// Works until `until` completes. The session stays open and can be driven again.
pub async fn drive(session: &mut Session, work: &mut impl Work, until: impl Future<Output = ()>) {
    let mut until = pin!(until);
    loop {
        let turn = (!work.gives_up()).then(|| work.turn(session));
        let is_good = match turn {
            None => false,
            Some(turn) if !turn.is_empty() => send(session, work, turn).await,
            Some(_) => {
                let wake = work.wakes_at(session);
                let frame = tokio::select! {
                    frame = session.next() => frame,
                    () = sleep_until(wake) => continue,
                    () = &mut until => return,
                };
                match frame.map_err(|error| work.on_error(error)) {
                    Ok(frame) => take(session, work, frame).await,
                    Err(()) => false,
                }
            }
        };
        if !is_good && !reconnect(session, work, until.as_mut()).await {
            return;
        }
    }
}

pub fn heartbeat(held: impl Iterator<Item = (u64, u32)>) -> Heartbeat {
    let (jobs, attempts): (Vec<u64>, Vec<u32>) = held.unzip();
    let phases = vec![RUNNING; jobs.len()];
    Heartbeat { jobs, attempts, phases, ..Heartbeat::default() }
}

/// A request for up to `max_jobs` jobs that waits for work.
pub fn lease_request(queues: &[String], max_jobs: u32, wait_ms: u32) -> LeaseRequest {
    LeaseRequest { queues: queues.to_vec(), max_jobs, wait_ms, label: LABEL.into(), ..LeaseRequest::default() }
}

/// Returns false if the stream must be replaced, as does [`take`].
async fn send(session: &mut Session, work: &mut impl Work, turn: Turn) -> bool {
    timeout(SEND_MAX, session.turn(turn)).await.is_ok_and(|sent| sent.map_err(|error| work.on_error(error)).is_ok())
}

async fn take(session: &mut Session, work: &mut impl Work, frame: NodeFrame) -> bool {
    let undecided = frame.results.as_ref().is_some_and(|ack| !ack.retry.is_empty());
    if let Some(ack) = frame.results {
        work.on_results(session, ack);
    }
    if let Some(reply) = frame.heartbeat {
        work.on_heartbeat(session, reply);
    }
    if let Some(reply) = frame.lease {
        let refused = reply.fault.clone();
        work.on_leases(session, reply);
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
        return false;
    }
    if undecided {
        sleep(PAUSE).await;
        // An empty turn sends again the results that the node asked for.
        return send(session, work, Turn::default()).await;
    }
    true
}

fn pause(retry_after_ms: u32) -> Duration {
    Duration::from_millis(retry_after_ms.into()).clamp(PAUSE, PAUSE_MAX)
}

/// `false`: `until` completed before a node took the session.
async fn reconnect(session: &mut Session, work: &mut impl Work, mut until: Pin<&mut impl Future<Output = ()>>) -> bool {
    loop {
        work.on_broken(session);
        match session.reconnect().await {
            Ok(()) => {
                work.on_reconnected();
                return true;
            }
            Err(error) => work.on_error(error),
        }
        tokio::select! {
            () = sleep(PAUSE_MAX) => {}
            () = &mut until => return false,
        }
    }
}
