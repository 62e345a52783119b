//! Runs `true` many times, from the submission to the last result, with moso's worker and with other programs.

use super::folder;
use super::table::Tables;
use crate::args::{Common, Compare};
use anyhow::{Context, Result, ensure};
use moso_local::{LocalCluster, LocalOptions};
use std::path::Path;
use std::process::Stdio;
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
            let folder = folder(common)?;
            let run = rate(runner, folder.path(), args.jobs / 5, slots);
            if let Some(rate) = tokio::runtime::Handle::current().block_on(run).context(*name)? {
                tables.add(&title, name, &[("jobs/s", rate)]);
            }
        }
        tables.relate(&title, "jobs/s", "xargs");
    }
    Ok(())
}

/// `None`: the program is not installed.
async fn rate(runner: &Runner, folder: &Path, mut jobs: u32, slots: u32) -> Result<Option<f64>> {
    let seconds = match *runner {
        Runner::Xargs => {
            timed(Command::new("sh").arg("-c").arg(format!("seq {jobs} | xargs -P{slots} -n1 true"))).await?
        }
        Runner::Moso(options) => moso(folder, jobs, slots, options).await?,
        Runner::Python(module, part) => {
            let find = format!("import importlib.util as u; assert u.find_spec('{module}')");
            if output(Command::new("python3").args(["-c", &find])).await.is_err() {
                eprintln!("left out: `pip install {module}` adds it");
                return Ok(None);
            }
            jobs /= part;
            std::fs::write(folder.join("commands.py"), include_str!("commands.py"))?;
            let args = ["commands.py", module, &jobs.to_string(), &slots.to_string()];
            let printed = output(Command::new("python3").args(args).current_dir(folder)).await?;
            printed.lines().last().unwrap_or_default().parse().with_context(|| format!("no time in {printed:?}"))?
        }
    };
    Ok(Some(f64::from(jobs) / seconds))
}

async fn moso(folder: &Path, jobs: u32, slots: u32, options: &[&str]) -> Result<f64> {
    let mut cluster =
        LocalCluster::start(LocalOptions { data: Some(folder.into()), ..LocalOptions::default() }).await?;
    let (program, nodes) = (std::env::current_exe()?.with_file_name("moso"), cluster.addrs().join(","));
    let moso = |args: &str| {
        let mut moso = Command::new(&program);
        moso.args(["--connect", &nodes]).args(args.split(' ')).current_dir(folder).kill_on_drop(true);
        // Leaves the user's own `last` task alone.
        moso.env("XDG_RUNTIME_DIR", folder);
        moso
    };
    output(&mut moso("queue create bench")).await.context("`moso` must lie beside `moso-bench`")?;
    let mut worker = moso(&format!("worker --queue bench --slots {slots}"));
    let mut worker = worker.args(options).stdout(Stdio::null()).stderr(Stdio::null()).spawn()?;
    // The command fails unless all jobs have finished.
    let seconds = timed(&mut moso(&format!("submit --queue bench --count {jobs} --wait -- true"))).await?;
    worker.kill().await?;
    cluster.stop().await?;
    Ok(seconds)
}

async fn timed(command: &mut Command) -> Result<f64> {
    let start = Instant::now();
    output(command).await.map(|_| start.elapsed().as_secs_f64())
}

async fn output(command: &mut Command) -> Result<String> {
    let done = command.output().await.with_context(|| format!("{:?}", command.as_std()))?;
    ensure!(done.status.success(), "{:?}: {}", command.as_std(), String::from_utf8_lossy(&done.stderr));
    Ok(String::from_utf8_lossy(&done.stdout).into_owned())
}
