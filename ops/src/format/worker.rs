//! A worker's state, place and resources.

use super::text;
use moso_proto::counts::{self, Counts};
use moso_proto::v1::{Resources, WorkerView};

pub fn state(worker: &WorkerView) -> &'static str {
    match &worker.status {
        _ if worker.silent => "silent",
        Some(status) if status.draining => "draining",
        _ => "connected",
    }
}

/// `2 GPUs, 1 of fpga`.
pub fn counted(all: &Counts) -> String {
    all.iter().map(|(name, count)| counts::text(name, *count)).collect::<Vec<_>>().join(", ")
}

fn room(Resources { cores, memory_mib, .. }: Resources, counts: Option<&Counts>) -> String {
    let cores = (cores > 0).then(|| text::cores(cores));
    let memory = (memory_mib > 0).then(|| text::bytes(u64::from(memory_mib) << 20));
    let counts = counts.map(counted).filter(|text| !text.is_empty());
    cores.into_iter().chain(memory).chain(counts).collect::<Vec<_>>().join(", ")
}

/// What it has while it runs no jobs.
pub fn offer(worker: &WorkerView) -> String {
    room(worker.capacity.unwrap_or_default(), worker.status.as_ref().map(|status| &status.counts))
}

/// What its jobs leave. Empty: it does not say.
pub fn free(worker: &WorkerView) -> String {
    let Some(status) = worker.status.as_ref().filter(|_| !worker.silent) else { return String::new() };
    status.free.map_or_else(|| "nothing".to_owned(), |free| room(free, Some(&status.free_counts)))
}

/// Until it gives its jobs back. Empty: it has no end.
pub fn time_left(worker: &WorkerView) -> String {
    let left_s = worker.status.as_ref().and_then(|status| status.remaining_s).filter(|_| !worker.silent);
    left_s.map(|left| text::span_ms(u64::from(left.max(1)) * 1_000)).unwrap_or_default()
}

/// `Slurm 812`. Empty: it runs in none.
pub fn batch_job(worker: &WorkerView) -> String {
    let found = worker.status.as_ref().and_then(|status| status.allocation.as_ref());
    found.map(|found| format!("{} {}", found.system, found.id)).unwrap_or_default()
}
