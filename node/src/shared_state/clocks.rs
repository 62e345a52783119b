//! What this node knows of the clocks of all nodes, and what it says about wrong ones.

use super::NodeState;
use moso_base::clock::{OFF_MS, date, day_of, off_text};
use moso_proto::setting;
use moso_queue::Machine;
use moso_queue::meta::limits::DAY_MS;
use moso_store::state::Expiry;
use std::collections::BTreeMap;

/// A node's clock is no longer considered after this long without a report, ms.
const REPORT_LIFE_MS: u64 = 10_000;
/// A clock is named once it has been wrong for this long, ms: a report that was held up looks like a clock that is behind.
const WRONG_FOR_MS: u64 = 2_000;

#[derive(Default)]
pub struct Clocks {
    /// The base that each node's time implies for this node's clock, and when it was reported, monotonic ms. See
    /// [`Clock::base_of_ms`](moso_base::clock::Clock::base_of_ms).
    told: BTreeMap<u32, (i64, u64)>,
    /// The wrong clocks that the log has named.
    named: BTreeMap<u32, i64>,
    /// Since when a clock has differed from what the log says, monotonic ms.
    differs: BTreeMap<u32, u64>,
}

impl Clocks {
    /// Whether the log must say that this clock is wrong, or right again.
    fn is_news(&mut self, node: u32, off_ms: i64, now_ms: u64) -> bool {
        let is_right = off_ms.unsigned_abs() <= OFF_MS / 2;
        let named = self.named.get(&node).copied();
        if off_ms.abs_diff(named.unwrap_or(0)) <= OFF_MS && !(is_right && named.is_some()) {
            self.differs.remove(&node);
            return false;
        }
        if now_ms < *self.differs.entry(node).or_insert(now_ms) + WRONG_FOR_MS {
            return false;
        }
        self.differs.remove(&node);
        if is_right {
            self.named.remove(&node)
        } else {
            self.named.insert(node, off_ms)
        };
        true
    }
}

impl NodeState {
    /// Unix time according to this node's system clock, ms.
    pub fn system_ms(&self) -> u64 {
        let ms = self.clock.system_base_ms() + self.clock.mono_us() as i64 / 1_000;
        u64::try_from(ms).unwrap_or(0)
    }

    /// Records the time on another node's system clock.
    pub fn time_told(&self, node: u32, system_ms: u64) {
        self.clocks.lock().told.insert(node, (self.clock.base_of_ms(system_ms), self.clock.mono_ms()));
    }

    /// The base of this node's clock implied by each other node's time.
    fn times_told(&self) -> Vec<(u32, i64)> {
        let (others, since_ms) = (self.hints(), self.clock.mono_ms() - REPORT_LIFE_MS);
        let clocks = self.clocks.lock();
        let told = clocks.told.iter().filter(|(node, (_, at_ms))| others.contains_key(node) && *at_ms >= since_ms);
        told.map(|(node, (base, _))| (*node, *base)).collect()
    }

    /// For this node and those that it hears: how far the machine's clock is ahead of the agreed time, ms.
    pub fn clock_offsets(&self) -> Vec<(u32, i64)> {
        let mut bases = self.times_told();
        bases.push((self.node, self.clock.system_base_ms()));
        bases.sort_unstable();
        bases.into_iter().map(|(node, base)| (node, base.saturating_sub(self.clock.base_ms()))).collect()
    }

