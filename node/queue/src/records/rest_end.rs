//! The state shared by the array jobs that have no record.

use crate::base::codec::{Get, Put};
use crate::base::error::Error;
use moso_proto::JobState;

/// The last change of the array jobs without a record: how they have ended, or since when they are in their state.
#[derive(Clone, Copy, Debug, PartialEq)]
// Padding would make every task larger than 256 bytes.
#[repr(Rust, packed(2))]
pub struct RestEnd {
    pub state: JobState,
    pub code: u8,
    pub time_ms: u64,
}

impl RestEnd {
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        out.put_u8(self.state as u8);
        out.put_u8(self.code);
        out.put_u64(self.time_ms);
    }

    /// `state`: the first byte, which was read already.
    pub(crate) fn decode(state: u8, get: &mut Get) -> Result<Self, Error> {
        let state = JobState::from_number(state).ok_or_else(|| get.damaged())?;
        Ok(RestEnd { state, code: get.u8()?, time_ms: get.u64()? })
    }
}
