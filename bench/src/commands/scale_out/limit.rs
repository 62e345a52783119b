//! Finds out what kept a cluster's rate from being higher.

use crate::driver::report::Report;
use serde::Serialize;
use std::fmt;

/// The share from which a resource counts as exhausted. Work arrives in bursts, so it queues before the mean is 100 %.
const FULL: f64 = 0.9;

/// What was used during the measurement. Shares are between 0 and 1.
#[derive(Debug, Serialize)]
pub struct Use {
    budget: Option<f64>,
    busiest_budget: Option<f64>,
    generator_cores: f64,
    /// Includes other programs.
    machine: f64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Limit {
    Rate,
    Budget,
    Machine,
    Generator,
    BusiestNode,
    Latency,
}

impl Use {
    /// `budget` is the number of cores that each node may use.
    pub fn of(report: &Report, node_cores: Vec<f64>, budget: Option<f64>) -> Use {
        let (from, to) = (report.period[0], report.readings.last().unwrap_or(&report.period[1]));
        let generator_cores = (to.used.clients_cpu_s - from.used.clients_cpu_s) / to.seconds;
        let (busy, all) =
            (to.machine.busy_ticks - from.machine.busy_ticks, to.machine.all_ticks - from.machine.all_ticks);
        // In a container, the cores that this run may use can be exhausted while the machine has idle ones.
        let (cores, permitted) =
            (node_cores.iter().sum::<f64>(), std::thread::available_parallelism().map_or(1, usize::from));
        Use {
            budget: budget.map(|budget| cores / node_cores.len() as f64 / budget),
            busiest_budget: budget.map(|budget| node_cores.iter().copied().fold(0.0, f64::max) / budget),
            generator_cores,
            machine: (busy as f64 / all as f64).max((cores + generator_cores) / permitted as f64),
        }
    }

    pub fn limit(&self, has_reached_rate: bool, generator_threads: usize) -> Limit {
        let causes = [
            (has_reached_rate, Limit::Rate),
            (self.budget >= Some(FULL), Limit::Budget),
            (self.machine >= FULL, Limit::Machine),
            (self.generator_cores >= FULL * generator_threads as f64, Limit::Generator),
            (self.busiest_budget >= Some(FULL), Limit::BusiestNode),
        ];
        causes.into_iter().find(|cause| cause.0).map_or(Limit::Latency, |cause| cause.1)
    }
}

impl fmt::Display for Use {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some((mean, busiest)) = self.budget.zip(self.busiest_budget) {
            write!(f, "{:.0} % of the budget (busiest node {:.0} %), ", 100.0 * mean, 100.0 * busiest)?;
        }
        write!(f, "generator {:.2} cores, machine {:.0} % busy", self.generator_cores, 100.0 * self.machine)
    }
}

impl Limit {
    pub fn describe(self) -> &'static str {
        match self {
            Limit::Rate => "--rate",
            Limit::Budget => "the budget",
            Limit::Machine => "THE MACHINE (stop other programs, or lower --cpu or --rate)",
            Limit::Generator => "THE GENERATOR (raise --threads)",
            Limit::BusiestNode => "the budget of the busiest node",
            Limit::Latency => "LATENCY (raise --submitters and --workers, or use a faster disk)",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unused_budget_is_explained() {
        for (mean, busiest, machine, generator_cores, expected) in [
            (0.97, 1.0, 0.95, 0.3, Limit::Budget),
            (0.7, 1.0, 0.95, 0.3, Limit::Machine),
            (0.7, 0.8, 0.5, 1.9, Limit::Generator),
            (0.7, 1.0, 0.5, 0.3, Limit::BusiestNode),
            (0.7, 0.8, 0.5, 0.3, Limit::Latency),
        ] {
            let used = Use { budget: Some(mean), busiest_budget: Some(busiest), machine, generator_cores };
            assert_eq!([false, true].map(|has_reached_rate| used.limit(has_reached_rate, 2)), [expected, Limit::Rate]);
        }
    }
}
