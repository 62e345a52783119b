//! Encodes the commands that rerun, change or extend an existing task.

use crate::base::codec::{Get, Put, decode_value, encode_value, get_list, put_list};
use crate::base::error::Error;
use crate::base::tagged;
use crate::records::command::{Amend, Extend, RetryCommand};
use crate::records::ended::EndedTask;
use crate::records::job::EndedJob;
use crate::records::layout;
use crate::records::ranges::Ranges;
use bytes::Bytes;

impl RetryCommand {
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        if !self.outputs.is_empty() {
            out.put_bytes(&encode_value(&self.outputs));
        }
        out.put_u64(self.round);
        out.put_u64(self.task);
        out.put_u32(self.attempts);
        out.put_str(&self.actor);
        put_ended(out, self.ended.as_deref());
        put_list(out, &self.jobs, |out, (job, body)| {
            out.put_u64(job.job.seq);
            put_record(out, |record| job.encode(record));
            out.put_bytes(body);
        });
        put_amend(out, self.amend.as_deref());
    }

    pub(super) fn decode(get: &mut Get) -> Result<Self, Error> {
        let (round, task, attempts, actor) = (get.u64()?, get.u64()?, get.u32()?, get.str()?);
        let ended = get_ended(get, task)?;
        let jobs = get_list(get, 16, |get| Ok((EndedJob::decode(get.u64()?, get.bytes()?)?, get.bytes()?)))?;
        Ok(RetryCommand {
            round,
            task,
            ended,
            jobs,
            attempts,
            actor,
            amend: get_amend(get)?,
            outputs: Ranges::default(),
        })
    }

    pub(crate) fn encoded_len(&self) -> usize {
        let mut out = Vec::new();
        self.encode(&mut out);
        out.len()
    }

    pub(super) fn decode_nested(outer: &mut Get) -> Result<Self, Error> {
        let mut get = Get::new(outer.bytes()?, "command");
        let retry = RetryCommand::decode(&mut get)?;
        get.end().map(|()| retry)
    }

    pub(super) fn decode_with_outputs(get: &mut Get) -> Result<Self, Error> {
        let outputs: Ranges = decode_value(&get.bytes()?, "command")?;
        if outputs.is_empty() { Err(get.damaged()) } else { Ok(RetryCommand { outputs, ..RetryCommand::decode(get)? }) }
    }
}

impl Extend {
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.submission);
        out.put_u64(self.content);
        out.put_u64(self.task);
        out.put_u32(self.from);
        out.put_u32(self.jobs);
        out.put_bytes(&self.body);
        out.put_u64(self.round);
        put_ended(out, self.ended.as_deref());
        put_amend(out, self.amend.as_deref());
    }

    pub(super) fn decode(get: &mut Get) -> Result<Self, Error> {
        let (submission, content, task) = (get.id128()?, get.u64()?, get.u64()?);
        let (from, jobs, body, round) = (get.u32()?, get.u32()?, get.bytes()?, get.u64()?);
        Ok(Extend {
            submission,
            content,
            task,
            from,
            jobs,
            body,
            round,
            ended: get_ended(get, task)?,
            amend: get_amend(get)?,
        })
    }
}

/// An ended task and its body.
fn put_ended(out: &mut Vec<u8>, ended: Option<&(EndedTask, Bytes)>) {
    out.put_u8(u8::from(ended.is_some()));
    if let Some((task, body)) = ended {
        put_record(out, |record| task.encode(record));
        out.put_bytes(body);
    }
}

fn get_ended(get: &mut Get, task: u64) -> Result<Option<Box<(EndedTask, Bytes)>>, Error> {
    Ok(if get.bool()? { Some(Box::new((EndedTask::decode(task, get.bytes()?)?, get.bytes()?))) } else { None })
}

pub(super) fn put_record(out: &mut Vec<u8>, encode: impl FnOnce(&mut Vec<u8>)) {
    let mut record = Vec::with_capacity(256);
    encode(&mut record);
    out.put_bytes(&record);
}

/// An amendment ends its command, so a command without one has no bytes for it.
fn put_amend(out: &mut Vec<u8>, amend: Option<&Amend>) {
    if let Some(amend) = amend {
        layout::amend::encode(amend, out);
        tagged::encode(amend, out);
    }
}

fn get_amend(get: &mut Get) -> Result<Option<Box<Amend>>, Error> {
    if get.left() == 0 {
        return Ok(None);
    }
    let mut amend = layout::amend::decode(get)?;
    tagged::decode(&mut amend, get)?;
    Ok(Some(Box::new(amend)))
}
