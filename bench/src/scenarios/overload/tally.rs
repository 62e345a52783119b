//! What became of a crowd's submissions.

use super::caller::Answer;
use crate::harness::counter::Counter;
use crate::harness::histogram::Times;
use std::sync::Arc;
use std::time::Duration;

#[derive(Default)]
pub struct Tally {
    pub offered: Counter,
    pub carried: Counter,
    /// Refused with a time to retry after.
    pub later: Counter,
    /// Refused without one.
    pub refused: Counter,
    pub lost: Counter,
    /// Times that a connection could not be opened.
    pub unconnected: Counter,
    /// Each open connection holds a clone.
    pub open: Arc<()>,
    /// Connections closed by a node.
    pub ended: Counter,
    /// Times from submission to answer.
    pub times: Times,
}

impl Tally {
    pub fn answered(&self, answer: Answer, took: Duration) {
        let counter = match answer {
            Answer::Carried => &self.carried,
            Answer::Later => &self.later,
            Answer::Refused => &self.refused,
            Answer::Lost => &self.lost,
        };
        counter.add(1);
        if answer != Answer::Lost {
            self.times.record(took);
        }
    }
}
