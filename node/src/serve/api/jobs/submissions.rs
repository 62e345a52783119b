//! Submissions on a stream. Each gets its own reply; replies that are ready at the same time share a frame.

use super::JobsApi;
use crate::net::woken::{Woken, when_woken};
use crate::serve::api::caller::over_now;
use crate::serve::api::frames::fault_of;
use crate::serve::status::{invalid, status};
use futures::FutureExt;
use futures::stream::{FuturesUnordered, StreamExt};
use moso_base::limits::{SLOW_MAX, SUBMISSIONS_MAX};
use moso_proto::v1;
use moso_queue::Fault;
use moso_queue::leader::rights::Principal;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;
use tonic::{Status, Streaming};

/// Maximum submissions of one stream in progress; more are refused as busy. The limit is high, so that submissions that
/// wait for a leaderless shard do not hold up the others, but no stream may take more than half of the node's limit.
const UNDER_WAY_MAX: usize = SUBMISSIONS_MAX / 2;
/// Maximum submissions in one frame.
const FRAME_SUBMISSIONS_MAX: usize = 4_096;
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
    let mut under_way = FuturesUnordered::new();
    let mut reading = true;
    let mut out = v1::SubmitAnswers::default();
    // Since when replies have been waiting for the client.
    let mut since = Instant::now();
    let (mut closed, mut stop) = (pin!(when_woken(send.closed())), pin!(when_woken(stops(&mut stopping))));
    let arrived = Woken::new().await;
    loop {
        let waiting = !out.answers.is_empty();
        if !waiting {
            since = Instant::now();
        }
        tokio::select! {
            // Submissions in progress may still succeed. The client repeats them, which is safe.
            () = &mut closed => return,
            () = &mut stop, if reading => reading = false,
            frame = poll_fn(|_| arrived.poll(|context| inbound.poll_next_unpin(context))),
                if reading && out.answers.len() < ANSWERS_MAX => match frame.transpose() {
                Ok(Some(frame)) if frame.submissions.len() > FRAME_SUBMISSIONS_MAX => {
                    let fault = invalid(format!("at most {FRAME_SUBMISSIONS_MAX} submissions are allowed in one frame"));
                    let _ = send.try_send(Err(status(fault, &api.meta())));
                    return;
                }
                // The caller must authenticate again, with a new stream.
                Ok(Some(_)) if api.still_welcome(&who).is_err() => {
                    let _ = send.try_send(Err(status(over_now(), &api.meta())));
                    return;
                }
                Ok(Some(frame)) => for submission in frame.submissions {
                    match under_way.len() < UNDER_WAY_MAX {
                        true => under_way.push(Box::pin(answer(&api, &who, submission))),
                        false => out.answers.push(refused(&api, submission.number, api.full("submissions"))),
                    }
                },
                Ok(None) => reading = false,
                Err(status) => {
                    // The frame was too slow or too large.
                    let _ = send.try_send(Err(status));
                    reading = false;
                }
            },
            Some(answer) = under_way.next() => out.answers.push(answer),
            room = send.reserve(), if waiting => match room {
                Ok(room) => room.send(Ok(std::mem::take(&mut out))),
                Err(_) => return,
            },
            () = async { tokio::time::sleep_until(since + SLOW_MAX).await }, if waiting => return api.slow_reader(),
        }
        while let Some(Some(answer)) = under_way.next().now_or_never() {
            out.answers.push(answer);
        }
        if !out.answers.is_empty() && send.capacity() > 0 {
            let _ = send.try_send(Ok(std::mem::take(&mut out)));
        }
        if !reading && under_way.is_empty() && out.answers.is_empty() {
            return;
        }
    }
}

async fn stops(stopping: &mut watch::Receiver<bool>) {
    let _ = stopping.wait_for(|stopping| *stopping).await;
}

async fn answer(api: &JobsApi, who: &Principal, submission: v1::NumberedSubmission) -> v1::SubmitAnswer {
    let number = submission.number;
    match api.submit_request(who, submission.request.unwrap_or_default()).await {
        Ok(reply) => v1::SubmitAnswer { reply: Some(reply), ..empty_answer(api, number) },
        Err(fault) => refused(api, number, fault),
    }
}

fn refused(api: &JobsApi, number: u64, fault: Fault) -> v1::SubmitAnswer {
    let leader = api.meta().node(fault.leader).map(|node| node.api.clone()).unwrap_or_default();
    v1::SubmitAnswer { fault: Some(v1::Fault { leader, ..fault_of(&fault) }), ..empty_answer(api, number) }
}

fn empty_answer(api: &JobsApi, number: u64) -> v1::SubmitAnswer {
    let homes_epoch = api.router.node_state.meta.load().homes().epoch;
    v1::SubmitAnswer { number, reply: None, fault: None, homes_epoch }
}
