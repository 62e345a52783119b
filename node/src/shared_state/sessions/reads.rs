//! The reads of output that wait for one worker. Each stream has its own, so no worker can answer for another.

use moso_proto::Code;
use moso_proto::output::{CHUNK_BYTES_MAX, READS_MAX};
use moso_proto::v1::{OutputAnswer, OutputChunk, OutputQuery, OutputRequest, OutputStatus};
use moso_queue::Fault;
use tokio::sync::oneshot;

/// How long a reader waits when the worker has too many reads, in ms. That is a slow round trip.
const RETRY_AFTER_MS: u32 = 200;

type Reply = oneshot::Sender<Result<OutputChunk, Fault>>;

#[derive(Debug)]
pub struct OutputRead {
    pub request: OutputRequest,
    pub reply: Reply,
}

pub struct OutputReads {
    is_supported: bool,
    last_id: u64,
    waiting: Vec<(u64, Reply)>,
}

impl OutputReads {
    pub fn new(is_supported: bool) -> Self {
        OutputReads { is_supported, last_id: 0, waiting: Vec::new() }
    }

    /// Returns the query for the worker, unless the read was answered at once.
    pub fn begin(&mut self, OutputRead { request, reply }: OutputRead) -> Option<OutputQuery> {
        self.waiting.retain(|(_, reply)| !reply.is_closed());
        if !self.is_supported {
            let _ = reply.send(Ok(OutputChunk { status: OutputStatus::Unsupported.into(), ..OutputChunk::default() }));
            return None;
        }
        if self.waiting.len() >= READS_MAX {
            let text = format!("the job's worker is already serving {READS_MAX} reads of output");
            let _ = reply.send(Err(Fault { retry_after_ms: RETRY_AFTER_MS, ..Fault::new(Code::Busy, text) }));
            return None;
        }
        self.last_id += 1;
        self.waiting.push((self.last_id, reply));
        Some(OutputQuery { id: self.last_id, request: Some(request) })
    }

    pub fn answer(&mut self, OutputAnswer { id, chunk }: OutputAnswer) {
        if let Some(at) = self.waiting.iter().position(|(waiting, _)| *waiting == id) {
            let mut chunk = chunk.unwrap_or_default();
            chunk.data.truncate(CHUNK_BYTES_MAX);
            let _ = self.waiting.swap_remove(at).1.send(Ok(chunk));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn begin(reads: &mut OutputReads) -> (Option<u64>, oneshot::Receiver<Result<OutputChunk, Fault>>) {
        let (reply, answer) = oneshot::channel();
        (reads.begin(OutputRead { request: OutputRequest::default(), reply }).map(|query| query.id), answer)
    }

    #[test]
    fn reads_are_limited_and_each_gets_its_own_answer() {
        let mut reads = OutputReads::new(true);
        let mut open: Vec<_> = (0..READS_MAX).map(|_| begin(&mut reads)).collect();
        assert_eq!(begin(&mut reads).1.try_recv().unwrap().unwrap_err().code, Code::Busy);
        open.pop();
        let (id, mut answer) = begin(&mut reads);
        let chunk = Some(OutputChunk { data: vec![0; CHUNK_BYTES_MAX + 1].into(), ..OutputChunk::default() });
        reads.answer(OutputAnswer { id: id.expect("a reader has given up its place"), chunk });
        assert_eq!(answer.try_recv().unwrap().unwrap().data.len(), CHUNK_BYTES_MAX);
        assert!(open.iter_mut().all(|(_, answer)| answer.try_recv().is_err()));
    }

    #[test]
    fn an_old_worker_is_not_asked_for_output() {
        let (id, mut answer) = begin(&mut OutputReads::new(false));
        assert_eq!((id, answer.try_recv().unwrap().unwrap().status()), (None, OutputStatus::Unsupported));
    }
}
