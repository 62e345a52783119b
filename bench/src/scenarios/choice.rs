//! `replay --choice`: how long jobs wait in a grid without spare room if each belongs to a site, and if each may run at
//! any.

use crate::args::{Common, Replay};
use crate::harness::measure::histogram::Step;
use crate::harness::outcome::report_on;
use crate::scenarios::replay::{self, Grid};
use anyhow::{Result, ensure};
use moso_bench::workload::Workload;
use rand::seq::SliceRandom;
use rand::{SeedableRng, rngs::StdRng};
use std::sync::Arc;

/// A site has this many times the slots that its jobs keep busy on average.
const ROOM: f64 = 1.5;
/// Minimum reduction of the wait, in percent, that a choice of sites must bring.
const GAIN: f64 = 20.0;

/// Replays the trace twice, and prints how long jobs waited each time.
pub async fn run(common: &Common, args: &Replay) -> Result<bool> {
    ensure!(common.connect.is_empty(), "--choice cannot be used with --connect or --login because it closes queues");
    common.dedicated_cluster("bench")?;
    let mut workload = replay::workload(common, args.trace.as_deref(), args.jobs)?;
    shuffle(&mut workload, common.seed);
    let workload = Arc::new(workload);
    let (mut ok, mut hours) = (true, [0.0; 2]);
    for any in [false, true] {
        let grid = Grid { slots: slots(&workload, args.amplify), any };
        let title = replay::title(args, &workload) + if any { ", any site" } else { ", a site for each job" };
        let measured = report_on(common, &title, async |target| {
            let outcome = replay::command(common, args, target, workload.clone(), Some(grid)).await?;
            hours[usize::from(any)] = outcome.run.latencies.of(Step::Dispatch).mean_s() * args.speedup / 3_600.0;
            Ok(outcome)
        });
        ok &= measured.await?;
    }
    let [own, any] = hours;
    let less = 100.0 * (1.0 - any / own);
    println!(
        "mean wait in the trace's time: {own:.2} h at a job's own site, {any:.2} h with a choice of all: {less:.0} % less"
    );
    Ok(ok && less >= GAIN)
}

/// Gives each job the site of another one.
fn shuffle(workload: &mut Workload, seed: u64) {
    let mut sites: Vec<u16> = workload.records.iter().map(|record| record.site).collect();
    sites.shuffle(&mut StdRng::seed_from_u64(seed));
    workload.records.iter_mut().zip(sites).for_each(|(record, site)| record.site = site);
}

/// Jobs that each site runs at once.
pub fn slots(workload: &Workload, amplify: u32) -> Vec<usize> {
    let mut run_s = vec![0.0; workload.sites.len()];
    workload.records.iter().for_each(|record| run_s[usize::from(record.site)] += f64::from(record.run_s));
    let busy = ROOM * f64::from(amplify) / f64::from(workload.span_s().max(1));
    run_s.into_iter().map(|run_s| (run_s * busy).ceil().max(1.0) as usize).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use moso_bench::workload::draw;

    #[test]
    fn sites_have_room_for_their_work_and_little_more() {
        let mut workload = draw(20_000, 1);
        let before = workload.per_site();
        shuffle(&mut workload, 1);
        assert_eq!(workload.per_site(), before);
        let busy =
            workload.records.iter().map(|record| f64::from(record.run_s)).sum::<f64>() / f64::from(workload.span_s());
        let slots = slots(&workload, 1);
        let all = slots.iter().sum::<usize>() as f64;
        assert!(
            slots.iter().all(|slots| *slots > 0) && all > busy && all < 2.0 * busy + slots.len() as f64,
            "{all} {busy}"
        );
    }
}
