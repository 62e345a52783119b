//! What is kept for the history when array jobs end that never had a record.

use super::EndedJob;
use crate::base::codec::{Get, Put};
use crate::base::error::Error;
use bytes::Bytes;
use std::ops::Range;

const FORMAT: u8 = 1;

/// The jobs of an array that ended at once, before any worker had taken them.
#[derive(Clone, Debug, PartialEq)]
pub struct EndedRest {
    /// Their numbers, ascending.
    pub jobs: Vec<Range<u64>>,
    /// The record that the first of them would have. The others differ only in their numbers.
    pub first: EndedJob,
}

impl EndedRest {
    /// The first job's position in its array, which tells the encoded records of an array apart.
    pub fn position(record: &[u8]) -> u32 {
        record.get(1..).and_then(|rest| rest.first_chunk().copied()).map_or(0, u32::from_le_bytes)
    }

    pub fn encode(&self, out: &mut Vec<u8>) {
        let start = self.first.job.task + 1;
        out.put_u8(FORMAT);
        out.put_u32((self.first.job.seq - start) as u32);
        out.put_u32(self.jobs.len() as u32);
        self.jobs.iter().flat_map(|jobs| [jobs.start, jobs.end]).for_each(|seq| out.put_u32((seq - start) as u32));
        self.first.encode(out);
    }

    /// `task` is the number of the array.
    pub fn decode(task: u64, bytes: Bytes) -> Result<EndedRest, Error> {
        let mut get = Get::new(bytes.clone(), "ended array jobs");
        let found = get.u8()?;
        if found != FORMAT {
            return Err(Error::NewerFormat { what: "ended array jobs", found, known: FORMAT });
        }
        let seq = |position: u32| task.saturating_add(1 + u64::from(position));
        let first = seq(get.u32()?);
        let jobs = (0..get.u32()?).map(|_| Ok(seq(get.u32()?)..seq(get.u32()?))).collect::<Result<_, Error>>()?;
        let first = EndedJob::decode(first, bytes.slice(bytes.len() - get.left()..))?;
        if first.job.task != task {
            return Err(get.damaged());
        }
        Ok(EndedRest { jobs, first })
    }
}
