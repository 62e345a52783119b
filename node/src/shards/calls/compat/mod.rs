//! The formats of calls below feature level 9. They are released, and must never change.

mod layouts;

use super::{blobs::*, bulk::*, commands::*, jobs::*, lists::*, nodes::*, schedules::*, tasks::*};
use crate::model::calls::{HeartbeatBatch, HeartbeatCall};
use crate::model::compat::kind;
use crate::model::compat::layout::{self, Frozen};
use crate::model::rpc::{Call, Codec, Format, protobuf, raw};
use crate::node_state::registry::StopCall;
use crate::shards::snapshot;
use bytes::Bytes;
use moso_proto::v1;
use moso_queue::dispatch::caps::QuotaCall;
use moso_uploads::{Chunk, ChunkRequest};

/// The implementation is empty for a call that older nodes do not know.
pub(super) trait OldFormat: Call {
    const OLD: Option<Format<Self>> = None;
}

const fn layout<T: Frozen>() -> Codec<T> {
    Codec { encode: layout::encode, decode: |body| layout::decode(&body) }
}

/// Whether the receiver of a chunk has the whole uploaded file.
const fn completeness() -> Codec<bool> {
    const COMPLETE: &[u8] = b"here";
    Codec {
        encode: |&is_complete| Bytes::from_static(if is_complete { COMPLETE } else { b"" }),
        decode: |body| Ok(body == COMPLETE),
    }
}

macro_rules! old_formats {
    ($($call:ty: $kind:ident $prefix:tt, $request:ident => $reply:ident;)+) => {$(
        impl OldFormat for $call {
            const OLD: Option<Format<Self>> =
                Some(Format { kind: kind::$kind, prefix: &$prefix, request: $request(), reply: $reply() });
        }
    )+};
}

// Reads and writes were the variants of nested enums. The prefixes are the numbers of those variants.
old_formats! {
    Propose: COMMAND [], raw => layout;
    HeartbeatCall: HEARTBEAT [], layout => layout;
    ProposeResult: RESULT [], raw => layout;
    QuotaCall: QUOTA [], layout => layout;
    ProposeMeta: META_COMMAND [], raw => layout;
    GetOffers: WORKERS [], layout => layout;
    ListWorkers: WORKER_PAGE [], layout => layout;
    StopCall: STOP_WORKERS [], layout => layout;
    GetNodes: NODES [], layout => layout;
    snapshot::Offer: SNAPSHOT_OFFER [], layout => layout;
    SnapshotChunk: SNAPSHOT_CHUNK [], layout => layout;
    snapshot::Done: SNAPSHOT_DONE [], layout => layout;
    Chunk: SANDBOX_PUT [], layout => completeness;
    ChunkRequest: SANDBOX_GET [], layout => layout;

    MetaQueryCall: META_QUERY [], layout => layout;
    GetJob: QUERY [0], layout => protobuf;
    GetTask: QUERY [1], layout => protobuf;
    List<v1::JobView>: QUERY [2], layout => layout;
    List<v1::TaskView>: QUERY [3], layout => layout;
    FindTargets: QUERY [4], layout => layout;
    FindPermitted: QUERY [5], layout => layout;
    CountStates: QUERY [6], layout => layout;
    ListNewest<v1::JobView>: QUERY [7], layout => layout;
    ListNewest<v1::TaskView>: QUERY [7], layout => layout;
    WouldAct: QUERY [9], layout => layout;
    WhichEnded: QUERY [10], layout => layout;
    CountLive: QUERY [11], layout => layout;
    ListEnded<v1::JobView>: QUERY [13], layout => layout;
    ListEnded<v1::TaskView>: QUERY [13], layout => layout;
    GetInputBatch: QUERY [14, 2], layout => layout;
    GetFinished: QUERY [14, 3], layout => protobuf;
    GetOutputs: QUERY [14, 4], layout => layout;
    FindCall: QUERY [14, 5], layout => layout;
    GetWorkflows: QUERY [14, 6], layout => layout;
    IsBlobKept: QUERY [14, 8], layout => layout;
    FindFollowers: QUERY [14, 9], layout => layout;
    QueuesInUse: QUERY [14, 10], layout => layout;
    GetPriorities: QUERY [14, 11], layout => layout;
    GetBlob: QUERY [15, 0], layout => layout;
    ReadChunk: QUERY [15, 1], layout => raw;
    BlobsOfTask: QUERY [15, 7], layout => layout;
    FindStartable: QUERY [16], layout => layout;
    GetBatchWorkers: QUERY [17, 0], layout => layout;
    FindByBatchJob: QUERY [17, 2], layout => layout;
    CountClasses: QUERY [18], layout => layout;
    CountLate: QUERY [19], layout => layout;
    CountClassesIn: QUERY [20], layout => layout;
    Awaited: QUERY [21], layout => protobuf;

    RerunCall: QUERY [8], layout => layout;
    ExtendTask: QUERY [12], layout => layout;
    SubmitUnique: QUERY [14, 0], layout => layout;
    AmendTask: QUERY [14, 1], layout => layout;
    ChangeNotices: QUERY [14, 7], layout => layout;
    ChangeBlob: QUERY [15], layout => layout;
    PutBatchRows: QUERY [17, 1], layout => layout;
}

impl OldFormat for FindDownstream {}
impl OldFormat for FindBackingOff {}
impl OldFormat for ResumeTask {}
impl OldFormat for GetRemade {}
impl OldFormat for GetSchedule {}
impl OldFormat for ListSchedules {}
impl OldFormat for v1::OutputRequest {}
impl OldFormat for HeartbeatBatch {}
impl OldFormat for ProposeAll {}
impl OldFormat for GetTime {}
impl OldFormat for FindByKey {}
impl OldFormat for CountKinds {}
impl OldFormat for GroupFailures {}
impl OldFormat for FindCandidates {}
impl OldFormat for FindNeeded {}
impl OldFormat for ReadInput {}
impl OldFormat for FindWriters {}
impl OldFormat for TasksWithFile {}
impl OldFormat for GetRank {}
impl OldFormat for RetryTasks {}
impl OldFormat for DeleteTasks {}
impl OldFormat for DeleteValues {}
impl OldFormat for GetBody {}
