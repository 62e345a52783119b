//! Commands and entries of the log, the records of a shard's state, and messages between replicas.

use super::{Value, bytes_of, unknown};
use bytes::Bytes;
use moso_proto::ShardId;
use moso_queue::base::codec::{Get, decode_value, encode_value};
use moso_queue::machine::MetaRecord;
use moso_queue::records::class::ClassKey;
use moso_queue::records::command::{Command, EntryBuilder, Reply, read_entry};
use moso_queue::records::dependencies::Dependencies;
use moso_queue::records::ended::EndedTask;
use moso_queue::records::job::{Attempt, EndedJob, EndedRest, Job};
use moso_queue::records::task::Task;
use moso_queue::{Effects, Machine};
use moso_shard::wire;
use std::fmt::{Debug, Display};

/// A value that was read, and its bytes when it is written again.
fn again<T: Debug, E: Display>(read: Result<T, E>, write: impl FnOnce(&T, &mut Vec<u8>)) -> Result<Value, String> {
    let (value, mut bytes) = (read.map_err(|error| error.to_string())?, Vec::new());
    write(&value, &mut bytes);
    Ok(Value::new(&value, bytes))
}

pub(super) fn read_command(bytes: &[u8]) -> Result<Value, String> {
    again(Command::decode(Bytes::copy_from_slice(bytes)), |command, out| *out = command.to_bytes())
}

pub(super) fn read_commands(bytes: &[u8]) -> Result<Value, String> {
    let commands = read_entry(Bytes::copy_from_slice(bytes)).and_then(|(time_ms, commands)| {
        Ok((time_ms, commands.into_iter().map(Command::decode).collect::<Result<Vec<_>, _>>()?))
    });
    again(commands, |(time_ms, commands), out| {
        let mut builder = EntryBuilder::default();
        commands.iter().for_each(|command| builder.push_command(command));
        out.extend(builder.finish(*time_ms));
    })
}

pub(super) fn read_record(what: &str, bytes: &[u8]) -> Result<Value, String> {
    let copy = Bytes::copy_from_slice(bytes);
    match what {
        "submission" => read_submission(bytes),
        "job" => again(Job::decode(2, copy), |(job, worker), out| job.encode(worker, out)),
        "task" => again(Task::decode(1, copy), Task::encode),
        "class" => again(read_class(copy), ClassKey::encode),
        "dependencies" => again(Dependencies::decode_body(copy, 3), Dependencies::encode),
        "shard" => again(MetaRecord::decode(copy), |record, out| out.extend(record.encode())),
        "ended_job" => again(EndedJob::decode(2, copy), EndedJob::encode),
        "ended_rest" => again(EndedRest::decode(1, copy), EndedRest::encode),
        "ended_task" => again(EndedTask::decode(1, copy), EndedTask::encode),
        "attempt" => again(Attempt::decode(2, copy), Attempt::encode),
        "checked" => read_row::<moso_queue::records::rows::batch::Checked>(bytes),
        "setbacks" => read_row::<moso_queue::machine::tables::Setbacks>(bytes),
        "slice" => read_row::<moso_queue::records::workflow::slices::Slice>(bytes),
        "merge_group" => read_row::<moso_queue::records::workflow::groups::Group>(bytes),
        "remade" => read_row::<moso_queue::records::remake::Remade>(bytes),
        "schedule" => read_row::<moso_queue::records::schedule::Schedule>(bytes),
        "failed_starts" => read_row::<moso_queue::machine::tables::FailedStarts>(bytes),
        "workflow" => read_row::<moso_queue::records::workflow::Workflow>(bytes),
        "notices" => read_row::<moso_queue::records::notice::Notices>(bytes),
        "blob" => read_row::<moso_queue::records::blob::Blob>(bytes),
        "retention" => read_row::<moso_queue::records::retention::Retention>(bytes),
        "home" => read_row::<moso_queue::records::home::Home>(bytes),
        "claim" => read_row::<moso_queue::records::home::Claim>(bytes),
        "input_file" => read_row::<moso_queue::records::plan::feed::InputFile>(bytes),
        "job_slice" => read_row::<moso_queue::records::plan::feed::JobSlice>(bytes),
        "pending_outputs" => read_row::<moso_queue::records::rows::PendingOutputs>(bytes),
        "index_group" => read_row::<moso_queue::records::failure::Group>(bytes),
        "index_entry" => read_row::<moso_queue::records::failure::Entry>(bytes),
        "index_total" => read_row::<moso_store::state::Total>(bytes),
        _ => Err(unknown(what)),
    }
}

fn read_row<T: Debug + serde::Serialize + serde::de::DeserializeOwned>(bytes: &[u8]) -> Result<Value, String> {
    again(decode_value::<T>(&Bytes::copy_from_slice(bytes), "row"), |row, out| *out = encode_value(row))
}

fn read_class(bytes: Bytes) -> Result<ClassKey, moso_queue::Error> {
    let mut get = Get::new(bytes, "class record");
    let class = ClassKey::decode(&mut get)?;
    get.end()?;
    Ok(class)
}

/// Applies the sample of a submission to a shard. Returns the replies, and the record that recognises a retry.
pub fn submit_to(machine: &mut Machine) -> (Vec<Reply>, Vec<u8>) {
    let mut builder = EntryBuilder::default();
    builder.push(&bytes_of("command/submit-jobs"));
    let (mut effects, mut replies) = (Effects::default(), Vec::new());
    machine.apply(builder.finish(1_700_000_000_000), &mut effects, &mut replies).expect("the sample is a command");
    (replies, effects.submissions.iter().flat_map(|(id, record)| [*id, *record].concat()).collect())
}

/// Reads the record by submitting again: the value is the reply.
fn read_submission(bytes: &[u8]) -> Result<Value, String> {
    let (id, record) = bytes.split_at_checked(16).ok_or("too short")?;
    let mut machine = Machine::new(ShardId(1));
    let wrong = |_| "wrong length";
    machine.load_submission(id.try_into().map_err(wrong)?, record.try_into().map_err(wrong)?);
    Ok(Value::read_only(&submit_to(&mut machine).0))
}

/// Messages between replicas, and the configurations in them.
pub(super) fn read_raft(what: &str, bytes: &[u8]) -> Result<Value, String> {
    let copy = Bytes::copy_from_slice(bytes);
    match what {
        "message" => {
            let message = wire::decode_message(copy).map_err(|error| error.to_string())?;
            let parts = wire::message_parts(&message).map_err(|error| error.to_string())?;
            Ok(Value::new(&message, parts.concat()))
        }
        "conf_state" => again(wire::decode_conf_state(bytes), wire::encode_conf_state),
        _ => Err(unknown(what)),
    }
}
