//! The options that select a workload and vary its mix.

use anyhow::{Context, Result, ensure};
use clap::{Args, ValueEnum};
use serde::Serialize;
use std::collections::BTreeMap;

/// Each running job is a task in the generator's memory.
const SLOTS_MAX: u32 = 1_000_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Workload {
    /// The background jobs of a web service, through the typed API
    Service,
    /// The batch work of an experiment, with 1,400 users and 200,000 running jobs
    Grid,
}

#[derive(Clone, Debug, Args)]
pub struct WorkloadArgs {
    /// Run a realistic mix of users, jobs and failures on a new local cluster with TLS and 64 shards
    #[arg(long, value_enum, ignore_case = true)]
    pub workload: Option<Workload>,
    /// Change properties of the workload, such as unique=50%,users=8; an unknown name lists them all
    #[arg(long, value_name = "NAME=VALUE", value_delimiter = ',', requires = "workload")]
    pub mix: Vec<String>,
}

impl WorkloadArgs {
    pub fn mix(&self) -> Result<Option<Mix>> {
        self.workload.map(|workload| Mix::new(workload, &self.mix)).transpose()
    }
}

/// The properties of a workload. Those that belong only to the other workload are zero.
#[derive(Clone, Debug)]
pub struct Mix {
    pub workload: Workload,
    pub users: u32,
    pub queues: u32,
    pub workers: u32,
    pub slots: u32,
    /// The part of the attempts that fail and are repeated automatically.
    pub failures: f64,
    /// The part of the jobs that fail permanently.
    pub permanent: f64,
    pub service: ServiceMix,
    pub grid: GridMix,
}

#[derive(Clone, Debug, Default)]
pub struct ServiceMix {
    pub clients: u32,
    pub kinds: u32,
    pub unique: f64,
    pub awaited: f64,
    pub delayed: f64,
    pub large_results: f64,
}

#[derive(Clone, Debug, Default)]
pub struct GridMix {
    pub shares: u32,
    pub priorities: u32,
    pub memory_sizes: u32,
    pub largest_task: u32,
    /// The number of jobs that are submitted by mistake.
    pub mistake: u32,
    pub multicore: f64,
    pub dependent: f64,
    pub arrays: f64,
    pub killed: f64,
    pub retried: f64,
}

/// A property of a mix, and its maximum.
enum Property<'a> {
    Count(&'a mut u32, u32),
    Part(&'a mut f64, f64),
}

impl Property<'_> {
    fn set(&mut self, text: &str) -> Result<()> {
        match self {
            Property::Count(count, max) => {
                let value = text.parse().ok().filter(|value| (1..=*max).contains(value));
                **count = value.with_context(|| format!("expected a whole number from 1 to {max}"))?;
            }
            Property::Part(part, max) => {
                let (number, whole) = text.strip_suffix('%').map_or((text, 1.0), |percent| (percent.trim(), 100.0));
                let value = number.parse().ok().map(|value: f64| value / whole);
                **part = value.filter(|value| (0.0..=*max).contains(value)).with_context(|| {
                    format!("expected a percentage from 0% to {}%, or a fraction such as 0.3", *max * 100.0)
                })?;
            }
        }
        Ok(())
    }
}

impl Mix {
    /// Returns the standard mix of a workload, with changes of the form `NAME=VALUE`.
    pub fn new(workload: Workload, changes: &[String]) -> Result<Mix> {
        let mut mix = Mix::standard(workload);
        let known = mix.values().iter().map(|(name, value)| format!("{name}={value}")).collect::<Vec<_>>().join(", ");
        for change in changes.iter().filter(|change| !change.trim().is_empty()) {
            let (name, value) = change.split_once('=').unwrap_or((change, ""));
            let name = name.trim().to_lowercase().replace('_', "-");
            let mut properties = mix.properties();
            let property = properties.get_mut(&*name).with_context(|| {
                format!("--mix {change:?}: the properties of this workload, with their standard values, are {known}")
            })?;
            property.set(value.trim()).with_context(|| format!("--mix {change:?}"))?;
        }
        let Mix { workers, queues, users, .. } = mix;
        match workload {
            Workload::Service => {
                let kinds = mix.service.kinds;
                ensure!(kinds >= queues, "--mix: each of the {queues} queues needs a kind, but kinds is {kinds}");
                // Each user has a token, and therefore a client.
                mix.service.clients = mix.service.clients.max(users);
            }
            Workload::Grid => {
                ensure!(
                    workers >= queues,
                    "--mix: each of the {queues} queues needs a worker, but workers is {workers}"
                );
                mix.grid.shares = mix.grid.shares.min(users);
            }
        }
        let slots = mix.all_slots();
        ensure!(
            slots <= SLOTS_MAX,
            "--mix: the workers have {slots} slots, but one generator runs at most {SLOTS_MAX}"
        );
        Ok(mix)
    }

