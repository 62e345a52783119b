//! The released postcard layout of everything inside a call or reply. List a new field as `absent`.

use crate::model::calls::{HeartbeatAnswer, HeartbeatCall};
use crate::model::compat::layout::{self, Frozen, derived, frozen, frozen_enum, get_appended};
use crate::model::compat::lease::Offer;
use crate::model::encoding::unreadable;
use crate::node_state::offers::{Note, Workers};
use crate::node_state::registry::{LastRequest, Member, StopCall, Stopped, WorkerPage};
use crate::shards::calls::{blobs::*, jobs::*, lists::*, nodes::*, tasks::*};
use crate::shards::snapshot::{ChunkHead, Done, Offer as SnapshotOffer};
use bytes::Bytes;
use moso_proto::object::{Timeout, TimeoutAction, TimeoutSince, Timeouts};
use moso_proto::step::Role;
use moso_proto::v1::Resources;
use moso_proto::{JobState, TaskState, v1};
use moso_queue::Fault;
use moso_queue::dispatch::caps::{Capped, QuotaCall, ShardQuota};
use moso_queue::dispatch::filter::WorkerOffer;
use moso_queue::leader::rights::start::{Check, Denied, Way};
use moso_queue::leader::select::{Filter, Right, RightfulTargets, Startable, Starter, Targets};
use moso_queue::meta::Object;
use moso_queue::records::blob::Blob;
use moso_queue::records::command::{Amend, Reply, StepChange};
use moso_queue::records::job::Used;
use moso_queue::records::notice::{Notices, Target};
use moso_queue::records::plan::InputSizes;
use moso_queue::records::rows::batch::Key;
use moso_queue::records::workflow::Outputs;
use moso_store::keys::EndedKind;
use moso_uploads::{Chunk, ChunkRequest};
use std::marker::PhantomData;

// Enums without fields.
derived!(JobState, TaskState, Role, Way, Check, Force, TimeoutSince, TimeoutAction);
// The samples in `tests/formats` and `tests/src/samples/exchanges.rs` check the bytes of these.
derived!(Reply, Capped, Key, From, Stopped, Priorities, EncodedClass, Offer);

frozen! {
    GetJob { seq, body };
    Awaited { jobs, wait_ms, owner };
    FindTargets { filter, from, limit };
    FindPermitted { filter, right, from, limit };
    FindStartable { filter, starter, from, limit };
    WouldAct { command };
    GetBatchWorkers { names };
    PutBatchRows { rows };
    FindByBatchJob { name };

    List<V: View> { filter, from, limit } absent { of };
    ListNewest<V: View> { filter, of, limit } absent { part };
    Page<V: Frozen> { items, next };
    ListEnded<V: View> { of, from_ms, skip, limit };
    Ends<V: Frozen> { items, next };
    GetWorkflows { tasks };
    TaskViews { tasks };
    CountLive { filter, by };
    Counts { waiting, ready, running, cores } absent { gpus };
    By { queue, share, owner };
    CountStates {};
    CountClasses {};
    CountClassesIn { queues } absent { owner };
    CountLate { table, from };
    LateJobs { counts, next };
    QueuesInUse { since_ms };

    GetTask { seq };
    WhichEnded { tasks };
    Ended { rounds, tasks };
    FindCall { owner, key, since_ms, after, limit };
    Found { ended_ms, created_ms, seq };
    GetInputBatch { job };
    GetFinished { batch };
    Batch { task, role, jobs } absent { slice };
    GetOutputs { seen };
    FindFollowers { parents };
    GetPriorities { step };
    StepPriorities { own, jobs };
    SubmitUnique { command };
    ExtendTask { command };
    ChangeNotices { task, stop, add };
    AmendTask { rerun, amendment };
    Amendment { amend, force };
    RerunCall { task, jobs, states, error, ended_ms, attempts, actor, dry_run, from } absent { stale, finished, only };
    RerunReply { jobs, blocked, gone, now_ms, next } appended { priorities } absent { refused };

    GetBlob { name };
    ReadChunk { content, number };
    BlobsOfTask { task };
    IsBlobKept { name };
    Keep { owner, for_ms, shard, task };

    GetOffers { queue };
    ListWorkers { queue, limit };
    GetNodes {};
    KnownNodes { version, addresses };
    UploadPart { size, bytes };

    Filter { jobs, tasks, by_id, queue, states, task_states, owner, group, share, label }
        absent { kind, failure, only_held, waiting_before_ms };
    Targets { jobs, rests, missing, next } absent { delayed, unrecorded };
    Right { user, production, operator, kill };
    RightfulTargets { targets, foreign, forbidden, example };
    Starter { user, groups, production, submitter, operator, way, priority };
    Startable { rightful, denied };
    Denied { check, fault };
    Amend { steps, files, note, replaces, by_watch, ends_watch, follows_on, inputs, near }
        absent { body_types, outdated, if_ended_with, build_request, fed, site_needs };
    StepChange {
        role, body, queue, share, group, label, priority, cores, memory_mib, disk_mib, wall_time_s, expected_s,
        resource_type, again, batch,
    };
    Blob { name, owner, content, bytes, expires_ms, shards, task, note };
    Outputs { jobs, last_ms, succeeded };
    Notices { task, state, since_ms, events, lasting, targets };
    Target { address, told, error };
    Object { kind, name, version, json, author, time_ms, id };
    Used { cpu_ms, memory_peak_kib };
    Timeouts { rows };
    Timeout { state, label, queue, limit_s, since, action, code };
    QuotaCall { capped, cap, ticket, size };
    ShardQuota { size, free };
    StopCall { name, at_once, user };
    LastRequest { queues, capacity };
    Note { from, offer, text };
    SnapshotOffer { id, to, index, term, members, auto_leave, files };
    ChunkHead { id, file, at };
    Done { id, checksums };
    Chunk { hash, size, at, bytes, copy };
    ChunkRequest { hash, at };
    Resources { cores, memory_mib, disk_mib };
    Member { session, name, node, silent, since_ms, heard_ms, jobs, last_request } absent { status };
    InputSizes { usual_mib, larger };
    Workers { waiting, offers } appended { notes };
    HeartbeatCall { session, beats, settled } appended { measured, waits, log_url } absent { work_done };
    HeartbeatAnswer { lost, kill, settled };
}

