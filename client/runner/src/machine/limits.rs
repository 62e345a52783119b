//! What a worker offers: the least of its settings and of what it is allowed.

use moso_client::v1::Resources;

/// The resources that the caller has set. `None`: those of the machine.
#[derive(Clone, Copy, Debug, Default)]
pub struct Limits {
    pub slots: Option<u32>,
    pub cores: Option<u32>,
    pub memory_mib: Option<u32>,
    pub disk_mib: Option<u32>,
    pub gpus: Option<u32>,
}

impl Limits {
    /// What each job may use, and what all may use together. 0: not limited. `allowed`: what an allocation or a control
    /// group grants, which no setting exceeds.
    pub fn offers(self, machine: Resources, allowed: Resources) -> (Resources, Resources) {
        let Limits { slots, cores, memory_mib, disk_mib, .. } = self;
        // A batch system may count cores in its own way.
        let or = |allowed: u32, own: u32| if allowed == 0 { own } else { allowed };
        let found = Resources { cores: or(allowed.cores, machine.cores), ..machine.least(allowed) };
        let Some(slots) = slots else {
            let all = Resources {
                cores: cores.unwrap_or(found.cores),
                memory_mib: memory_mib.unwrap_or(found.memory_mib),
                disk_mib: disk_mib.unwrap_or(found.disk_mib),
            };
            return (Resources::default(), all.least(allowed));
        };
        let each = Resources {
            cores: cores.unwrap_or(found.cores.max(slots)),
            memory_mib: memory_mib.unwrap_or(0),
            disk_mib: disk_mib.unwrap_or(0),
        };
        let all = Resources {
            cores: 0,
            memory_mib: memory_mib.map_or(found.memory_mib, |_| allowed.memory_mib),
            disk_mib: disk_mib.map_or(found.disk_mib, |_| 0),
        };
        (each.least(Resources { cores: allowed.cores, ..Resources::default() }), all)
    }

    /// The memory that the caller has set, for all jobs together.
    pub fn total_memory(self) -> Resources {
        let memory_mib = self.memory_mib.unwrap_or(0).saturating_mul(self.slots.unwrap_or(1));
        Resources { memory_mib, ..Resources::default() }
    }

    /// The GPUs to offer. Outside an allocation, the caller may know of some that were not found.
    pub fn gpus(self, mut found: Vec<String>, is_in_allocation: bool) -> Vec<String> {
        match self.gpus {
            Some(count) if found.is_empty() && !is_in_allocation => {
                return (0..count).map(|at| at.to_string()).collect();
            }
            Some(count) if count as usize > found.len() => {
                tracing::warn!("{count} GPUs were requested, but only {} are available to this worker", found.len());
            }
            Some(count) => found.truncate(count as usize),
            None => {}
        }
        found
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slots_are_counted_instead_of_cores() {
        let of = |cores, memory_mib, disk_mib| Resources { cores, memory_mib, disk_mib };
        let machine = of(4, 8_000, 50_000);
        let offers = |slots, cores, memory_mib, disk_mib| {
            Limits { slots, cores, memory_mib, disk_mib, gpus: None }.offers(machine, of(0, 0, 0))
        };
        assert_eq!(offers(None, None, None, None), (of(0, 0, 0), machine));
        assert_eq!(offers(None, Some(2), Some(1_024), Some(0)), (of(0, 0, 0), of(2, 1_024, 0)));
        assert_eq!(offers(Some(8), None, None, None), (of(8, 0, 0), of(0, 8_000, 50_000)));
        assert_eq!(offers(Some(8), Some(1), Some(1_024), None), (of(1, 1_024, 0), of(0, 0, 50_000)));
    }

    #[test]
    fn no_setting_exceeds_an_allocation() {
        let of = |cores, memory_mib| Resources { cores, memory_mib, disk_mib: 0 };
        let offers = |slots, cores, memory_mib| {
            Limits { slots, cores, memory_mib, ..Limits::default() }.offers(of(2, 8_000), of(4, 1_000))
        };
        assert_eq!(offers(None, None, None).1, of(4, 1_000));
        assert_eq!(offers(None, Some(64), Some(0)).1, of(4, 1_000));
        assert_eq!(offers(None, Some(1), Some(500)).1, of(1, 500));
        assert_eq!(offers(Some(8), None, Some(500)), (of(4, 500), of(0, 1_000)));
        let three = Limits { gpus: Some(3), ..Limits::default() };
        assert_eq!(
            [
                three.gpus(vec![], true).len(),
                three.gpus(vec!["7".into()], false).len(),
                three.gpus(vec![], false).len()
            ],
            [0, 1, 3]
        );
    }
}
