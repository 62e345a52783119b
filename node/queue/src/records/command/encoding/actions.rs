//! Encodes actions and their targets.

use crate::base::codec::{Get, Put};
use crate::base::error::Error;
use crate::records::command::{Action, Target};

impl Action {
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Action::Kill(code) => {
                out.put_u8(1);
                out.put_u8(*code);
            }
            Action::Hold(text) => {
                out.put_u8(2);
                out.put_str(text);
            }
            Action::Release => out.put_u8(3),
            Action::Retry(attempts) => {
                out.put_u8(4);
                out.put_u32(*attempts);
            }
            Action::Priority(priority) => {
                out.put_u8(5);
                out.put_i32(*priority);
            }
            Action::Finish(code) => {
                out.put_u8(6);
                out.put_u8(*code);
            }
            Action::Move(queue) => {
                out.put_u8(7);
                out.put_u32(*queue);
            }
            Action::ReleaseHeld => out.put_u8(8),
            Action::Resume => out.put_u8(10),
            Action::StartNow => out.put_u8(11),
            Action::Reschedule(start_ms) => {
                out.put_u8(9);
                out.put_u64(*start_ms);
            }
        }
    }

    pub(super) fn decode(get: &mut Get) -> Result<Self, Error> {
        Ok(match get.u8()? {
            1 => Action::Kill(get.u8()?),
            2 => Action::Hold(get.str()?),
            3 => Action::Release,
            4 => Action::Retry(get.u32()?),
            5 => Action::Priority(get.i32()?),
            6 => Action::Finish(get.u8()?),
            7 => Action::Move(get.u32()?),
            8 => Action::ReleaseHeld,
            9 => Action::Reschedule(get.u64()?),
            10 => Action::Resume,
            11 => Action::StartNow,
            _ => return Err(get.damaged()),
        })
    }
}

pub(super) fn put_target(out: &mut Vec<u8>, target: &Target) {
    let (kind, seq) = match *target {
        Target::Job(seq) => (0, seq),
        Target::Rest(seq) => (1, seq),
        Target::Whole(seq) => (2, seq),
        Target::Range(start, _) => (3, start),
    };
    out.put_u8(kind);
    out.put_u64(seq);
    if let Target::Range(_, end) = *target {
        out.put_u64(end);
    }
}

pub(super) fn get_target(get: &mut Get) -> Result<Target, Error> {
    match (get.u8()?, get.u64()?) {
        (0, seq) => Ok(Target::Job(seq)),
        (1, seq) => Ok(Target::Rest(seq)),
        (2, seq) => Ok(Target::Whole(seq)),
        (3, start) => Ok(Target::Range(start, get.u64()?)),
        _ => Err(get.damaged()),
    }
}
