//! Which options have no effect in a run, and are therefore refused.

use super::{Cli, Command, Disruption, Part, Plant};

const RUNNING_CLUSTER: &str = "connect login context ca token-file";
const LOCAL_CLUSTER: &str = "nodes shards data tls production keep";

/// If an option has no effect, returns the end of the sentence "it has no effect".
pub fn lacking(cli: &Cli, command: &str, option: &str, is_common: bool) -> Option<String> {
    let among = |options: &str| options.split(' ').any(|one| one == option);
    let (is_running, has_workload) =
        (!cli.common.connect.is_empty() || cli.common.uses_login(), cli.command.has_workload());
    let is_unused = match command {
        "merge" => is_common && !among("json hdr"),
        "cleanup" => among("json svg hdr seed settle plant keep"),
        "chaos" => among("keep hdr"),
        "counts" => among("tls production svg"),
        "scale-out" => among("nodes data keep svg hdr tls"),
        "compare" => among("nodes keep svg hdr tls"),
        "survive" => among("hdr"),
        _ => false,
    };
    let when = match &cli.command {
        _ if is_unused => &format!("on `{command}`"),
        Command::Chaos(_)
        | Command::Compare(_)
        | Command::Counts(_)
        | Command::ScaleOut(_)
        | Command::Soak(_)
        | Command::Survive(_)
            if among(RUNNING_CLUSTER) =>
        {
            &format!("on `{command}`, which starts its own cluster")
        }
        _ if has_workload && among(RUNNING_CLUSTER) => "with --workload, which starts its own cluster",
        _ if has_workload && among("keep tls batch body queues workers slots submitters job-duration backlog") => {
            "with --workload"
        }
        _ if is_running && (among(LOCAL_CLUSTER) || among("kill-every failover")) => "on a running cluster",
        _ if !is_running && among("ca token-file fronts") => "without --connect or --login",
        _ if command != "soak" && cli.common.plant.contains(&Plant::Ageing) && among("plant") => {
            "with `ageing` outside `soak`"
        }
        Command::Panda(args) if args.jobs > 0 && among("seconds") => "unless --jobs is 0",
        Command::Panda(args) if args.jobs == 0 && among("pilots") => "with --jobs 0",
        Command::Panda(args) if args.running == 0 && among("heartbeat") => "without --running",
        Command::Panda(args) if args.idle_pilots == 0 && among("idle-every") => "without --idle-pilots",
        Command::Survive(args) if !args.faults.contains(&Disruption::Outage) && among("outage") => {
            "without --faults outage"
        }
        Command::Chaos(args) if args.check.is_some() && !among("check json") => "with --check",
        Command::Chaos(args) if args.sweep.is_some() && !among("sweep sweep-from ignore-syncs bound threads") => {
            "with --sweep"
        }
        Command::Chaos(args)
            if !args.small_disks.is_empty()
                && (among("nodes") || !is_common && !among("small-disks minutes bound")) =>
        {
            "with --small-disks"
        }
        Command::Chaos(args) if args.faults.is_some() && among("minutes") => "with --faults",
        Command::Chaos(args) if args.zones.is_none() && among("failover-max") => "without --zones",
        Command::Compare(args) if !args.has(Part::Service) && among("mix") => "with these --tables",
        Command::Compare(args) if !args.has(Part::Single) && !args.has(Part::Batches) && among("backlog") => {
            "with these --tables"
        }
        Command::Compare(args) if args.tables == [Part::Commands] && among("seconds plant") => "with these --tables",
        Command::Compare(args) if args.jobs.is_some() && among("seconds") => "with --jobs",
        Command::ScaleOut(args) if args.rate.is_some() && among("cpu") => "with --rate",
        _ => return None,
    };
    Some(when.to_owned())
}

#[cfg(test)]
mod tests {
    use crate::args::parse;

    #[test]
    fn only_given_options_without_effect_are_refused() {
        for (args, expected) in [
            ("lifecycle --nodes 5 --tls --svg a --hdr b --shipped-workers", ""),
            ("lifecycle --login --ca ca.pem", ""),
            ("--shards 4 lifecycle --connect localhost:1", "--shards has no effect on a running cluster"),
            ("latency --context prod --keep", "--keep has no effect on a running cluster"),
            ("replay --login --kill-every 1s", "--kill-every has no effect on a running cluster"),
            ("running --login --failover", "--failover has no effect on a running cluster"),
            ("latency --ca ca.pem", "--ca has no effect without --connect or --login"),
            ("soak --login", "--login has no effect on `soak`, which starts its own cluster"),
            ("chaos --connect localhost:1", "--connect has no effect on `chaos`, which starts its own cluster"),
            ("capacity --workload grid --login", "--login has no effect with --workload, which starts its own cluster"),
            ("soak --workload grid --batch 5", "--batch has no effect with --workload"),
            ("panda --seconds 60", "--seconds has no effect unless --jobs is 0"),
            ("panda --seconds 60 --jobs 0", ""),
            ("merge a --seed 2", "--seed has no effect on `merge`"),
            ("chaos --sweep 1 --sweep-from 9", ""),
            ("chaos --check h --json r --workers 3", "--workers has no effect with --check"),
        ] {
            let refusal = parse(args).err().map(|error| error.to_string()).unwrap_or_default();
            assert_eq!(refusal.trim_start_matches("error: ").trim_end_matches(": leave it out\n"), expected, "{args}");
        }
    }
}
