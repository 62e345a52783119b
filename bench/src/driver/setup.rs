//! Writes a report as JSON, with what is needed to repeat its run: the version, the setup and the options.

use crate::args::Common;
use anyhow::{Context, Result, ensure};
use serde::Serialize;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::time::{SystemTime, UNIX_EPOCH};

pub fn write_json(common: &Common, report: &impl Serialize) -> Result<()> {
    let Some(path) = &common.json else { return Ok(()) };
    let mut report = serde_json::to_value(report)?;
    add_to(&mut report, common);
    let json = serde_json::to_string_pretty(&report)?;
    std::fs::write(path, json + "\n").with_context(|| format!("cannot write {}", path.display()))
}

/// Refuses a mistyped path before a long run. The directory for `--data` is created later.
pub fn check_paths(common: &Common) -> Result<()> {
    let mut seen = BTreeSet::new();
    for path in [&common.json, &common.svg, &common.hdr].into_iter().flatten() {
        ensure!(!path.is_dir(), "cannot write {}: it is a directory, so name a file in it", path.display());
        ensure!(seen.insert(path), "two options would write {}: give each its own file", path.display());
        let directory = path.parent().filter(|parent| !parent.as_os_str().is_empty() && !parent.is_dir());
        let missing = directory.filter(|missing| !common.data.as_ref().is_some_and(|data| data.starts_with(missing)));
        ensure!(missing.is_none(), "cannot write {}: create its directory first", path.display());
    }
    Ok(())
}

/// A report that is a list of measurements gets the keys in each of them.
fn add_to(report: &mut Value, common: &Common) {
    if let Value::Array(steps) = report {
        return steps.iter_mut().for_each(|step| add_to(step, common));
    }
    let invocation = &common.invocation;
    let unix_ms = |time: SystemTime| time.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64;
    report["version"] = json!(env!("CARGO_PKG_VERSION"));
    report["options"] = json!(invocation.options);
    report["setup"] = json!({
        "started_ms": invocation.started.map(unix_ms),
        "ended_ms": unix_ms(SystemTime::now()),
        "generator": {
            "cores": std::thread::available_parallelism().ok(),
            "arch": std::env::consts::ARCH,
            "debug_build": cfg!(debug_assertions),
        },
        "cluster": invocation.cluster.get(),
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_measurement_in_a_list_records_its_setup() {
        let mut sizes = json!([{"nodes": 3}, {"nodes": 6}]);
        add_to(&mut sizes, &crate::args::parse("scale-out --sizes 3,6").unwrap().common);
        assert!(sizes[1]["nodes"] == 6 && sizes[1]["options"]["sizes"] == "3,6" && sizes[1]["version"].is_string());
    }
}
