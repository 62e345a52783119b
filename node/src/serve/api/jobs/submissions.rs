//! Submissions on a stream. Each gets its own reply; replies that are ready at the same time share a frame.

mod frame;

use super::JobsApi;
use crate::net::woken::{Woken, when_woken};
use crate::serve::api::caller::over_now;
use crate::serve::status::{invalid, status};
use frame::{Progress, Submitter};
use futures::FutureExt;
use futures::stream::{FuturesUnordered, StreamExt};
use moso_base::limits::{SLOW_MAX, SUBMISSIONS_MAX};
use moso_proto::v1;
use moso_queue::leader::rights::Principal;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;
use tonic::{Status, Streaming};

/// Maximum submissions of one stream in progress; more are refused as busy. The limit is high, so that submissions that
/// wait for a leaderless shard do not hold up the others, but no stream may take more than half of the node's limit.
const UNDER_WAY_MAX: usize = SUBMISSIONS_MAX / 2;
/// Maximum submissions in one frame.
const FRAME_SUBMISSIONS_MAX: usize = 4_096;
/// No further frame is joined to those that have about this many jobs. They hold memory that is not reserved yet.
const JOINED_JOBS: usize = 256;
/// Maximum unread replies. Beyond this, nothing more is read from the client.
const ANSWERS_MAX: usize = 4_096;
/// Maximum frames waiting to be sent.
pub const SEND_QUEUE: usize = 16;

type Answers = mpsc::Sender<Result<v1::SubmitAnswers, Status>>;

/// Serves a stream until the client ends it, disconnects, or reads too slowly, or until the node stops. A stopping node
/// still answers what it has read, and the client goes on with another node.
pub async fn serve(
    api: JobsApi,
    who: Arc<Principal>,
    mut inbound: Streaming<v1::SubmitFrame>,
    send: Answers,
    mut stopping: watch::Receiver<bool>,
) {
    let submitter = Submitter { api: &api, who: &who };
    let (mut steps, mut under_way) = (FuturesUnordered::new(), 0);
    let mut reading = true;
    let mut out = v1::SubmitAnswers::default();
    // Since when replies have been waiting for the client.
    let mut since = Instant::now();
    let (mut closed, mut stop) = (pin!(when_woken(send.closed())), pin!(when_woken(stops(&mut stopping))));
    let arrived = Woken::new().await;
    loop {
        let mut made = None;
        let waiting = !out.answers.is_empty();
        if !waiting {
            since = Instant::now();
        }
        tokio::select! {
            // Submissions in progress may still succeed. The client repeats them, which is safe.
            () = &mut closed => return,
            () = &mut stop, if reading => reading = false,
            (submissions, end) = poll_fn(|_| arrived.poll(|context| read_frames(&mut inbound, context))),
                if reading && out.answers.len() < ANSWERS_MAX => {
                // The caller must authenticate again, with a new stream.
                if !submissions.is_empty() && api.still_welcome(&who).is_err() {
                    let _ = send.try_send(Err(status(over_now(), &api.meta())));
                    return;
                }
                reading = matches!(end, End::Open);
                match end {
                    End::TooMany => {
                        let text = format!("at most {FRAME_SUBMISSIONS_MAX} submissions are allowed in one frame");
                        let _ = send.try_send(Err(status(invalid(text), &api.meta())));
                        return;
                    }
                    End::Failed(status) => drop(send.try_send(Err(status))),
                    End::Open | End::Closed => {}
                }
                let room = UNDER_WAY_MAX.saturating_sub(under_way);
                under_way += submissions.len();
                made = Some(submitter.begin(submissions, room));
            }
            Some(progress) = steps.next() => made = Some(progress),
            room = send.reserve(), if waiting => match room {
                Ok(room) => room.send(Ok(std::mem::take(&mut out))),
                Err(_) => return,
            },
            () = async { tokio::time::sleep_until(since + SLOW_MAX).await }, if waiting => return api.slow_reader(),
        }
        while let Some(Progress { answers, next }) = made.take().or_else(|| steps.next().now_or_never().flatten()) {
            under_way -= answers.len();
            out.answers.extend(answers);
            steps.extend(next);
        }
        if !out.answers.is_empty() && send.capacity() > 0 {
            let _ = send.try_send(Ok(std::mem::take(&mut out)));
        }
        if !reading && steps.is_empty() && out.answers.is_empty() {
            return;
        }
    }
}

/// What follows the submissions that were read.
enum End {
    Open,
    Closed,
    /// A frame was too slow or too large.
    Failed(Status),
    TooMany,
}

/// Reads the frames that have arrived as if they were one. Clients often send a frame for each submission.
fn read_frames(
    inbound: &mut Streaming<v1::SubmitFrame>,
    context: &mut Context<'_>,
) -> Poll<(Vec<v1::NumberedSubmission>, End)> {
    let (mut all, mut jobs) = (Vec::new(), 0);
    while jobs < JOINED_JOBS {
        let mut more = match inbound.poll_next_unpin(context) {
            Poll::Pending if jobs == 0 => return Poll::Pending,
            Poll::Pending => break,
            Poll::Ready(None) => return Poll::Ready((all, End::Closed)),
            Poll::Ready(Some(Err(status))) => return Poll::Ready((all, End::Failed(status))),
            Poll::Ready(Some(Ok(frame))) => frame.submissions,
        };
        if more.len() > FRAME_SUBMISSIONS_MAX {
            return Poll::Ready((all, End::TooMany));
        }
        let listed = |one: &v1::NumberedSubmission| one.request.as_ref().map_or(0, |request| request.jobs.len());
        jobs += more.iter().map(listed).sum::<usize>().max(more.len()).max(1);
        if all.is_empty() { all = more } else { all.append(&mut more) }
    }
    Poll::Ready((all, End::Open))
}

async fn stops(stopping: &mut watch::Receiver<bool>) {
    let _ = stopping.wait_for(|stopping| *stopping).await;
}
