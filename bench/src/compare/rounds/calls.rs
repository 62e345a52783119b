//! Calls a Python function that does nothing, in two worker processes, with moso's executor and with others.

use super::programs::{Site, has_module, output};
use super::table::Tables;
use crate::args::{Common, Compare};
use anyhow::{Context, Result};
use std::path::Path;
use tokio::process::Command;

/// With the module, and by how much the number of calls is divided because it is slow.
const ROWS: [(&str, &str, u32); 4] = [
    ("moso.Executor", "moso", 1),
    ("ProcessPoolExecutor", "concurrent.futures", 1),
    ("Dask distributed", "distributed", 10),
    ("Parsl HighThroughputExecutor", "parsl", 10),
];
/// As `calls.py` prints them.
const COLUMNS: [&str; 4] = ["`map`, calls/s", "in chunks of 100", "`submit`, calls/s", "a lone call, ms"];
const TITLE: &str = "empty Python calls";

pub fn names() -> impl Iterator<Item = &'static str> {
    ROWS.iter().map(|row| row.0)
}

pub fn measure(common: &Common, args: &Compare, tables: &mut Tables) -> Result<()> {
    for (name, module, part) in ROWS.iter().filter(|row| args.wants(row.0)) {
        eprintln!("{name}: {TITLE}");
        let folder = common.scratch_directory()?;
        let run = figures(module, folder.path(), common.size()?.1, args.jobs / part);
        if let Some(figures) = tokio::runtime::Handle::current().block_on(run).context(*name)? {
            tables.add(TITLE, name, &COLUMNS.into_iter().zip(figures).collect::<Vec<_>>());
        }
    }
    tables.relate(TITLE, COLUMNS[0], "ProcessPoolExecutor");
    Ok(())
}

/// `None`: the module is not installed.
async fn figures(module: &str, folder: &Path, shards: u16, calls: u32) -> Result<Option<[f64; 4]>> {
    if !has_module(module, &format!("the Python package {module} is not installed")).await {
        return Ok(None);
    }
    let site =
        if module == "moso" { Some(Site::start(folder, shards, 2, &["--python", "python3"]).await?) } else { None };
    std::fs::write(folder.join("calls.py"), include_str!("calls.py"))?;
    let args = ["calls.py", module, &calls.to_string(), &site.as_ref().map(Site::nodes).unwrap_or_default()];
    let printed = output(Command::new("python3").args(args).current_dir(folder)).await?;
    if let Some(site) = site {
        site.stop().await?;
    }
    let last = printed.lines().last().unwrap_or_default();
    serde_json::from_str(last)
        .map(Some)
        .with_context(|| format!("cannot find the measurements in the output {printed:?}"))
}
