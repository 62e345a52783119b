//! Takes the submissions of a frame to their shards. Those for the same shard share a command.

use crate::serve::api::frames::fault_of;
use crate::serve::api::jobs::JobsApi;
use crate::serve::api::jobs::submit::Admitted;
use futures::future::{BoxFuture, FutureExt as _};
use moso_proto::{Code, ShardId, v1};
use moso_queue::Fault;
use moso_queue::leader::rights::Principal;
use moso_queue::records::command::{Reply, encode_all};

/// A command takes no further submission once it has this many bytes. That is a quarter of an entry's usual limit.
const COMMAND_BYTES: usize = 64 << 10;

/// What a step has achieved, and the steps that follow from it. They run concurrently, so that a submission which waits
/// does not hold up the others.
#[derive(Default)]
pub struct Progress<'a> {
    pub answers: Vec<v1::SubmitAnswer>,
    pub next: Vec<BoxFuture<'a, Progress<'a>>>,
}

/// The submissions for one command, with their numbers in the stream.
struct Bundle {
    shard: u16,
    bytes: usize,
    parts: Vec<(u64, Admitted)>,
}

#[derive(Clone, Copy)]
pub struct Submitter<'a> {
    pub api: &'a JobsApi,
    pub who: &'a Principal,
}

impl<'a> Submitter<'a> {
    /// Begins at most `room` submissions, and refuses the rest.
    pub fn begin(self, submissions: Vec<v1::NumberedSubmission>, room: usize) -> Progress<'a> {
        let (mut progress, mut bundles, count) = (Progress::default(), Vec::<Bundle>::new(), submissions.len());
        for (at, v1::NumberedSubmission { number, request }) in submissions.into_iter().enumerate() {
            let request = request.unwrap_or_default();
            if at >= room {
                progress.answers.push(self.answer(number, Err(self.api.full("submissions"))));
                continue;
            } else if request.steps.is_some() || request.task.as_ref().is_some_and(|task| !task.files.is_empty()) {
                progress.next.push(self.step(number, self.api.submit_request(self.who, request)));
                continue;
            }
            let mut admission = Box::pin(self.api.admit_plain(self.who, request));
            match admission.as_mut().now_or_never() {
                Some(Ok(admitted @ Admitted { shard: Some(shard), .. })) if admitted.command.len() < COMMAND_BYTES => {
                    let open = bundles.iter().rposition(|bundle| bundle.shard == shard && bundle.bytes < COMMAND_BYTES);
                    let capacity = if bundles.is_empty() { count.min(64) } else { 0 };
                    let bundle = match open {
                        Some(at) => &mut bundles[at],
                        None => bundles.push_mut(Bundle { shard, bytes: 0, parts: Vec::with_capacity(capacity) }),
                    };
                    bundle.bytes += admitted.command.len();
                    bundle.parts.push((number, admitted));
                }
                Some(Ok(admitted)) => progress.next.push(self.commit(number, admitted, None)),
                Some(Err(fault)) => progress.answers.push(self.answer(number, Err(fault))),
                // It waits for another node, for example because it names a queue that this one does not know.
                None => {
                    progress.next.push(self.step(number, async move { self.api.commit(&admission.await?, None).await }))
                }
            }
        }
        for mut bundle in bundles {
            let is_alone = bundle.parts.len() == 1;
            progress.next.push(match bundle.parts.pop_if(|_| is_alone) {
                // Its lease may then share the entry.
                Some((number, admitted)) => self.commit(number, admitted, None),
                None => Box::pin(self.propose(bundle)),
            });
        }
        progress
    }

    async fn propose(self, Bundle { shard, bytes, parts }: Bundle) -> Progress<'a> {
        let mut command = Vec::with_capacity(bytes + 24 * parts.len());
        encode_all(parts.iter().map(|(_, admitted)| &admitted.task), &mut command);
        let replies = self.api.router.submit(shard, command.into()).await.and_then(|reply| match reply {
            Reply::Each(replies) if replies.len() == parts.len() => Ok(replies),
            other => Err(Fault::new(Code::Internal, format!("unexpected response to submissions: {other:?}"))),
        });
        let mut progress = Progress { answers: Vec::with_capacity(parts.len()), next: Vec::new() };
        match replies {
            Ok(replies) => {
                for ((number, admitted), reply) in parts.into_iter().zip(replies) {
                    match reply {
                        Reply::Home(_) => progress.next.push(self.commit(number, admitted, Some(reply))),
                        _ => progress
                            .answers
                            .push(self.answer(number, self.api.committed(&admitted, ShardId(shard), reply))),
                    }
                }
            }
            Err(fault) => {
                progress.answers.extend(parts.iter().map(|(number, _)| self.answer(*number, Err(fault.clone()))))
            }
        }
        progress
    }

    fn commit(self, number: u64, admitted: Admitted, first: Option<Reply>) -> BoxFuture<'a, Progress<'a>> {
        self.step(number, async move { self.api.commit(&admitted, first).await })
    }

    /// The last step of one submission.
    fn step(
        self,
        number: u64,
        outcome: impl Future<Output = Result<v1::SubmitReply, Fault>> + Send + 'a,
    ) -> BoxFuture<'a, Progress<'a>> {
        Box::pin(outcome.map(move |outcome| Progress { answers: vec![self.answer(number, outcome)], next: Vec::new() }))
    }

    fn answer(self, number: u64, outcome: Result<v1::SubmitReply, Fault>) -> v1::SubmitAnswer {
        let meta = self.api.router.node_state.meta.load();
        let fault = outcome.as_ref().err().map(|fault| {
            let leader = meta.node(fault.leader).map(|node| node.api.clone()).unwrap_or_default();
            v1::Fault { leader, ..fault_of(fault) }
        });
        v1::SubmitAnswer { number, reply: outcome.ok(), fault, homes_epoch: meta.homes().epoch }
    }
}