    /// Sets this node's time by the clocks of all nodes that are up, and logs which of them have become wrong or right.
    pub fn agree_on_time(&self, is_up: impl Fn(u32) -> bool) {
        let others = self.times_told().into_iter().filter(|(node, _)| is_up(*node)).map(|(_, base)| base);
        let bases: Vec<i64> = others.chain([self.clock.system_base_ms()]).collect();
        let (before, nodes) = (self.clock.base_ms(), bases.len());
        metrics::gauge!("moso_clock_off_ms").set(self.clock.agree(bases) as f64);
        let step_ms = self.clock.base_ms().saturating_sub(before);
        if step_ms.unsigned_abs() > OFF_MS {
            let by = if nodes == 1 { "its own clock".to_owned() } else { format!("the clocks of {nodes} nodes") };
            let (node, now, step) = (self.node, date(self.clock.wall_ms()), off_text(step_ms));
            tracing::warn!("the time of node {node} has jumped: it is now {now} ({step}), according to {by}");
        }
        for (node, off_ms) in self.clock_offsets().into_iter().filter(|(node, _)| *node == self.node || is_up(*node)) {
            if !self.clocks.lock().is_news(node, off_ms, self.clock.mono_ms()) {
                continue;
            }
            if off_ms.unsigned_abs() <= OFF_MS / 2 {
                tracing::info!("the clock of node {node} agrees with the cluster's time again");
            } else {
                tracing::warn!(
                    "{}: check time synchronization (NTP) on the machines",
                    self.off_clock(node, off_ms, nodes)
                );
            }
        }
    }

    /// Of two clocks that differ, either may be the wrong one.
    fn off_clock(&self, node: u32, off_ms: i64, nodes: usize) -> String {
        let basis = match nodes {
            2 if node != self.node => format!("that of node {}", self.node),
            _ => "the cluster's time".to_owned(),
        };
        format!("the clock of node {node} is {}, compared with {basis}", off_text(off_ms))
    }

    /// What to add to a refusal for which a clock may be to blame.
    pub fn about_clocks(&self) -> String {
        let offsets = self.clock_offsets();
        let wrong = offsets.iter().filter(|(_, off_ms)| off_ms.unsigned_abs() > OFF_MS);
        let wrong = wrong.map(|&(node, off_ms)| format!("; {}", self.off_clock(node, off_ms, offsets.len())));
        format!("The time on node {} is {}{}", self.node, date(self.clock.wall_ms()), wrong.collect::<String>())
    }

    /// Which days the shard's archive must keep. `None`: this node does not know the settings yet.
    pub fn expiry(&self, machine: &Machine) -> Option<Expiry> {
        let meta = self.meta.load();
        let first_day = |days: u64| {
            // Readers rely on the days before the shard's own time.
            let by_age = day_of(self.kept_since_ms(machine, days * DAY_MS)).min(self.day_before(machine, days));
            by_age.min(day_of(self.history_before_ms(machine)))
        };
        let kept = meta.kept_days();
        let [successful, unsuccessful] = [kept.any, kept.unsuccessful].map(first_day);
        (meta.version() > 0).then_some(Expiry { successful, unsuccessful })
    }

    /// The shard's archive has all of this day and of the later ones.
    pub fn oldest_day(&self, machine: &Machine) -> u16 {
        self.day_before(machine, self.meta.load().kept_days().any)
    }

    fn day_before(&self, machine: &Machine, days: u64) -> u16 {
        let (meta, span_ms) = (self.meta.load(), days * DAY_MS);
        day_of(match meta.setting(&setting::DELETE_BY_DATE) {
            0 => machine.before_ms(span_ms),
            _ => machine.now_ms().saturating_sub(span_ms),
        })
    }

    /// Jobs that ended from this time on must be kept for the history, if this node writes one.
    pub fn history_before_ms(&self, machine: &Machine) -> u64 {
        if self.ends().is_enabled() { machine.history_before_ms() } else { u64::MAX }
    }

    /// What a shard keeps for `span_ms` may be deleted if it is from before this time.
    pub fn kept_since_ms(&self, machine: &Machine, span_ms: u64) -> u64 {
        let wall_ms = self.clock.wall_ms();
        match self.meta.load().setting(&setting::DELETE_BY_DATE) {
            // The shard's time is that of its last entry, which may be a minute old.
            0 if wall_ms.abs_diff(machine.now_ms()) <= moso_queue::base::limits::JUMP_MS => {
                machine.jumps().before_ms(wall_ms, span_ms)
            }
            0 => machine.before_ms(span_ms).min(wall_ms.saturating_sub(span_ms)),
            _ => wall_ms.saturating_sub(span_ms),
        }
    }
}
