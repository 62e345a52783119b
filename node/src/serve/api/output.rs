//! The service that reads the output of running jobs, by way of the node to which their worker is connected.

use super::caller::caller;
use super::jobs::JobsApi;
use crate::coordination::router::Router;
use crate::shared_state::sessions::{READ_TIMEOUT, Sessions};
use futures::stream::{FuturesUnordered, StreamExt as _};
use moso_proto::Code;
use moso_proto::v1::live_output_server::LiveOutput;
use moso_proto::v1::{OutputChunk, OutputRequest, OutputStatus};
use moso_queue::Fault;
use moso_queue::leader::rights::Principal;
use std::sync::Arc;
use tonic::{Request, Response, Status};

pub struct OutputApi {
    pub jobs: JobsApi,
    pub router: Arc<Router>,
    pub sessions: Arc<Sessions>,
}

impl OutputApi {
    async fn read(&self, who: &Principal, mut request: OutputRequest) -> Result<OutputChunk, Fault> {
        let job = self.jobs.job(request.job_id, false).await?;
        if !who.may_read(&job.owner, &job.group) {
            // This is not audited, because the job's page asks on behalf of every visitor.
            let text =
                format!("user {} may not read the output of job {}: it belongs to {}", who.user, job.job_id, job.owner);
            return Err(Fault::new(Code::Forbidden, text));
        }
        if request.attempt == 0 {
            request.attempt = job.attempt;
        }
        // The caller's session is safe to use otherwise: whichever worker it names is asked only about this job.
        if request.attempt == job.attempt && job.session != 0 {
            request.session = job.session;
        }
        if request.session == 0 {
            return Ok(OutputChunk { status: OutputStatus::NotHeld.into(), ..OutputChunk::default() });
        }
        let nodes = self.router.peers.others().into_iter().chain([self.router.node_state.node]);
        let (likely, others): (Vec<u32>, Vec<u32>) = nodes.partition(|&node| node == request.node);
        for nodes in [likely, others] {
            let mut answers: FuturesUnordered<_> = nodes.into_iter().map(|node| self.ask(node, request)).collect();
            while let Some(answer) = answers.next().await {
                if let Some(answer) = answer {
                    return answer;
                }
            }
        }
        Ok(OutputChunk { session: request.session, ..OutputChunk::default() })
    }

    /// Returns `None` if the worker cannot be reached through this node.
    async fn ask(&self, node: u32, request: OutputRequest) -> Option<Result<OutputChunk, Fault>> {
        let answer = match node == self.router.node_state.node {
            true => self.sessions.read_output(request).await,
            false => tokio::time::timeout(READ_TIMEOUT, self.router.send(node, 0, &request)).await.ok()?,
        };
        match answer {
            Ok(chunk) if chunk.status() != OutputStatus::Unreachable => {
                Some(Ok(OutputChunk { session: request.session, node, ..chunk }))
            }
            Err(fault) if fault.code == Code::Busy => Some(Err(fault)),
            Ok(_) | Err(_) => None,
        }
    }
}

#[moso_async_impl::async_impl]
impl LiveOutput for OutputApi {
    async fn read_output(&self, request: Request<OutputRequest>) -> Result<Response<OutputChunk>, Status> {
        let who = caller(&request)?;
        self.jobs.answer(self.read(&who, request.into_inner()).await)
    }
}
