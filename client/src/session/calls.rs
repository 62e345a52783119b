//! The calls of a session that wait for their answers. Other frames are put aside meanwhile.

use super::{Session, Turn};
use crate::error::{Error, Result};
use crate::limits::{FRAMES_ASIDE_MAX, LEASE_WAIT_MAX};
use crate::net::retry::Backoff;
use moso_proto::v1::{JobResult, Lease, LeaseReply, LeaseRequest, NodeFrame, ResultAck};
use std::collections::HashSet;
use std::time::Duration;

impl Session {
    /// Asks for up to `max_jobs` jobs from the queues, in order of preference, and waits for the answer. It is empty if
    /// there were none within `wait` (at most [`LEASE_WAIT_MAX`]). Other frames are kept for [`next`](Self::next).
    ///
    /// To get commands, Python calls or PanDA's jobs, name their body types in [`lease_with`](Self::lease_with).
    ///
    /// # Errors
    /// The same as [`next`](Self::next), and if the node refuses the request.
    pub async fn lease(&mut self, queues: &[&str], max_jobs: u32, wait: Duration) -> Result<Vec<Lease>> {
        let request = LeaseRequest {
            queues: queues.iter().map(|queue| (*queue).to_owned()).collect(),
            max_jobs,
            wait_ms: wait.min(LEASE_WAIT_MAX).as_millis() as u32,
            ..LeaseRequest::default()
        };
        self.lease_with(request).await
    }

    /// Like [`lease`](Self::lease), for a request that also says which jobs the worker can run.
    ///
    /// # Errors
    /// The same as [`lease`](Self::lease).
    pub async fn lease_with(&mut self, request: LeaseRequest) -> Result<Vec<Lease>> {
        self.turn(Turn { lease: Some(request), ..Turn::default() }).await?;
        loop {
            let mut frame = self.read().await?;
            let reply = frame.lease.take_if(|r| r.request_id == self.request_id);
            self.put_aside(frame)?;
            match reply {
                Some(LeaseReply { fault: Some(fault), .. }) => return Err(self.fault(fault)),
                Some(reply) => return Ok(reply.leases),
                None => {}
            }
        }
    }

    /// Reports jobs that have ended, and waits until each result is accepted or refused. Results that the node cannot
    /// decide on yet are sent again. Other frames are kept for [`next`](Self::next).
    ///
    /// # Errors
    /// The same as [`next`](Self::next). The results are kept: [`reconnect`](Self::reconnect) sends them again, and
    /// [`next`](Self::next) then returns their acknowledgements.
    pub async fn report(&mut self, results: Vec<JobResult>) -> Result<ResultAck> {
        let mut open: HashSet<u64> = results.iter().map(|r| r.job_id).collect();
        let mut settled = ResultAck::default();
        let mut backoff = Backoff::new();
        self.turn(Turn { results, ..Turn::default() }).await?;
        while !open.is_empty() {
            let mut frame = self.read().await?;
            if let Some(ack) = frame.results.take() {
                let (accepted, others) = ack.accepted.into_iter().partition(|id| open.remove(id));
                let (refused, other_refusals) = ack.refused.into_iter().partition(|r| open.remove(&r.job_id));
                settled.accepted.extend::<Vec<u64>>(accepted);
                settled.refused.extend::<Vec<_>>(refused);
                let (again, others_again): (Vec<u64>, _) = ack.retry.into_iter().partition(|id| open.contains(id));
                frame.results = Some(ResultAck { accepted: others, refused: other_refusals, retry: others_again })
                    .filter(|ack| *ack != ResultAck::default());
                if !again.is_empty() {
                    tokio::time::sleep(backoff.wait()).await;
                    self.turn(Turn::default()).await?;
                }
            }
            self.put_aside(frame)?;
        }
        Ok(settled)
    }

    fn put_aside(&mut self, mut frame: NodeFrame) -> Result<()> {
        // Advice keeps coming, and would pile up in a program that only leases and reports.
        frame.advised_node.clear();
        if frame == NodeFrame::default() {
            return Ok(());
        }
        if self.aside.len() >= FRAMES_ASIDE_MAX {
            return Err(Error::Defect {
                node: self.node().to_owned(),
                message: format!("the node sent more than {FRAMES_ASIDE_MAX} unexpected messages"),
            });
        }
        self.aside.push_back(frame);
        Ok(())
    }
}
