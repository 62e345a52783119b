//! Divides what a session sends into frames.

use super::Session;
use crate::error::Result;
use crate::limits::{FRAME_RESULTS_BYTES, FRAME_RESULTS_MAX};
use moso_proto::v1::{Heartbeat, JobResult, LeaseRequest, Measures, WorkerFrame};
use prost::Message as _;

pub(super) type Frames = Vec<Box<WorkerFrame>>;

impl Session {
    /// One frame, or several if the results do not fit into one. Heartbeat and request are in the last.
    pub(super) fn frames(
        &mut self,
        results: Vec<JobResult>,
        heartbeat: Option<Heartbeat>,
        lease: Option<LeaseRequest>,
    ) -> Frames {
        let (mut rest, mut frames) = (results.into_iter(), Frames::new());
        let results: Vec<JobResult> = loop {
            let count = in_one_frame(rest.as_slice());
            if count == rest.len() {
                break rest.collect();
            }
            frames
                .push(Box::new(WorkerFrame { results: rest.by_ref().take(count).collect(), ..WorkerFrame::default() }));
        };
        let status = self.status.take();
        if !results.is_empty() || heartbeat.is_some() || lease.is_some() || status.is_some() {
            let measures = heartbeat.as_ref().map(|_| std::mem::take(&mut self.measures));
            let measures = measures.filter(|measures| *measures != Measures::default());
            frames.push(Box::new(WorkerFrame {
                results,
                heartbeat,
                lease,
                measures,
                status,
                ..WorkerFrame::default()
            }));
        }
        frames
    }

    pub(crate) async fn send(&mut self, frames: Frames) -> Result<()> {
        for frame in frames {
            self.wire.send(frame).await?;
        }
        Ok(())
    }
}

/// How many of the first results it takes to reach either limit. The last of them may go beyond `bytes_max`.
pub(crate) fn leading(results: &[JobResult], count_max: usize, bytes_max: usize) -> usize {
    let (mut count, mut bytes) = (0, 0);
    while count < results.len().min(count_max) && bytes < bytes_max {
        bytes += results[count].encoded_len();
        count += 1;
    }
    count
}

/// How many of the first results share a frame.
pub(crate) fn in_one_frame(results: &[JobResult]) -> usize {
    leading(results, FRAME_RESULTS_MAX, FRAME_RESULTS_BYTES)
}
