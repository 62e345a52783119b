//! Runs `true` many times, from the submission to the last result, with `moso worker` and with HyperQueue.

use super::servers::output;
use crate::args::{Common, Compare};
use crate::cluster::Target;
use crate::cluster::access::{Access, program, timed};
use crate::driver::Driver;
use crate::driver::meter::{CPU, costs};
use crate::driver::plan::Plan;
use crate::driver::report::Report;
use anyhow::{Context, Result};
use moso_proto::grant::{Grants, Role};
use moso_proto::object::Queue;
use std::process::Stdio;
use tokio::process::Command;

pub const SLOTS: u32 = 64;

fn jobs(args: &Compare) -> u32 {
    args.jobs.map_or(10_000, |jobs| jobs.div_ceil(5))
}

pub async fn moso(common: &Common, args: &Compare, target: &Target) -> Result<Report> {
    let (driver, directory) = (Driver::on(common, target, Plan::new("compare")).await?, common.scratch_directory()?);
    let queue = driver.create_queues("bench", 1, &Queue::default()).await?.remove(0);
    let roles = vec![Role::Submitter, Role::Worker(vec!["*".into()])];
    let user = Access::with(&*target.local().await?, Grants { user: "bench".into(), groups: Vec::new(), roles })?;
    let moso = |line: String| {
        let mut moso = user.command(program("moso")?);
        // The variable leaves the user's own `last` task alone.
        moso.args(line.split(' ')).current_dir(&directory).env("XDG_RUNTIME_DIR", directory.path());
        anyhow::Ok(moso)
    };
    let _worker =
        moso(format!("worker --queue {queue} --slots {SLOTS}"))?.stdout(Stdio::null()).stderr(Stdio::null()).spawn()?;
    // The command fails unless all jobs have finished.
    let (jobs, before) = (jobs(args), driver.read_settled().await?);
    let seconds = timed(&mut moso(format!("submit --queue {queue} --count {jobs} --wait -- true"))?).await?;
    let mut report = Report::of_program(f64::from(jobs) / seconds);
    report.costs = costs(&[before, driver.read_settled().await?], jobs.into());
    // The clients are other processes.
    report.costs.remove(CPU[1].0);
    Ok(report)
}

pub async fn has_hyperqueue() -> Result<()> {
    let loaded = output(Command::new("python3").args(["-c", "from hyperqueue import Job"])).await;
    loaded.ok().map(drop).context("install it with `pip install hyperqueue`")
}

pub async fn hyperqueue(common: &Common, args: &Compare) -> Result<(Report, String)> {
    let (directory, mut python) = (common.scratch_directory()?, Command::new("python3"));
    python.args(["-c", include_str!("time_hyperqueue.py"), &jobs(args).to_string(), &SLOTS.to_string()]);
    let printed = output(python.current_dir(&directory)).await?;
    let (version, seconds) = printed.lines().last().and_then(|line| line.split_once(' ')).context(printed.clone())?;
    Ok((Report::of_program(f64::from(jobs(args)) / seconds.parse::<f64>()?), version.to_owned()))
}
