//! The limits of users and groups, and what they hold back.

use super::text;
use moso_proto::object::{Limits, Subject};
use moso_proto::v1::{LiveCount, Selector};

/// Selects the jobs of a user, or of `group:NAME`.
pub fn jobs_of(name: &str) -> Selector {
    match Subject::of_key(name) {
        Subject::Group(group) => Selector { group: group.to_owned(), ..Selector::default() },
        _ => Selector { owner: name.to_owned(), ..Selector::default() },
    }
}

/// What keeps the jobs of a user or group from being submitted or run, apart from the lack of workers.
pub fn obstacles(limits: &Limits, live: &LiveCount) -> Vec<String> {
    let all = live.live();
    // The next job is probably as wide as those that run.
    let next = live.cores.div_ceil(live.running.max(1)).max(1);
    let next_gpus = live.gpus.div_ceil(live.running.max(1));
    [
        (limits.locked, "the account is locked, so all requests are rejected".to_owned()),
        (limits.banned, "the account is banned and may not submit jobs".to_owned()),
        (
            limits.max_running > 0 && live.running >= limits.max_running && live.startable() > 0,
            format!(
                "{} running, and the limit is {} (max_running)",
                text::plural(live.running, "job is", "jobs are"),
                limits.max_running
            ),
        ),
        (
            limits.max_cores > 0 && live.cores + next > limits.max_cores && live.startable() > 0,
            format!("running jobs use {}, and the limit is {} (max_cores)", text::cores(live.cores), limits.max_cores),
        ),
        (
            limits.max_gpus > 0 && live.gpus + next_gpus > limits.max_gpus && live.startable() > 0,
            format!(
                "running jobs use {}, and the limit is {} (max_gpus)",
                text::counted(live.gpus, "GPU"),
                limits.max_gpus
            ),
        ),
        (
            limits.max_live > 0 && all >= limits.max_live,
            format!(
                "{} waiting or running, and the limit is {} (max_live)",
                text::plural(all, "job is", "jobs are"),
                limits.max_live
            ),
        ),
    ]
    .into_iter()
    .filter_map(|(holds, reason)| holds.then_some(reason))
    .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_stops_a_user_is_named() {
        let mut limits = Limits::default();
        (limits.user.max_running, limits.user.max_live, limits.user.max_cores) = (5, 9, 20);
        let live = |running, ready, cores| LiveCount { running, ready, cores, ..LiveCount::default() };
        assert_eq!(obstacles(&limits, &live(4, 1, 4)), Vec::<String>::new());
        assert_eq!(obstacles(&limits, &live(5, 1, 5)), ["5 jobs are running, and the limit is 5 (max_running)"]);
        assert_eq!(obstacles(&limits, &live(2, 1, 16)), ["running jobs use 16 cores, and the limit is 20 (max_cores)"]);
        assert_eq!(obstacles(&limits, &live(5, 4, 5)).len(), 2);
        limits.user.max_gpus = 2;
        let on_gpus = LiveCount { gpus: 2, ..live(2, 1, 2) };
        assert_eq!(obstacles(&limits, &on_gpus), ["running jobs use 2 GPUs, and the limit is 2 (max_gpus)"]);
        limits.user.banned = true;
        assert!(obstacles(&limits, &live(0, 0, 0))[0].contains("banned"));
    }
}
