//! Delays acknowledgements of results until the worker's next jobs are sent, because a frame costs both sides more than
//! its content.

use crate::serve::api::frames::merge;
use moso_proto::v1;
use std::time::Duration;
use tokio::sync::oneshot::{self, error::TryRecvError};
use tokio::time::{Instant, sleep_until};

/// Maximum delay, in case the lease's shard does not reply.
const HOLD_MAX: Duration = Duration::from_millis(20);

/// Exists while a lease request is being served, but not while it waits for work.
pub type Serving = oneshot::Sender<()>;

pub struct HeldAcks {
    acks: Option<v1::ResultAck>,
    serving: Option<oneshot::Receiver<()>>,
    /// When the delayed acknowledgements must be sent.
    until: Instant,
}

impl HeldAcks {
    pub fn new() -> HeldAcks {
        HeldAcks { acks: None, serving: None, until: Instant::now() }
    }

    /// Delays acknowledgements until the returned guard is dropped.
    pub fn begin(&mut self) -> Serving {
        let (serving, ended) = oneshot::channel();
        self.serving = Some(ended);
        serving
    }

    /// Completes when the delayed acknowledgements must be sent.
    pub async fn due(&mut self) {
        let (Some(_), Some(ended)) = (&self.acks, &mut self.serving) else { return std::future::pending().await };
        tokio::select! {
            biased;
            _ = ended => {}
            () = sleep_until(self.until) => {}
        }
        self.serving = None;
    }

    /// Adds the delayed acknowledgements to a frame, and returns the frame unless it can wait. `more`: the session
    /// continues.
    pub fn pass(&mut self, mut frame: v1::NodeFrame, more: bool) -> Option<v1::NodeFrame> {
        let held = self.acks.is_some();
        if !held && frame.lease.is_some() {
            return Some(frame);
        }
        let newer = std::mem::replace(&mut frame.results, self.acks.take());
        merge(&mut frame, v1::NodeFrame { results: newer, ..v1::NodeFrame::default() });
        let results = frame.results.take();
        if frame == v1::NodeFrame::default() {
            let plain = results.as_ref()?.retry.is_empty();
            self.serving.take_if(|ended| ended.try_recv() != Err(TryRecvError::Empty));
            if plain && more && self.serving.is_some() {
                if !held {
                    self.until = Instant::now() + HOLD_MAX;
                }
                self.acks = results;
                return None;
            }
        }
        Some(v1::NodeFrame { results, ..frame })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;

    fn ack(jobs: &[u64]) -> v1::NodeFrame {
        let results = Some(v1::ResultAck { accepted: jobs.to_vec(), ..v1::ResultAck::default() });
        v1::NodeFrame { results, ..v1::NodeFrame::default() }
    }

    #[tokio::test]
    async fn they_leave_in_order_with_the_next_jobs_or_the_end_of_the_session() {
        let mut held = HeldAcks::new();
        assert_eq!(held.pass(ack(&[1]), true), Some(ack(&[1])));
        let _serving = held.begin();
        assert_eq!(held.pass(ack(&[2]), true), None);
        let with_jobs = |frame| v1::NodeFrame { lease: Some(v1::LeaseReply::default()), ..frame };
        assert_eq!(held.pass(with_jobs(ack(&[3])), true), Some(with_jobs(ack(&[2, 3]))));
        assert_eq!(held.pass(ack(&[4]), true), None);
        assert_eq!(held.pass(v1::NodeFrame::default(), false), Some(ack(&[4])));
    }

    #[tokio::test]
    async fn they_wait_neither_for_work_nor_for_a_silent_shard() {
        let mut held = HeldAcks::new();
        for silent in [false, true] {
            let serving = held.begin();
            assert_eq!(held.pass(ack(&[1]), true), None);
            if silent {
                held.due().await;
            } else {
                drop(serving);
                assert!(held.due().now_or_never().is_some());
            }
            assert_eq!(held.pass(v1::NodeFrame::default(), true), Some(ack(&[1])));
            assert!(held.due().now_or_never().is_none());
        }
    }
}
