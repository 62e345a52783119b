//! The kind and the reply type of every call.

use super::{blobs::*, bulk::*, commands::*, jobs::*, lists::*, nodes::*, schedules::*, tasks::*};
use crate::local_shards::snapshot;
use crate::model::calls::{HeartbeatAnswer, HeartbeatBatch, HeartbeatCall};
use crate::model::rpc::{Call, Codec, named, protobuf, raw};
use crate::shared_state::load::LoadReport;
use crate::shared_state::offers::Workers;
use crate::shared_state::registry::{StopCall, Stopped, WorkerPage};
use bytes::Bytes;
use moso_migrate::{ChunkRequest, UploadPart};
use moso_proto::{Code, v1};
use moso_queue::Fault;
use moso_queue::dispatch::caps::{QuotaCall, ShardQuota};
use moso_queue::leader::duties;
use moso_queue::leader::select::{RightfulTargets, Startable, Targets};
use moso_queue::meta::Object;
use moso_queue::records::blob::Blob;
use moso_queue::records::command::Reply;
use moso_queue::records::home::{HomeFacts, HomeQuery};
use moso_queue::records::notice::Notices;
use moso_queue::records::remake::Remade;
use moso_queue::records::schedule::Schedule;
use std::collections::BTreeSet;

/// A call that changes nothing.
pub trait Read: Call {}

/// A call for which a shard's leader reads its state and then proposes a command. It fails with `VersionMismatch` if
/// another such change came in between, and may be repeated.
pub trait Write: Call {}

/// Takes a decoded call.
pub trait Receive<C: Call, Output> {
    fn receive(self, call: C) -> Output;
}

macro_rules! codec {
    () => {
        named()
    };
    ($other:ident) => {
        $other()
    };
}

macro_rules! calls {
    ($($kind:literal $($class:ident)?: $call:ty $(as $codec:ident)? => $reply:ty $(as $reply_codec:ident)?;)+) => {
        $(
            impl Call for $call {
                type Reply = $reply;

                const KIND: u8 = $kind;
                const REQUEST: Codec<Self> = codec!($($codec)?);
                const REPLY: Codec<$reply> = codec!($($reply_codec)?);
            }

            $(impl $class for $call {})?
        )+

        /// Decodes a call, and passes it to `receiver`.
        pub fn decode<R, Output>(kind: u8, body: Bytes, receiver: R) -> Result<Output, Fault>
        where
            $(R: Receive<$call, Output>,)+
        {
            match kind {
                $($kind => Ok(Receive::<$call, Output>::receive(receiver, Call::decode(body)?)),)+
                _ => Err(Fault::new(Code::Internal, format!("another node sent a request of unknown type {kind}"))),
            }
        }
    };
}

calls! {
    32: Propose as raw => Reply;
    33: HeartbeatCall => Option<HeartbeatAnswer>;
    34: ProposeResult as raw => Reply;
    35: QuotaCall => Option<ShardQuota>;
    36: ProposeMeta as raw => Object;
    37: GetOffers => Workers;
    38: ListWorkers => WorkerPage;
    39: StopCall => Vec<Stopped>;
    40: GetNodes => KnownNodes;
    41: snapshot::Offer => Vec<u64>;
    42: SnapshotChunk => ();
    43: snapshot::Done => ();
    45: ChunkRequest => UploadPart;
    46: v1::OutputRequest as protobuf => v1::OutputChunk as protobuf;
    47: HeartbeatBatch => Vec<Option<HeartbeatAnswer>>;
    48: ProposeAll => Vec<Result<Reply, Fault>>;
    49: GetBody => BodyCopy;
    50: GetLoad => LoadReport;

    64 Read: MetaQueryCall => Vec<Object>;
    65 Read: GetJob => v1::JobView as protobuf;
    66 Read: GetTask => v1::TaskView as protobuf;
    67 Read: List<v1::JobView> => Page<v1::JobView>;
    68 Read: List<v1::TaskView> => Page<v1::TaskView>;
    69 Read: FindTargets => Targets;
    70 Read: FindPermitted => RightfulTargets;
    72 Read: ListNewest<v1::JobView> => Page<v1::JobView>;
    73 Read: ListNewest<v1::TaskView> => Page<v1::TaskView>;
    74 Read: WouldAct => Reply;
    75 Read: WhichEnded => Ended;
    76 Read: CountJobs => CountedJobs;
    77 Read: ListEnded<v1::JobView> => Ends<v1::JobView>;
    78 Read: ListEnded<v1::TaskView> => Ends<v1::TaskView>;
    79 Read: GetInputBatch => Batch;
    80 Read: GetFinished => v1::Inputs as protobuf;
    81 Read: GetOutputs => Vec<Option<duties::Found>>;
    82 Read: FindCall => Vec<Found>;
    83 Read: GetWorkflows => TaskViews;
    84 Read: IsBlobKept => bool;
    85 Read: FindFollowers => Vec<(u64, u64)>;
    86 Read: QueuesInUse => BTreeSet<u32>;
    87 Read: GetPriorities => StepPriorities;
    88 Read: GetBlob => Option<Blob>;
    89 Read: ReadChunk => Bytes as raw;
    90 Read: BlobsOfTask => Vec<Blob>;
    91 Read: FindStartable => Startable;
    92 Read: GetBatchWorkers => Vec<StoredWorker>;
    93 Read: FindByBatchJob => Vec<u64>;
    94 Read: CountClasses => Classes;
    95 Read: CountLate => LateJobs;
    96 Read: CountClassesIn => Classes;
    97 Read: Awaited => v1::JobEnds as protobuf;
    98 Read: FindDownstream => Vec<u64>;
    99 Read: FindBackingOff => Targets;
    100 Read: GetTime => u64;
    101 Read: HomeQuery => HomeFacts;
    103 Read: GroupFailures => CountedFailures;
    104 Read: FindCandidates => Candidates;
    105 Read: FindNeeded => BTreeSet<u64>;
    106 Read: ReadInput => InputReply;
    107 Read: FindWriters => Vec<u64>;
    108 Read: TasksWithFile => Vec<u64>;
    110 Read: GetSchedule => Option<Schedule>;
    111 Read: ListSchedules => Vec<Schedule>;
    120 Read: GetRemade => Option<Remade>;
    135 Read: HasEarlierTask => bool;

    192 Write: RetryCall => RetryReply;
    193 Write: ExtendTask => Reply;
    194 Write: SubmitUnique => Reply;
    195 Write: AmendTask => RetryReply;
    196 Write: ChangeNotices => Notices;
    197 Write: ChangeBlob => Option<Blob>;
    198 Write: PutBatchRows => ();
    199 Write: ResumeTask => ();
    200 Write: RetryTasks => Retried;
    201 Write: DeleteTasks => Deleted;
    202 Write: DeleteValues => ();
    203 Write: AdoptBlob => ();
    204 Write: AdoptNotices => ();
}

/// Whether calls of this kind are a [`Read`] or a [`Write`].
pub fn is_read_or_write(kind: u8) -> bool {
    kind >= 64
}
