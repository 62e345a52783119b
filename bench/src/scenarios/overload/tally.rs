//! What became of a crowd's submissions.

use super::caller::Reply;
use crate::harness::counter::Counter;
use crate::harness::measure::histogram::Times;
use crate::harness::measure::rate::Pacing;
use std::sync::Arc;
use std::time::Duration;

#[derive(Default)]
pub struct Tally {
    pub offered: Counter,
    pub carried: Counter,
    /// Refused with a time to retry after.
    pub later: Counter,
    /// Refused without a time to retry after.
    pub refused: Counter,
    pub lost: Counter,
    /// Times that a connection could not be opened.
    pub unconnected: Counter,
    /// Each open connection holds a clone.
    pub open: Arc<()>,
    /// Connections closed by a node.
    pub ended: Counter,
    /// Times from when a submission was due to its reply.
    pub times: Times,
    pub pacing: Pacing,
}

impl Tally {
    pub fn answered(&self, reply: Reply, took: Duration) {
        let counter = match reply {
            Reply::Carried => &self.carried,
            Reply::Later => &self.later,
            Reply::Refused => &self.refused,
            Reply::Lost => &self.lost,
        };
        counter.add(1);
        if reply != Reply::Lost {
            self.times.record(took);
        }
    }
}
