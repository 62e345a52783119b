//! What single steps cost: the input of the formula, built in or read from a file that `--calibrate` wrote.

use anyhow::{Context, Result, ensure};
use serde::{Deserialize, Serialize};
use std::path::Path;

macro_rules! costs {
    ($($name:ident = $default:literal,)*) => {
        /// CPU is in µs of one core, kernel included.
        #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
        #[serde(default, deny_unknown_fields)]
        pub struct Costs { $(pub $name: f64,)* }

        impl Default for Costs {
            fn default() -> Self {
                Costs { $($name: $default,)* }
            }
        }

        impl Costs {
            fn list(&self) -> impl Iterator<Item = (&'static str, f64)> {
                [$((stringify!($name), self.$name),)*].into_iter()
            }
        }
    };
}

costs! {
    // A call of a client at the node it reaches, and each job in it: decoded, routed, encoded.
    call_us = 14.0,
    call_job_us = 0.5,
    // A frame between two nodes and a message in it, both sides together. Messages within `coalesce_us` share a frame.
    frame_us = 12.0,
    message_us = 0.5,
    coalesce_us = 250.0,
    // At each replica: a command without its jobs, and a Raft entry: appended, sent, committed.
    command_us = 1.0,
    entry_us = 21.0,
    // A job in a command: applied, and its record stored.
    job_leader_us = 2.6,
    job_follower_us = 1.7,
    // A write to the log with its sync: CPU, and the time spent waiting.
    write_us = 230.0,
    sync_us = 300.0,
    // A heartbeat message at the worker's node, the part for one shard at its leader, and a job in it.
    beat_call_us = 14.0,
    part_us = 1.0,
    beat_us = 0.05,
    // A tick of an idle replica, or a Raft heartbeat that it receives.
    tick_us = 1.0,
    // Hints: a queue with work written or read, an entry looked at for a lease request, a queue or user summed.
    hint_entry_us = 0.022,
    scan_entry_us = 0.000_3,
    usage_entry_us = 0.042,
    // A live job when a new leader takes over its shard.
    takeover_job_us = 0.5,
    // The load generator, when it shares the machine: a call, and a job through all its steps.
    generator_call_us = 8.4,
    generator_job_us = 2.8,
    // What one replica writes to its disk for the life of a job with a body of 1 KiB: a third of what
    // `growth --axis queued` measures for three nodes.
    disk_job_bytes = 1_270.0,
    // On the wire: a job without its body, a frame's overhead, Raft's heartbeat, a job in a worker's heartbeat; a shard
    // and a queue in a hint, a queue or user in the use of resources.
    wire_job_bytes = 60.0,
    wire_frame_bytes = 80.0,
    wire_raft_bytes = 60.0,
    wire_beat_bytes = 8.0,
    wire_hint_shard_bytes = 40.0,
    wire_hint_entry_bytes = 5.0,
    wire_usage_entry_bytes = 8.0,
    // Resident memory: a live job, a node without shards, an empty replica, a connection between nodes, a worker's
    // session, an entry of a hint.
    job_bytes = 547.0,
    node_bytes = 276_824_064.0,
    replica_bytes = 1_048_576.0,
    connection_bytes = 65_536.0,
    session_bytes = 10_240.0,
    hint_entry_bytes = 16.0,
}

impl Costs {
    /// The costs in a file; those that it does not name keep their defaults.
    pub fn read(path: &Path) -> Result<Costs> {
        let text = std::fs::read_to_string(path).with_context(|| format!("cannot read {}", path.display()))?;
        Costs::parse(&text).with_context(|| format!("invalid costs file {}", path.display()))
    }

    fn parse(text: &str) -> Result<Costs> {
        const FORM: &str = "a costs file must be a JSON object of numbers, with the same keys as `costs` in the report from \
             `moso-bench scale --json FILE`";
        let value: serde_json::Value = serde_json::from_str(text).context(FORM)?;
        // Serde would take an array as well, in the order of the fields.
        ensure!(value.is_object(), FORM);
        let costs: Costs = serde_json::from_value(value).context(FORM)?;
        for (name, cost) in costs.list() {
            ensure!(cost >= 0.0 && cost.is_finite(), "{name} = {cost}: a cost must be at least 0");
        }
        ensure!(costs.sync_us > 0.0, "sync_us must be greater than 0; use 1 for a negligible sync time");
        Ok(costs)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_changes_only_what_it_names() {
        let costs = Costs::parse(r#"{"call_us": 30, "sync_us": 1500.5}"#).expect("it can be read");
        assert_eq!(costs, Costs { call_us: 30.0, sync_us: 1_500.5, ..Costs::default() });
        assert_eq!(Costs::parse(&serde_json::to_string(&costs).expect("numbers")).expect("a report has all"), costs);
    }

    #[test]
    fn the_default_disk_cost_is_within_the_budget_of_a_backlog() {
        let budget: serde_json::Value = serde_json::from_str(include_str!("../../../budget.json")).unwrap();
        let (_, backlog) = budget.as_object().unwrap().iter().find(|(load, _)| load.contains("waiting=")).unwrap();
        let most = backlog["bytes_written"].as_f64().unwrap() / 3.0;
        // A budget is for a smaller backlog than the default, which may cost a little more.
        assert!((1_024.0..=most * 1.1).contains(&Costs::default().disk_job_bytes), "{most}");
    }

    #[test]
    fn a_wrong_file_is_refused() {
        for (text, told) in [
            (r#"{"call_ms": 30}"#, "call_ms"),
            (r#"{"call_us": -1}"#, "call_us = -1"),
            (r#"{"sync_us": 0}"#, "sync_us"),
            (r#"{"call_us": "fast"}"#, "fast"),
            ("[1]", "JSON object"),
            ("call_us = 30", "expected"),
        ] {
            let error = Costs::parse(text).expect_err(text);
            assert!(format!("{error:#}").contains(told), "{text}: {error:#}");
        }
        let missing = Costs::read(Path::new("no/such/costs.json")).expect_err("no such file");
        assert!(format!("{missing:#}").contains("no/such/costs.json"), "{missing:#}");
    }
}
