//! What clients were told, and checks of what must follow from it.

use super::violation::Check;
use super::watch::Watch;
use crate::ensure_that;
use moso_proto::JobState;

/// An acknowledged submission.
#[derive(Clone, Copy, Debug)]
pub struct Acked {
    pub shard: u16,
    pub submission: [u8; 16],
    pub task: u64,
    pub jobs: u32,
}

/// A lease that was given to some worker. Workers forge results from these.
#[derive(Clone, Copy, Debug)]
pub struct Given {
    pub shard: u16,
    pub session: u64,
    pub seq: u64,
    pub attempt: u32,
}

#[derive(Default)]
pub struct History {
    pub acked: Vec<Acked>,
    pub given: Vec<Given>,
}

impl History {
    /// Records a new task.
    pub fn submitted(&mut self, watch: &Watch, acked: Acked) -> Check {
        committed(watch, &acked)?;
        self.acked.push(acked);
        Ok(())
    }
}

/// An acknowledged submission must be committed.
pub fn committed(watch: &Watch, acked: &Acked) -> Check {
    let committed = watch.oracle(acked.shard).submission(&acked.submission);
    ensure_that!(
        "I1 acknowledged means committed",
        committed == Some((acked.task, acked.jobs)),
        "{acked:?} was acknowledged, committed is {committed:?}"
    );
    Ok(())
}

/// An acknowledged success must be how the job ended, unless a user has run it again since.
pub fn finished(watch: &Watch, shard: u16, seq: u64, attempt: u32) -> Check {
    let end = watch.oracle(shard).ended.get(&seq).map(|(state, last, _)| (*state, *last));
    ensure_that!(
        "I3 acknowledged success",
        end == Some((JobState::Finished, attempt)) || watch.oracle(shard).remade.contains(&(seq, attempt)),
        "shard {shard} job {seq}: attempt {attempt} was acknowledged as finished, the end is {end:?}"
    );
    Ok(())
}
