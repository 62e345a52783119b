//! When the jobs of a client's task run, and what follows when one fails: PanDA's defaults for users' tasks.

use crate::job::body::TaskBody;
use crate::job::needs::Defaults;
use crate::job::params::{Params, TaskParams};
use crate::job::spec::Role;
use moso_proto::pilot::error::NO_MEMORY;
use moso_proto::v1::retry_rule::Then;
use moso_proto::v1::{MoreMemory, Plan, RetryRule};
use moso_queue::records::plan::WasteLimits;

/// A task is paused once this many of its jobs have ended, and this part of them has failed, in thousandths.
const PAUSE_AFTER: u32 = 100;
const PAUSE_PERMILLE: u32 = 900;
/// A job that lacked memory gets this percentage of it.
const MEMORY_PERCENT: u32 = 150;
/// The exit code of a process that the system has killed, most often for its memory.
const KILLED: i32 = 137;
/// Codes of builds whose command has failed: the pilot's, and exit codes that the pilot mistakes for errors of its own
/// tools. What does not compile will not compile the next time.
const NOT_BUILT: [i32; 3] = [1_305, 2, 3];

/// `untried`: the number of the jobs, or 0 if some jobs of the task have finished before.
pub fn of(params: &Params, role: Role, untried: u32, defaults: &Defaults) -> Plan {
    let rules = |codes: &[i32], then| {
        codes.iter().map(|code| RetryRule { code: Some(*code), then: Some(then), ..RetryRule::default() }).collect()
    };
    if role == Role::Build {
        return Plan { rules: rules(&NOT_BUILT, Then::Stop(true)), ..Plan::default() };
    }
    let task = TaskParams::of(params);
    let fixed = task.ram_unit.fixed || task.ram_count_unit.fixed;
    // Without a rule of its own, a task with fixed memory would get more by the cluster's.
    let most_mib = if fixed { defaults.memory_mib(&task) } else { task.retry_ram_max.saturating_mul(task.cores()) };
    let memory = MoreMemory { percent: MEMORY_PERCENT, most_mib };
    let scouts = if untried > defaults.scouts && !task.skip_scout { defaults.scouts } else { 0 };
    // At least one scout must finish, whatever the rate.
    let quorum = |tenths: i64| (scouts * tenths.clamp(0, 10) as u32).div_ceil(10).max(scouts.min(1));
    let scout_quorum = task.scout_success_rate.map_or(0, quorum);
    // A pilot negates the code of an error that another attempt may avoid.
    let codes = [&NO_MEMORY[..], &NO_MEMORY.map(|code| -code), &[KILLED]].concat();
    let goal_permille = if untried > 0 && !task.disable_auto_finish { task.goal_permille() } else { 0 };
    Plan { scouts, scout_quorum, rules: rules(&codes, Then::Memory(memory)), goal_permille, ..Plan::default() }
}

/// The plan of a task's work.
pub fn of_work(body: &TaskBody, jobs: u32, defaults: &Defaults) -> Plan {
    let task = TaskParams::of(&body.params);
    Plan {
        pause_permille: if task.no_auto_pause { 0 } else { PAUSE_PERMILLE },
        pause_after: PAUSE_AFTER,
        // A source adds the sizes with the jobs.
        inputs: body.is_fed().then(Default::default),
        default_memory: task.requested_memory_mib().is_none(),
        ..of(&body.params, Role::Work, jobs, defaults)
    }
}

/// What the scouts of a task may use without pausing it. As in PanDA, the limit for memory is 4 GB for each core.
pub fn waste_limits(body: &TaskBody) -> Option<WasteLimits> {
    let task = TaskParams::of(&body.params);
    // Short jobs spend most of their time on starting and on copying files.
    let (cpu_percent, judged_from_s) =
        if task.min_cpu_efficiency > 0 { (task.min_cpu_efficiency, 0) } else { (10, 1_800) };
    (!task.no_auto_pause).then_some(WasteLimits { core_mib: 4_096, cpu_percent, judged_from_s })
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn the_success_rate_of_scouts_is_in_tenths_and_rounded_up() {
        for (tenths, scouts, quorum) in [(9, 10, 9), (10, 10, 10), (0, 10, 1), (5, 3, 2), (5, 0, 0)] {
            let (params, defaults) = (json!({"scoutSuccessRate": tenths}), Defaults { scouts, ..Defaults::default() });
            assert_eq!(of(params.as_object().unwrap(), Role::Work, 99, &defaults).scout_quorum, quorum, "{tenths}");
        }
    }

    #[test]
    fn a_plan_has_pandas_defaults() {
        let of = |params: &Params, role, untried| of(params, role, untried, &Defaults::default());
        for (params, role, untried, scouts, first) in [
            (
                json!({"coreCount": 2, "retryRamMax": 8_000}),
                Role::Work,
                11,
                10,
                Then::Memory(MoreMemory { percent: 150, most_mib: 16_000 }),
            ),
            (json!({"skipScout": true}), Role::Work, 11, 0, Then::Memory(MoreMemory { percent: 150, most_mib: 0 })),
            (json!({}), Role::Build, 11, 0, Then::Stop(true)),
            (json!({"retryRamMax": 5}), Role::Work, 10, 0, Then::Memory(MoreMemory { percent: 150, most_mib: 5 })),
        ] {
            let plan = of(params.as_object().unwrap(), role, untried);
            assert_eq!((plan.scouts, plan.rules[0].then), (scouts, Some(first)), "{params}");
        }
        for (goal, permille) in
            [(json!(95), 950), (json!("99.5"), 995), (json!(100), 0), (json!(-1), 0), (json!("x"), 0)]
        {
            let params = json!({ "goal": goal });
            assert_eq!(of(params.as_object().unwrap(), Role::Work, 9).goal_permille, permille, "{goal}");
            assert_eq!(
                of(params.as_object().unwrap(), Role::Work, 0).goal_permille,
                0,
                "what is missing was asked for"
            );
        }
        let fixed = json!({"ramUnit": "MBPerCoreFixed"});
        let kept = Then::Memory(MoreMemory { percent: 150, most_mib: 2_000 });
        assert_eq!(of(fixed.as_object().unwrap(), Role::Work, 1).rules[0].then, Some(kept));
    }
}