    fn standard(workload: Workload) -> Mix {
        match workload {
            Workload::Service => Mix {
                workload,
                users: 3,
                queues: 4,
                workers: 8,
                slots: 64,
                failures: 0.02,
                permanent: 0.002,
                service: ServiceMix {
                    clients: 8,
                    kinds: 40,
                    unique: 0.3,
                    awaited: 0.1,
                    delayed: 0.05,
                    large_results: 0.01,
                },
                grid: GridMix::default(),
            },
            Workload::Grid => Mix {
                workload,
                users: 1_400,
                queues: 100,
                workers: 2_000,
                slots: 100,
                failures: 0.05,
                permanent: 0.01,
                service: ServiceMix::default(),
                grid: GridMix {
                    shares: 10,
                    priorities: 5,
                    memory_sizes: 6,
                    largest_task: 10_000,
                    mistake: 1_000_000,
                    multicore: 0.5,
                    dependent: 0.1,
                    arrays: 0.5,
                    killed: 0.05,
                    retried: 0.05,
                },
            },
        }
    }

    fn properties(&mut self) -> BTreeMap<&'static str, Property<'_>> {
        use Property::{Count, Part};
        let Mix { service, grid, .. } = self;
        let mut all = BTreeMap::from([
            ("workers", Count(&mut self.workers, 10_000)),
            ("slots", Count(&mut self.slots, 10_000)),
            ("failures", Part(&mut self.failures, 0.5)),
            ("permanent", Part(&mut self.permanent, 1.0)),
        ]);
        match self.workload {
            Workload::Service => all.extend([
                // A node accepts 2,048 connections from one address.
                ("users", Count(&mut self.users, 1_500)),
                ("clients", Count(&mut service.clients, 1_500)),
                ("queues", Count(&mut self.queues, 256)),
                ("kinds", Count(&mut service.kinds, 256)),
                ("unique", Part(&mut service.unique, 1.0)),
                ("awaited", Part(&mut service.awaited, 1.0)),
                ("delayed", Part(&mut service.delayed, 1.0)),
                ("large-results", Part(&mut service.large_results, 1.0)),
            ]),
            Workload::Grid => all.extend([
                ("users", Count(&mut self.users, 100_000)),
                ("queues", Count(&mut self.queues, 1_000)),
                ("shares", Count(&mut grid.shares, 100)),
                ("priorities", Count(&mut grid.priorities, 100)),
                ("memory-sizes", Count(&mut grid.memory_sizes, 100)),
                ("largest-task", Count(&mut grid.largest_task, 100_000)),
                ("mistake", Count(&mut grid.mistake, 10_000_000)),
                ("multicore", Part(&mut grid.multicore, 1.0)),
                ("dependent", Part(&mut grid.dependent, 0.5)),
                ("arrays", Part(&mut grid.arrays, 1.0)),
                ("killed", Part(&mut grid.killed, 0.5)),
                ("retried", Part(&mut grid.retried, 0.5)),
            ]),
        }
        all
    }

    /// The value of each property that `--mix` can change.
    pub fn values(&self) -> BTreeMap<&'static str, f64> {
        let value = |property: Property<'_>| match property {
            Property::Count(count, _) => f64::from(*count),
            Property::Part(part, _) => *part,
        };
        self.clone().properties().into_iter().map(|(name, property)| (name, value(property))).collect()
    }

    pub fn all_slots(&self) -> u32 {
        self.workers * self.slots
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_affects_only_its_property() {
        let mut expected = Mix::standard(Workload::Service).values();
        expected.insert("large-results", 0.5);
        for change in ["large-results=0.5", " Large_Results = 50 % "] {
            assert_eq!(Mix::new(Workload::Service, &[change.into()]).unwrap().values(), expected);
        }
    }

    #[test]
    fn a_wrong_change_is_refused_with_the_alternatives() {
        for (change, remedy) in [
            ("unique=1", "users=1400"),
            ("arrays=30", "0% to 100%"),
            ("arrays=NaN", "0% to 100%"),
            ("users=0", "from 1 to"),
            ("users", "whole number"),
            ("workers=5", "100 queues needs a worker"),
            ("slots=10000", "at most 1000000"),
        ] {
            let error = format!("{:#}", Mix::new(Workload::Grid, &[change.into()]).unwrap_err());
            assert!(error.contains(remedy), "{change}: {error}");
        }
    }
}
