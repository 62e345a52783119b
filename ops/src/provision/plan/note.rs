//! What the provisioner tells its user and the owners of waiting jobs.

use super::{HELD_S, HOUR_S, Known, Planner};
use crate::format::{terminal, text};
use crate::provision::batch::State;
use std::collections::BTreeSet;

/// Maximum length of a note, bytes, as the cluster accepts it.
const BYTES_MAX: usize = 1_000;
/// Maximum number of reasons that are named for one state.
const REASONS_MAX: usize = 3;

pub(super) fn wasted(known: &Known, system: &str) -> String {
    let what = match known {
        Known { is_stopped: true, .. } => "was stopped, because all its jobs failed",
        Known { is_silent: true, .. } => "has ended, and its worker was killed without warning",
        Known { has_connected: true, .. } => "ended before its worker received a job",
        _ => "ended before its worker connected",
    };
    let reason = if known.job.reason.is_empty() { String::new() } else { format!(" ({})", known.job.reason) };
    format!("{system} job {} {what}{reason}", known.job.id)
}

impl Planner {
    /// Such as `3 workers are waiting in Slurm: Priority`. Empty: there is nothing to say.
    pub fn note(&self, now_s: u64) -> String {
        let system = self.policy.system;
        let those = |verb: &str, is: &dyn Fn(&Known) -> bool| {
            let all: Vec<&Known> = self.known.values().filter(|known| is(known)).collect();
            let reasons: BTreeSet<&str> =
                all.iter().map(|known| &*known.job.reason).filter(|why| !why.is_empty()).collect();
            let reasons = reasons.into_iter().take(REASONS_MAX).collect::<Vec<_>>().join(", ");
            let (are, colon) = (if all.len() == 1 { "is" } else { "are" }, if reasons.is_empty() { "" } else { ": " });
            (!all.is_empty()).then(|| {
                format!("{} {are} {verb} in {system}{colon}{reasons}", text::counted(all.len() as u64, "worker"))
            })
        };
        let runs = |known: &Known| matches!(known.job.state, State::Running | State::Unknown);
        let pause = || match self.is_limited {
            true => format!("{}; retrying after {}", self.trouble, text::span_ms(self.pause_s() * 1_000)),
            false => self.trouble.clone(),
        };
        let limit = self.limit(now_s).filter(|_| self.is_limited);
        let parts = [
            self.silence.as_ref().map(|words| format!("{system} is not responding: {words}")),
            those("waiting", &|known| known.job.state == State::Waiting),
            those("held", &|known| known.job.state == State::Held)
                .map(|held| format!("{held} (cancelled unless released within {})", text::span_ms(HELD_S * 1_000))),
            those("starting", &|known| runs(known) && !known.has_connected),
            those("running", &|known| runs(known) && known.has_connected),
            (self.failures > 0 && limit.is_none()).then(pause),
            limit,
        ];
        let mut note = terminal::line(&parts.into_iter().flatten().collect::<Vec<_>>().join("; "));
        note.truncate(note.floor_char_boundary(BYTES_MAX));
        note
    }

    fn limit(&self, now_s: u64) -> Option<String> {
        let lately = self.submissions.iter().filter(|at_s| now_s < **at_s + HOUR_S).count();
        let limits = [
            ("max-workers", self.known.len(), self.policy.max_workers),
            ("max-per-hour", lately, self.policy.max_per_hour),
        ];
        limits
            .into_iter()
            .find(|(_, used, most)| used >= most)
            .map(|(name, _, most)| format!("limit reached (--{name} {most})"))
    }
}
