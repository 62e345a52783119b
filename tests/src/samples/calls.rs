//! Calls, replies and hints between nodes. They have no version of their own: nodes with different versions of the
//! protocol do not talk to each other.

use super::{Value, exchanges, unknown};
use bytes::Bytes;
use moso_node::model::calls::{HeartbeatAnswer, HeartbeatCall};
use moso_node::model::compat::kind;
use moso_node::model::compat::layout::{self, Frozen};
use moso_node::model::compat::lease::LeaseAsk;
use moso_node::model::compat::lease::Offer;
use moso_node::model::compat::lease::pack;
use moso_node::model::compat::lease::unpack;
use moso_node::model::hint_frame::HintFrame;
use moso_node::model::lease;
use moso_node::model::rpc::{Call, Format};
use moso_node::node_state::offers::Workers;
use moso_node::node_state::registry::WorkerPage;
use moso_node::shards::calls::{
    ClassCounts, Counts, Ended, Ends, ExtendTask, Group, MetaQueryCall, Page, Receive, RerunCall, RerunReply,
    UploadPart, WhichEnded, WouldAct,
};
use moso_node::shards::{calls, snapshot};
use moso_proto::v1;
use moso_queue::Fault;
use moso_queue::dispatch::caps::{QuotaCall, ShardQuota};
use moso_queue::leader::select::{RightfulTargets, Targets};
use moso_queue::meta::Object;
use moso_queue::records::command::Reply;
use moso_uploads::{Chunk, ChunkRequest};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::any::Any;
use std::fmt::Debug;
use std::marker::PhantomData;

pub(super) fn read(what: &str, bytes: &[u8]) -> Result<Value, String> {
    fn of<T: Debug + Serialize + DeserializeOwned>(bytes: &[u8]) -> Result<Value, String> {
        let value: T = unpack(bytes).map_err(|fault| fault.message)?;
        Ok(Value::new(&value, pack(&value)))
    }
    match what {
        "exchange" => exchanges::read(bytes),
        "lease" => of::<LeaseAsk>(bytes),
        "lease_parts" => {
            let (query, parts) = lease::decode_parts(bytes).map_err(|fault| fault.message)?;
            Ok(Value::new(&(&query, &parts), lease::encode_parts(&query, &parts)))
        }
        "lease_answers" => {
            let answers = lease::decode_answers(Bytes::copy_from_slice(bytes)).map_err(|fault| fault.message)?;
            Ok(Value::new(&answers, lease::encode_answers(answers.clone())))
        }
        "room" => frozen::<QuotaCall>(bytes),
        "room_left" => frozen::<Option<ShardQuota>>(bytes),
        "workers" => workers(bytes),
        "roll" => frozen::<WorkerPage>(bytes),
        "heartbeat" => {
            let call: HeartbeatCall = layout::decode(bytes).map_err(|fault| fault.message)?;
            Ok(Value::new(&(call.session, &call.beats, call.settled), layout::encode(&call)))
        }
        "lease_with_total" => {
            let (ask, total) = LeaseAsk::unpack(bytes).map_err(|fault| fault.message)?;
            Ok(Value::new(&(&ask, total), ask.pack(total)))
        }
        "heartbeat_with_usage" => {
            let call: HeartbeatCall = layout::decode(bytes).map_err(|fault| fault.message)?;
            Ok(Value::new(&(call.session, &call.beats, call.settled, &call.measured), layout::encode(&call)))
        }
        "class_counts" => frozen::<ClassCounts>(bytes),
        "live_counts" => {
            let groups: Vec<(Group, Counts)> = layout::decode(bytes).map_err(|fault| fault.message)?;
            let arrays = groups.iter().map(|(group, sum)| (group, [sum.waiting, sum.ready, sum.running, sum.cores]));
            Ok(Value::new(&arrays.collect::<Vec<_>>(), layout::encode(&groups)))
        }
        "ended" => frozen::<Ended>(bytes),
        "ends" => frozen::<Ends<Vec<u8>>>(bytes),
        "snapshot_offer" => frozen::<snapshot::Offer>(bytes),
        "snapshot_chunk" => frozen::<snapshot::ChunkHead>(bytes),
        "snapshot_done" => frozen::<snapshot::Done>(bytes),
        "heartbeat_answer" => {
            let answer: Option<HeartbeatAnswer> = layout::decode(bytes).map_err(|fault| fault.message)?;
            let fields = answer.as_ref().map(|answer| (&answer.lost, &answer.kill, answer.settled));
            Ok(Value::new(&fields, layout::encode(&answer)))
        }
        "fault" => frozen::<Fault>(bytes),
        "page" => frozen::<Page<Vec<u8>>>(bytes),
        "targets" => frozen::<Targets>(bytes),
        "rightful_targets" => frozen::<RightfulTargets>(bytes),
        "again_reply" => frozen::<RerunReply>(bytes),
        "object" => frozen::<Object>(bytes),
        "sandbox_part" => frozen::<Chunk>(bytes),
        "sandbox_wanted" => frozen::<ChunkRequest>(bytes),
        "sandbox_given" => {
            let part: UploadPart = layout::decode(bytes).map_err(|fault| fault.message)?;
            Ok(Value::new(&(part.size, &part.bytes[..]), layout::encode(&part)))
        }
        "reply" => frozen::<Reply>(bytes),
        "query" => calls::decode(kind::QUERY, &Bytes::copy_from_slice(bytes), OldQuery).map_err(|fault| fault.message),
        "meta_query" => frozen::<MetaQueryCall>(bytes),
        "hint" => {
            let frame = HintFrame::decode(bytes).ok_or("the hints cannot be read")?;
            Ok(Value::new(&frame, frame.encode()))
        }
        _ => Err(unknown(what)),
    }
}

