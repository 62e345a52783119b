//! `scale`: how far a cluster can grow and what bounds it, by a formula over the costs of single steps.

mod costs;
mod measure;
mod model;

use crate::args::{Common, Scale};
use crate::harness::picture::{self, Panel};
use crate::harness::report::write_json;
use anyhow::{Result, ensure};
use costs::Costs;
use model::Model;
use serde::Serialize;
use std::collections::BTreeSet;
use std::fmt::Write;

const NODES: [u32; 3] = [10, 100, 1_000];
/// The largest cluster whose measured rate was close to the model's.
const MEASURED_NODES: u32 = 9;
/// All measurements ran on one machine with this many cores.
const MEASURED_CORES: u32 = 2;
const SHARDS: [u16; 2] = [64, 4_095];

#[derive(Serialize)]
struct Report<'a> {
    command: &'static str,
    args: &'a Scale,
    /// The rate that was asked for, jobs per second.
    rate: f64,
    costs: Costs,
    cases: Vec<Case>,
    /// Where the prediction goes beyond what was measured.
    warnings: Vec<String>,
}

#[derive(Serialize)]
struct Case {
    nodes: u32,
    shards: u16,
    /// `None`: the cluster is overloaded even without new jobs.
    highest_jobs_per_s: Option<f64>,
    /// How full each resource of the busiest node is at that rate, the fullest first.
    used: Vec<(&'static str, f64)>,
    used_as_asked: Vec<(&'static str, f64)>,
    memory_gb: f64,
    commit_ms: f64,
    failover_s: f64,
    obstacles: Vec<String>,
}

pub async fn run(common: &Common, args: &Scale) -> Result<bool> {
    if args.calibrate {
        println!("{}", serde_json::to_string_pretty(&measure::costs(common, args).await?)?);
        return Ok(true);
    }
    ensure!(args.workers >= 1.0, "--workers {}: at least one worker is required", args.workers);
    let costs = args.costs.as_deref().map_or_else(|| Ok(Costs::default()), Costs::read)?;
    let report = compute(common, args, costs);
    print!("{}", text(&report));
    report.warnings.iter().for_each(|warning| eprintln!("moso-bench: warning: {warning}"));
    write_json(common, &report)?;
    if let Some(path) = &common.svg {
        picture::write(path, "highest rate by number of nodes", picture::power, &panels(&report))?;
    }
    Ok(true)
}

fn compute<'a>(common: &Common, args: &'a Scale, costs: Costs) -> Report<'a> {
    let nodes = if common.nodes.is_empty() { NODES.as_slice() } else { &common.nodes };
    let shards = if common.shards.is_empty() { SHARDS.as_slice() } else { &common.shards };
    let rate = args.rate.unwrap_or(args.jobs_per_day / 86_400.0);
    let case = |nodes, shards| {
        let model = Model::new(nodes, shards, args, &costs);
        let highest = model.highest_rate();
        Case {
            nodes,
            shards,
            highest_jobs_per_s: highest,
            used: model.used(highest.unwrap_or_default()),
            used_as_asked: model.used(rate),
            memory_gb: model.memory_gb(),
            commit_ms: model.commit_ms(),
            failover_s: model.failover_s(),
            obstacles: model.obstacles(),
        }
    };
    let cases = nodes.iter().flat_map(|&nodes| shards.iter().map(move |&shards| (nodes, shards)));
    let cases = cases.map(|(nodes, shards)| case(nodes, shards)).collect();
    Report { command: "scale", args, rate, costs, cases, warnings: warnings(nodes, args) }
}

fn warnings(nodes: &[u32], args: &Scale) -> Vec<String> {
    let mut warnings = Vec::new();
    if let Some(most) = nodes.iter().max().filter(|most| **most > MEASURED_NODES) {
        warnings.push(format!(
            "the model has matched measurements only up to {MEASURED_NODES} nodes, so do not plan with its rate for {most}"
        ));
    }
    if !args.one_machine || args.cores > MEASURED_CORES {
        warnings.push(format!(
            "the model was checked only with all nodes on one machine of {MEASURED_CORES} cores; measure your own \
             cluster with `moso-bench capacity`"
        ));
    }
    warnings
}

