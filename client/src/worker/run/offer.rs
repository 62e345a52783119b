//! What a worker has free, and how it asks for jobs.

use super::{Run, unix_ms};
use crate::limits::LEASE_WAIT_MAX;
use moso_proto::v1::{LeaseRequest, Resources};
use std::time::Duration;

impl<F> Run<F> {
    /// How many more jobs can run, and with what. `None`: none.
    pub(super) fn free(&self) -> Option<(usize, Resources)> {
        let machine = self.worker.machine;
        let slots = self.worker.slots.unwrap_or(machine.cores.max(1) as usize);
        let slots = slots.checked_sub(self.held.len() - self.prefetch.len()).filter(|free| *free > 0)?;
        if machine == Resources::default() {
            return Some((slots, machine));
        }
        let left = self.held.needs().try_fold(machine, |left, needs| left.without(&needs))?;
        Some((slots, left))
    }

    pub(super) fn request(&self) -> LeaseRequest {
        let (slots, left) = self.free().unwrap_or_default();
        let ahead = self.ahead();
        // Prefetched jobs must only fit the machine one by one. A request for them does not wait, as later jobs may be
        // long.
        let (jobs, left, wait) = match ahead {
            0 => (slots, left, LEASE_WAIT_MAX),
            _ => (ahead, self.worker.machine, Duration::ZERO),
        };
        let asked = &self.worker.request;
        // Nodes of older versions ignore the total.
        let offer = Resources { cores: asked.cores, memory_mib: asked.memory_mib, disk_mib: asked.disk_mib };
        let each = offer.least(left);
        LeaseRequest {
            max_jobs: jobs.min(self.worker.batch) as u32,
            wait_ms: wait.as_millis() as u32,
            cores: each.cores,
            memory_mib: each.memory_mib,
            disk_mib: each.disk_mib,
            total: (ahead == 0 && left != Resources::default()).then_some(left),
            capacity: (left != Resources::default()).then(|| offer.least(self.worker.machine)),
            endings: if left == self.worker.machine { Vec::new() } else { self.held.endings(unix_ms()) },
            ..asked.clone()
        }
    }

    /// Others may fill the disk too, or make room. What running jobs have asked for may not be written yet.
    pub(super) fn measure_disk(&mut self) {
        let Some(free_mib) = self.worker.free_disk.as_ref().and_then(|measure| measure()) else { return };
        let held_mib = self.held.needs().fold(0, |sum: u32, needs| sum.saturating_add(needs.disk_mib));
        let machine = &mut self.worker.machine;
        let most_mib = if held_mib == 0 { u32::MAX } else { machine.disk_mib };
        machine.disk_mib = free_mib.max(1).saturating_add(held_mib).min(most_mib);
    }
}