fn frozen<T: Debug + Frozen>(bytes: &[u8]) -> Result<Value, String> {
    let value: T = layout::decode(bytes).map_err(|fault| fault.message)?;
    Ok(Value::new(&value, layout::encode(&value)))
}

/// Prints the offers in their old form, like the released samples.
fn workers(bytes: &[u8]) -> Result<Value, String> {
    let workers: Workers = layout::decode(bytes).map_err(|fault| fault.message)?;
    let Workers { waiting, offers, notes } = &workers;
    let offers: Vec<_> = offers.iter().map(|(offer, age_ms)| (Offer::from(offer), age_ms)).collect();
    let fields = format!("\nwaiting: {waiting},\noffers: {offers:#?},\nnotes: {notes:#?},").replace('\n', "\n    ");
    Ok(Value { text: format!("Workers {{{fields}\n}}\n"), bytes: Some(layout::encode(&workers).into()) })
}

/// Prints a call like the released samples, in which it was a variant of an enum.
struct OldQuery;

impl<C: Call> Receive<C, Value> for OldQuery {
    fn receive(self, call: C, format: Format<C>) -> Value {
        let variant = |name: &str, field: &dyn Debug| format!("{name}{:#?}\n", (field,));
        let any: &dyn Any = &call;
        let text = if let Some(call) = any.downcast_ref::<RerunCall>() {
            variant("Rerun", call)
        } else if let Some(call) = any.downcast_ref::<WouldAct>() {
            variant("WouldAct", &call.command.to_vec())
        } else if let Some(call) = any.downcast_ref::<ExtendTask>() {
            variant("Extend", &call.command.to_vec())
        } else if let Some(call) = any.downcast_ref::<WhichEnded>() {
            variant("Ended", &call.tasks)
        } else {
            format!("{call:#?}\n").replace(&format!("of: {:?}", PhantomData::<v1::TaskView>), "tasks: true")
        };
        Value { text, bytes: Some(format.encode(&call).into()) }
    }
}