fn text(report: &Report) -> String {
    let Scale { batch, running, queued, cores, memory_gb, disk_mb, line_gbit, .. } = report.args;
    let mut out = format!(
        "batches of {batch}, {running} jobs running, {queued} queued; a node has {cores} cores, {memory_gb} GB, a disk of \
         {disk_mb} MB/s and a network of {line_gbit} Gbit/s\n\n{:>6}{:>7}{:>14}  {:<44}{:>11}{:>8}{:>10}{:>11}\n",
        "nodes",
        "shards",
        "most jobs/s",
        "limited by (part in use)",
        format!("at {:.0}/s", report.rate),
        "GB",
        "commit ms",
        "failover s"
    );
    let part = |&(name, used): &(&str, f64)| format!("{name} {used:.2}");
    for case in &report.cases {
        let Case { nodes, shards, memory_gb, commit_ms, failover_s, .. } = case;
        let highest = case.highest_jobs_per_s.map_or("none".to_owned(), |rate| format!("{rate:.0}"));
        let bounds = case.used.iter().take(2).map(part).collect::<Vec<_>>().join(", ");
        let busiest = 100.0 * case.used_as_asked[0].1;
        // Writing to a string cannot fail.
        let _ = writeln!(
            out,
            "{nodes:>6}{shards:>7}{highest:>14}  {bounds:<44}{busiest:>9.1} %{memory_gb:>8.1}{commit_ms:>10.2}{failover_s:>11.1}"
        );
        for obstacle in &case.obstacles {
            let _ = writeln!(out, "{:15}impossible: {obstacle}", "");
        }
    }
    out
}

fn panels(report: &Report) -> Vec<Panel> {
    let shards: BTreeSet<u16> = report.cases.iter().map(|case| case.shards).collect();
    let panel = |shards| {
        let cases = report.cases.iter().filter(|case| case.shards == shards);
        let points = cases.map(|case| (f64::from(case.nodes).log2(), case.highest_jobs_per_s.unwrap_or_default()));
        Panel::new(format!("{shards} shards, jobs/s"), points)
    };
    shards.into_iter().map(panel).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::args::{self, Command};

    fn parse(args: &str) -> (Common, Scale) {
        let cli = args::parse(&format!("scale {args}")).expect("the arguments are good");
        let Command::Scale(args) = cli.command else { panic!("scale was asked for") };
        (cli.common, *args)
    }

    pub fn args(args: &str) -> Scale {
        parse(args).1
    }

    fn cases(args: &str) -> Vec<Case> {
        let (common, args) = parse(args);
        compute(&common, &args, Costs::default()).cases
    }

    #[test]
    fn predictions_beyond_the_measurements_have_a_warning() {
        let measured = args("--one-machine --cores 2");
        assert!(warnings(&[3, 9], &measured).is_empty());
        assert!(warnings(&[3, 10], &measured)[0].contains("up to 9 nodes"));
        assert!(warnings(&[3], &args(""))[0].contains("one machine"));
    }

    fn highest(args: &str) -> f64 {
        cases(args)[0].highest_jobs_per_s.expect("it carries its idle load")
    }

    #[test]
    fn the_highest_rate_fills_one_resource() {
        let cases = cases("");
        assert_eq!(cases.len(), NODES.len() * SHARDS.len());
        for case in &cases {
            assert!((case.used[0].1 - 1.0).abs() < 1e-6, "{:?}", case.used);
            assert!(case.used_as_asked[0].1 < 0.2 && case.obstacles.is_empty());
        }
    }

    #[test]
    fn every_option_counts() {
        let base = "--nodes 100 --shards 1000";
        let usual = highest(base);
        for option in [
            "--batch 1",
            "--body 16384",
            "--replicas 5",
            "--cores 2",
            "--disk-mb 10",
            "--line-gbit 1",
            "--in-flight 10",
            "--one-machine",
            "--heartbeat 1s --running 1e9",
            "--batch 1 --idle-workers 1e6",
        ] {
            let now = highest(&format!("{base} {option}"));
            assert!(now < usual, "{option}: {now}, without it {usual}");
        }
        let api = |nodes: u32, option: &str| {
            let cases = cases(&format!("--nodes {nodes} --shards 4095 --batch 1 --rate 1e6 {option}"));
            cases[0].used_as_asked.iter().find(|(name, _)| *name == "API threads").expect("it is listed").1
        };
        // On large clusters fewer users make hints more frequent, not cheaper.
        let options =
            [(1_000, "--hint-receivers 16"), (1_000, "--hint-spacing 100ms"), (1_000, "--queues 2"), (10, "--users 0")];
        for (nodes, option) in options {
            assert!(
                api(nodes, option) < api(nodes, ""),
                "{option}: {}, without it {}",
                api(nodes, option),
                api(nodes, "")
            );
        }
        assert!(highest("--nodes 100 --shards 64 --spread-reactors") > highest("--nodes 100 --shards 64"));
        assert!(cases("--latency-us 5000")[0].commit_ms > cases("")[0].commit_ms + 9.0);
    }

    #[test]
    fn impossible_sizes_are_named() {
        let (common, args) = parse("--nodes 10 --running 1e11 --workers 1e9 --memory-gb 1");
        let text = text(&compute(&common, &args, Costs::default()));
        assert!(text.contains("worker sessions per node") && text.contains("GB of memory"), "{text}");
        assert_eq!(cases("--heartbeat 1ms --workers 1e9")[0].highest_jobs_per_s, None);
    }
}
