//! Pushes the ends of jobs to the clients that await them.
//!
//! Only the usual case is handled here: the caller's live or just ended job in a shard that this node leads. All others
//! are declined, and the client asks `AwaitJobs`.

use super::{JobsApi, required_owner};
use crate::local_shards::query::job_end;
use crate::net::woken::when_woken;
use crate::serve::api::caller::caller;
use crate::serve::status::{invalid, status};
use crate::shared_state::awaiting::{Answer, Caller};
use crate::shared_state::request::{self, JobRequest};
use moso_base::limits::SLOW_MAX;
use moso_proto::JobId;
use moso_proto::call::AWAITED_MAX;
use moso_proto::v1::{self, ends_server::Ends};
use moso_queue::Fault;
use moso_queue::leader::rights::Principal;
use moso_queue::records::job::EndedJob;
use prost::Message as _;
use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

/// Maximum awaited jobs on a node. Each takes about 150 bytes.
pub const CALLERS_MAX: usize = 100_000;
/// Maximum awaited jobs of one stream.
const OPEN_MAX: usize = CALLERS_MAX / 4;
/// Further ends are declined while this many bytes wait for the client.
const UNSENT_BYTES_MAX: usize = 512 << 10;
/// The interval at which a stream checks that its client still reads, and still has valid credentials.
const CHECK: Duration = Duration::from_secs(3);

type Frame = Result<v1::AwaitAnswers, Status>;

#[moso_async_impl::async_impl]
impl Ends for JobsApi {
    type AwaitStreamStream = ReceiverStream<Frame>;

    async fn await_stream(
        &self,
        request: Request<Streaming<v1::AwaitFrame>>,
    ) -> Result<Response<Self::AwaitStreamStream>, Status> {
        let (who, unsent) = (caller(&request)?, Vec::new());
        let mut stream = Stream { api: self.clone(), who, named: 0, open: 0, unsent, unsent_bytes: 0 };
        let (send, frames) = mpsc::channel(1);
        tokio::spawn(async move {
            if let Err(fault) = stream.serve(request.into_inner(), &send).await {
                let _ = send.try_send(Err(status(fault, &stream.api.meta())));
            }
        });
        Ok(Response::new(ReceiverStream::new(frames)))
    }
}

struct Stream {
    api: JobsApi,
    who: Arc<Principal>,
    /// The number of jobs that the client has named, and of those that a shard has yet to answer.
    named: u64,
    open: usize,
    unsent: Vec<v1::AwaitAnswer>,
    unsent_bytes: usize,
}

impl Stream {
    async fn serve(&mut self, mut inbound: Streaming<v1::AwaitFrame>, send: &mpsc::Sender<Frame>) -> Result<(), Fault> {
        let ((to, mut answers), mut stopping) = (mpsc::unbounded_channel(), self.api.stopping.clone());
        let mut stop = pin!(when_woken(async { drop(stopping.wait_for(|stops| *stops).await) }));
        let (mut closed, mut checks) = (pin!(when_woken(send.closed())), tokio::time::interval(CHECK));
        let (mut is_reading, mut emptied) = (true, Instant::now());
        while is_reading || self.open > 0 || !self.unsent.is_empty() {
            tokio::select! {
                biased;
                () = &mut stop => break,
                () = &mut closed => break,
                Some(answer) = answers.recv() => {
                    self.take(answer);
                    std::iter::from_fn(|| answers.try_recv().ok()).for_each(|answer| self.take(answer));
                }
                Ok(room) = send.reserve(), if !self.unsent.is_empty() => {
                    self.api.still_welcome(&self.who)?;
                    room.send(Ok(v1::AwaitAnswers { answers: std::mem::take(&mut self.unsent) }));
                    (self.unsent_bytes, emptied) = (0, Instant::now());
                }
                frame = inbound.message(), if is_reading && self.unsent.len() < AWAITED_MAX => match frame {
                    Ok(Some(frame)) => self.register(frame.job_ids, &to)?,
                    Ok(None) => is_reading = false,
                    Err(status) => {
                        let _ = send.try_send(Err(status));
                        break;
                    }
                },
                _ = checks.tick() => {
                    self.api.still_welcome(&self.who)?;
                    if self.unsent.is_empty() {
                        emptied = Instant::now();
                    } else if emptied.elapsed() > SLOW_MAX + CHECK {
                        self.api.slow_reader();
                        break;
                    }
                }
            }
        }
        Ok(())
    }

    fn register(&mut self, jobs: Vec<u64>, to: &mpsc::UnboundedSender<Answer>) -> Result<(), Fault> {
        if jobs.len() > AWAITED_MAX {
            return Err(invalid(format!(
                "a frame names {} jobs, but the limit is {AWAITED_MAX}: split it",
                jobs.len()
            )));
        }
        let mut by_shard: BTreeMap<u16, Vec<_>> = BTreeMap::new();
        for job_id in jobs {
            let position = self.named;
            self.named += 1;
            let permit = self.api.callers.clone().try_acquire_owned().ok().filter(|_| self.open < OPEN_MAX);
            let Some(((shard, seq), permit)) = self.api.job_shard(job_id).ok().zip(permit) else {
                self.unsent.push(v1::AwaitAnswer { position, end: None });
                continue;
            };
            self.open += 1;
            let caller = Caller { answer: Answer { position, job_id, record: None }, to: to.clone(), _permit: permit };
            by_shard.entry(shard).or_default().push((seq, caller));
        }
        for (shard, callers) in by_shard {
            // A refusal drops the callers, which declines them.
            let _ = self.api.router.local.request(shard, request::Request::Own(JobRequest::Await(callers)));
        }
        Ok(())
    }

    fn take(&mut self, Answer { position, job_id, record }: Answer) {
        let end = record.filter(|_| self.unsent_bytes < UNSENT_BYTES_MAX).and_then(|record| {
            let (shard, ended) = (JobId(job_id).shard()?, EndedJob::decode(JobId(job_id).seq(), record).ok()?);
            let may_read = required_owner(&self.who).is_none_or(|owner| *owner == *ended.key.owner);
            may_read.then(|| job_end(shard, &ended, &self.api.meta()))
        });
        self.open -= 1;
        self.unsent_bytes += end.as_ref().map_or(0, v1::JobEnd::encoded_len);
        self.unsent.push(v1::AwaitAnswer { position, end });
    }
}
