//! Runs `true` many times, from the submission to the last result, with moso's worker and with other programs.

use super::programs::{Site, has_module, output};
use super::table::Tables;
use crate::args::{Common, Compare};
use anyhow::{Context, Result};
use std::path::Path;
use std::time::Instant;
use tokio::process::Command;

enum Runner {
    Xargs,
    /// moso's worker, with these options.
    Moso(&'static [&'static str]),
    /// A Python task runner: its module, and by how much the number of commands is divided because it is slow.
    Python(&'static str, u32),
}

const ROWS: [(&str, Runner); 6] = [
    ("moso worker", Runner::Moso(&[])),
    ("xargs", Runner::Xargs),
    ("moso worker --prefetch 0", Runner::Moso(&["--prefetch", "0"])),
    ("HyperQueue", Runner::Python("hyperqueue", 1)),
    ("Dask", Runner::Python("distributed", 5)),
    ("Parsl", Runner::Python("parsl", 5)),
];

pub fn names() -> impl Iterator<Item = &'static str> {
    ROWS.iter().map(|row| row.0)
}

pub fn measure(common: &Common, args: &Compare, tables: &mut Tables) -> Result<()> {
    for slots in [4, 64] {
        let title = format!("`true` in {slots} slots");
        for (name, runner) in ROWS.iter().filter(|row| args.wants(row.0)) {
            eprintln!("{name}: {title}");
            let folder = common.scratch_directory()?;
            let run = rate(runner, folder.path(), common.size()?.1, args.jobs / 5, slots);
            if let Some(rate) = tokio::runtime::Handle::current().block_on(run).context(*name)? {
                tables.add(&title, name, &[("jobs/s", rate)]);
            }
        }
        tables.relate(&title, "jobs/s", "xargs");
    }
    Ok(())
}

/// `None`: the program is not installed.
async fn rate(runner: &Runner, folder: &Path, shards: u16, mut jobs: u32, slots: u32) -> Result<Option<f64>> {
    let seconds = match *runner {
        Runner::Xargs => {
            timed(Command::new("sh").arg("-c").arg(format!("seq {jobs} | xargs -P{slots} -n1 true"))).await?
        }
        Runner::Moso(options) => moso(folder, shards, jobs, slots, options).await?,
        Runner::Python(module, part) => {
            if !has_module(module, &format!("install it with `pip install {module}`")).await {
                return Ok(None);
            }
            jobs /= part;
            std::fs::write(folder.join("commands.py"), include_str!("commands.py"))?;
            let args = ["commands.py", module, &jobs.to_string(), &slots.to_string()];
            let printed = output(Command::new("python3").args(args).current_dir(folder)).await?;
            printed
                .lines()
                .last()
                .unwrap_or_default()
                .parse()
                .with_context(|| format!("cannot find the elapsed time in the output {printed:?}"))?
        }
    };
    Ok(Some(f64::from(jobs) / seconds))
}

async fn moso(folder: &Path, shards: u16, jobs: u32, slots: u32, options: &[&str]) -> Result<f64> {
    let site = Site::start(folder, shards, slots, options).await?;
    // The command fails unless all jobs have finished.
    let seconds = timed(&mut site.moso(&format!("submit --queue bench --count {jobs} --wait -- true"))).await?;
    site.stop().await.map(|()| seconds)
}

async fn timed(command: &mut Command) -> Result<f64> {
    let start = Instant::now();
    output(command).await.map(|_| start.elapsed().as_secs_f64())
}
