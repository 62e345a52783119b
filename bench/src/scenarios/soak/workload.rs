//! `soak --workload`.

use crate::args::{Common, Mix, Soak, name_of};
use crate::harness::measure::budget::Budget;
use crate::harness::report::write_json;
use crate::mix::plan::{Goal, Plan};
use crate::mix::report::Costs;
use anyhow::{Context, Result};
use humantime::format_duration;
use std::time::Duration;

/// Returns whether all checks passed.
pub async fn run(common: &Common, args: &Soak, mix: Mix) -> Result<bool> {
    let Soak { rate, minutes, .. } = *args;
    let length = Duration::try_from_secs_f64(minutes * 60.0).context("--minutes is too large")?;
    let mut title = format!("soak: the {} workload at {rate} jobs/s for {minutes} minutes", name_of(&mix.workload));
    title.extend(args.kill_every.map(|every| format!(", with a node killed every {}", format_duration(every))));
    let mut load = format!("workload={} rate={rate} minutes={minutes}", name_of(&mix.workload));
    load.extend(args.mixed.mix.iter().map(|change| format!(" {change}")));
    load.extend(common.nodes.iter().map(|nodes| format!(" nodes={nodes}")));
    load.extend(common.shards.iter().map(|shards| format!(" shards={shards}")));
    let budget = Budget::read(args.budget.as_deref(), &load, &Costs::NAMES)?;
    println!("{title}");
    let goal = args.day.map_or(Goal::Soak, |day| Goal::Growth { day });
    let plan =
        Plan { mix, seed: common.seed, rate, length, goal, kill_every: args.kill_every, print_every: Some(args.every) };
    let mut report = crate::mix::run(common, plan).await?;
    report.check_budget(&budget);
    print!("{report}");
    write_json(common, &report)?;
    common.svg.iter().try_for_each(|path| report.draw(path, &title))?;
    Ok(report.ok)
}
