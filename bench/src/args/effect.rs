//! Which options have no effect in a run. They cause a warning instead of an error, because existing scripts pass them.

use super::{Axis, Cli, Command, Kind, Part};

/// The common options that a command neither uses nor refuses.
fn ignored_by(command: &str) -> &'static str {
    match command {
        "panda" | "plans" | "tasks" => "svg hdr seed",
        "shares" | "wide-jobs" | "broken-sites" | "typed" => "svg hdr settle",
        "capacity" => "svg hdr",
        "failures" => "svg hdr seed settle",
        "survive" => "seed settle",
        "chaos" => "keep svg hdr patience settle",
        "growth" => "data keep hdr",
        "against" | "counts" | "overload" | "upkeep" => "keep svg hdr settle",
        "rest" => "nodes data keep svg hdr seed settle",
        "scale-out" => "nodes data keep hdr settle",
        "soak" => "keep hdr",
        "cleanup" => "json svg hdr seed settle",
        "scale" => "connect login context ca token-file data keep hdr",
        "peer" => "connect login context ca token-file nodes shards data tls keep settle",
        "compare" => "connect login context ca token-file nodes tls keep svg hdr settle",
        "pages" => "connect login context token-file nodes shards data tls keep json svg hdr seed patience settle",
        "merge" => "connect login context ca token-file nodes shards data tls keep svg seed threads patience settle",
        _ => "",
    }
}

/// If an option has no effect, returns the end of the sentence "it has no effect".
pub fn lacking(cli: &Cli, command: &str, option: &str, is_common: bool) -> Option<String> {
    let among = |options: &str| options.split(' ').any(|one| one == option);
    if is_common && among(ignored_by(command)) {
        return Some(format!("on `{command}`"));
    }
    let is_running = !cli.common.connect.is_empty() || cli.common.uses_login();
    let can_connect = !ignored_by(command).contains("connect");
    let when = match &cli.command {
        _ if is_running && can_connect && among("nodes shards data tls keep") => "on a running cluster",
        command if command.has_workload() && among(NOT_IN_WORKLOADS) => "with --workload",
        Command::Compare(args) if !args.has(Part::Service) && among("mix seed threads patience") => {
            "with these --tables"
        }
        Command::Pages(args) if !args.address.starts_with("https://") && among("ca") => "without an https address",
        _ if !is_running && can_connect && among("ca token-file") => "without --connect or --login",
        Command::Panda(args) if args.jobs > 0 && among("seconds") => "unless --jobs is 0",
        Command::Panda(args) if args.jobs == 0 && among("pilots") => "with --jobs 0",
        Command::Panda(args) if args.running == 0 && among("heartbeat") => "without --running",
        Command::Panda(args) if args.idle_pilots == 0 && among("idle-every") => "without --idle-pilots",
        Command::BrokenSites(args) if args.trace.is_some() && among("seed") => "with --trace",
        Command::Survive(args) if !args.faults.contains(&super::Disruption::Outage) && among("outage") => {
            "without --faults outage"
        }
        Command::Chaos(args) if args.check.is_some() && !among("check json") => "with --check",
        Command::Chaos(args) if args.sweep.is_some() && !among("sweep ignore-syncs bound threads") => "with --sweep",
        Command::Chaos(args)
            if !args.small_disks.is_empty()
                && (among("nodes") || !is_common && !among("small-disks minutes bound")) =>
        {
            "with --small-disks"
        }
        Command::Chaos(args) if args.faults.is_some() && among("minutes") => "with --faults",
        Command::Growth(args) if among(set_by(args.axis)) => "with this --axis",
        Command::Against(_) | Command::Peer(_) if among("shipped-workers") => "on this command",
        Command::Compare(args) if !args.has_peak_rates() && among("backlog") => "with these --tables",
        Command::ScaleOut(args) if args.rate.is_some() && among("cpu") => "with --rate",
        Command::Peer(args) if !args.kind.has_replicas() && among("replicas") => "with this --kind",
        Command::Peer(args) if args.kind != Kind::Redis && among("synced-replicas") => "with this --kind",
        Command::Scale(args) if args.calibrate && among(NOT_CALIBRATED) => "with --calibrate",
        Command::Scale(args) if !args.calibrate && among("tls seed threads patience settle") => "without --calibrate",
        _ => return None,
    };
    Some(when.to_owned())
}

const NOT_IN_WORKLOADS: &str = "batch body queues workers submitters job-duration backlog keep settle";

/// The options of `scale` that describe the modelled cluster or its report, and not the calibration run.
const NOT_CALIBRATED: &str =
    "nodes shards json svg costs running queued jobs-per-day rate queues users replicas one-machine in-flight";

/// The options that `growth` overrides.
fn set_by(axis: Axis) -> &'static str {
    match axis {
        Axis::Shards => "shards",
        Axis::Queued => "jobs phases backlog",
        Axis::Queues => "queues",
        Axis::Body => "body",
        Axis::Sessions => "",
    }
}

#[cfg(test)]
mod tests {
    use crate::args::parse;

    #[test]
    fn only_given_options_without_effect_cause_warnings() {
        for (args, expected) in [
            ("lifecycle --nodes 5 --tls --svg a --hdr b", ""),
            ("lifecycle --login --ca ca.pem", ""),
            ("--shards 4 lifecycle --connect localhost:1", "--shards has no effect on a running cluster"),
            ("latency --context prod --keep", "--keep has no effect on a running cluster"),
            ("latency --ca ca.pem", "--ca has no effect without --connect or --login"),
            ("pages https://localhost/?key=k --ca ca.pem", ""),
            ("pages http://localhost/?key=k --ca ca.pem", "--ca has no effect without an https address"),
            ("soak --tls --keep", "--keep has no effect on `soak`"),
            ("scale --nodes 9 --login", "--login has no effect on `scale`"),
            ("panda --seconds 60", "--seconds has no effect unless --jobs is 0"),
            ("panda --seconds 60 --jobs 0", ""),
            ("growth --axis body --body 99 --jobs 5", "--body has no effect with this --axis"),
            ("chaos --check h --json r --workers 3", "--workers has no effect with --check"),
        ] {
            assert_eq!(parse(args).unwrap().common.invocation.warnings().join("; "), expected, "{args}");
        }
    }
}
