//! Moves leaderships as a node does, from what the nodes have told each other.

use super::{Around, Group};
use crate::violation::Check;
use crate::{ensure_that, node_of};
use moso_shard::leadership::{Action, Duty, Standing};
use moso_shard::pace::{Pace, WriteTimes};
use std::collections::BTreeMap;

/// A node yields its leaderships once a write has taken this long, and steps down after twice as long, ms.
const STUCK_MS: u64 = 3_000;

/// What nodes know of each other.
#[derive(Default)]
pub struct Reports {
    /// The pace of each running node and whether it may lead, as of its last report.
    told: BTreeMap<usize, (Pace, bool)>,
    /// The node that is shutting down.
    pub stopping: Option<usize>,
    /// The node that all know to be the only slow one.
    pub slow: Option<usize>,
}

impl Reports {
    pub fn tell(&mut self, node: usize, times: &WriteTimes, now_ms: u64) {
        let may_lead = self.stopping != Some(node) && times.writing_ms(now_ms) < STUCK_MS;
        self.told.insert(node, (times.pace(now_ms), may_lead));
    }

    pub fn forget(&mut self, node: usize) {
        self.told.remove(&node);
    }
}

impl Group {
    pub(super) fn steer(&mut self, around: &mut Around<'_>) -> Check {
        let (own, env, times) = (around.here.0, &*around.env, &around.writer.times);
        let duty = match times.writing_ms(env.now_ms) / STUCK_MS {
            0 if env.reports.stopping != Some(own) => Duty::Balance,
            0 | 1 => Duty::Yield,
            _ => Duty::Resign,
        };
        let preferred = env.meta.preferred(self.shard);
        let standing = |peer| {
            let node = node_of(peer);
            let told =
                if node == own { Some((times.pace(env.now_ms), true)) } else { env.reports.told.get(&node).copied() };
            let is_connected = told.is_some() && env.net.passes(own, node) && env.net.passes(node, own);
            let (pace, may_lead) = told.unwrap_or_default();
            Standing { is_connected, may_lead, is_preferred: preferred == Some(node), pace }
        };
        let Some(action) = self.leadership.tick(self.raft.core().replica(), duty, standing, around.mono_ms) else {
            return Ok(());
        };
        self.note(around, format_args!("steers: {action:x?}"));
        let (what, to) = match action {
            Action::Campaigned => ("leaderships: early campaigns", Some(own)),
            Action::Transferred(heir) => ("leaderships: handed over", Some(node_of(heir))),
            Action::Shed(heir) => ("leaderships: shed by a slow node", Some(node_of(heir))),
            Action::Probed => ("leaderships: slow nodes probed", None),
            Action::SteppedDown => ("leaderships: resigned", None),
        };
        around.env.cover.count(what);
        let is_wrong = to.is_some() && to == around.env.reports.slow;
        ensure_that!("a slow node is handed no leadership", !is_wrong, "{action:x?}");
        Ok(())
    }
}