frozen_enum! {
    MetaQueryCall:
    0 => Get { kind, name };
    1 => List { kind };
    2 => History { kind, name };
    3 => Audit { since_ms, user, before, limit };
}

frozen_enum! {
    ChangeBlob:
    2 => Begin { upload, name };
    3 => Chunk { name, number, bytes };
    4 => Put { blob, chunk, upload, replaces_foreign };
    5 => Keep { name, keep };
    6 => Swap { old, new };
}

impl Frozen for WorkerOffer {
    fn put(&self, out: &mut Vec<u8>) {
        let offer: Offer = self.into();
        offer.put(out);
    }

    fn get(input: &mut &[u8]) -> Result<Self, Fault> {
        Offer::get(input).map(Into::into)
    }
}

/// A flag says whether a list is of tasks.
impl<V: View> Frozen for PhantomData<V> {
    fn put(&self, out: &mut Vec<u8>) {
        (V::KIND == EndedKind::Task).put(out);
    }

    fn get(input: &mut &[u8]) -> Result<Self, Fault> {
        let matches = bool::get(input)? == (V::KIND == EndedKind::Task);
        if matches { Ok(PhantomData) } else { Err(unreadable("it asks for a different kind of list")) }
    }
}

/// The statuses of all workers are appended to the page.
impl Frozen for WorkerPage {
    fn put(&self, out: &mut Vec<u8>) {
        self.members.put(out);
        (self.present, self.silent).put(out);
        let statuses: Vec<_> = self.members.iter().map(|member| member.status.clone()).collect();
        if statuses.iter().any(Option::is_some) {
            statuses.put(out);
        }
    }

    fn get(input: &mut &[u8]) -> Result<Self, Fault> {
        let (mut members, present, silent): (Vec<Member>, _, _) = Frozen::get(input)?;
        for (member, status) in members.iter_mut().zip(get_appended::<Vec<Option<v1::WorkerStatus>>>(input)?) {
            member.status = status;
        }
        Ok(WorkerPage { members, present, silent })
    }
}

/// The head is a byte string, and the rest of the message is the data.
impl Frozen for SnapshotChunk {
    fn put(&self, out: &mut Vec<u8>) {
        layout::encode(&self.head).put(out);
        out.extend_from_slice(&self.bytes);
    }

    fn get(input: &mut &[u8]) -> Result<Self, Fault> {
        let head = layout::decode(&<Bytes as Frozen>::get(input)?)?;
        Ok(SnapshotChunk { head, bytes: Bytes::copy_from_slice(std::mem::take(input)) })
    }
}
