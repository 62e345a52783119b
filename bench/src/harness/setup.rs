//! Adds to a report what is needed to repeat its run: the version, the setup and the options.

use crate::args::Common;
use serde_json::{Value, json};
use std::time::{SystemTime, UNIX_EPOCH};

/// A report that is a list of measurements gets the keys in each of them.
pub fn add_to(report: &mut Value, common: &Common) {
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
        "cluster": invocation.cluster.get().cloned().or_else(|| local_cluster(common)),
    });
}

/// Describes the clusters of a command that manages them itself. A size that varies during the run is null.
fn local_cluster(common: &Common) -> Option<Value> {
    let uses = |option| common.invocation.has_effect(option);
    let (nodes, shards) = common.size().ok().filter(|_| uses("connect"))?;
    Some(json!({
        "local": true,
        "nodes": uses("nodes").then_some(nodes),
        "shards": uses("shards").then_some(shards),
        "tls": uses("tls") && (common.tls || common.production),
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_shape_of_report_records_its_setup() {
        let recorded = |args, mut report: Value| {
            add_to(&mut report, &crate::args::parse(args).unwrap().common);
            report
        };
        let chaos = recorded("chaos --production", json!({}));
        assert_eq!(chaos["setup"]["cluster"], json!({"local": true, "nodes": 3, "shards": 64, "tls": true}));
        let rest = recorded("rest --sizes 1,2", json!([{"nodes": 1}, {"nodes": 2}]));
        assert!(rest[1]["nodes"] == 2 && rest[1]["options"]["sizes"] == "1,2" && rest[1]["version"].is_string());
        assert!(recorded("scale", json!({}))["setup"]["cluster"].is_null());
    }
}
