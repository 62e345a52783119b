//! How far a client's task has come.

use crate::job::params::TaskParams;
use moso_proto::v1::StateCount;
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Progress {
    /// PanDA's state.
    pub status: String,
    pub finished: u32,
    /// Jobs that ended otherwise and are not being retried.
    pub failed: u32,
    /// When the last job ended, Unix ms. 0: the task is live.
    pub ended_ms: u64,
}

/// How many of a task's input files have been processed.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct FileCounts {
    pub all: u32,
    pub finished: u32,
    pub failed: u32,
}

/// Counts of files by task ID, each after the counts of jobs and the time for which it is valid.
pub type CachedCounts = std::collections::HashMap<u64, ((FileCounts, u64), FileCounts)>;

pub fn of_state(counts: &[StateCount], state: &str) -> u32 {
    counts.iter().filter(|count| count.state == state).map(|count| count.jobs).sum()
}

/// The state in which a task ends, instead of `finished`, if some of its jobs have succeeded but too few.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct BelowGoal {
    /// Otherwise the task fails.
    exhausted: bool,
    /// 0: the task has no goal, so every incomplete result counts.
    goal_permille: u32,
}

impl BelowGoal {
    pub fn of(task: &TaskParams<'_>) -> Option<BelowGoal> {
        let rule = BelowGoal { exhausted: task.use_exhausted, goal_permille: task.goal_permille() };
        (task.use_exhausted || task.fail_when_goal_unreached).then_some(rule)
    }

    /// The state of a task that has ended incomplete.
    pub fn status(self, finished: u32, jobs: u32) -> &'static str {
        let goal = u64::from(jobs) * u64::from(self.goal_permille);
        match (goal > 0 && u64::from(finished) * 1_000 >= goal, self.exhausted) {
            (true, _) => "finished",
            (false, true) => "exhausted",
            (false, false) => "failed",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_task_chooses_its_state_for_an_incomplete_end() {
        for (params, status) in [
            (json!({"goal": 95}), None),
            (json!({"useExhausted": true, "goal": "100.0"}), Some("exhausted")),
            (json!({"useExhausted": true, "failWhenGoalUnreached": true}), Some("exhausted")),
            (json!({"failWhenGoalUnreached": true, "goal": 90.1}), Some("failed")),
            (json!({"failWhenGoalUnreached": true, "goal": 90}), Some("finished")),
        ] {
            let rule = BelowGoal::of(&TaskParams::of(params.as_object().unwrap()));
            assert_eq!(rule.map(|rule| rule.status(9, 10)), status, "{params}");
        }
    }
}
