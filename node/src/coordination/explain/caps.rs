//! Says which cap holds a job back.

use super::gate;
use crate::shared_state::dispatch::Accounting;
use moso_proto::object::Subject;
use moso_proto::v1::{Gate, WaitCause};
use moso_queue::ClassKey;
use moso_queue::dispatch::caps::Capped;
use moso_queue::meta::QueueEntry;

pub(super) fn cap_gate(
    (capped, cap): (Capped, u64),
    class: &ClassKey,
    is_leased: bool,
    accounting: &Accounting,
    queue: &QueueEntry,
) -> Gate {
    let (usage, needs) = (accounting.usage(), capped.cost(class));
    let whose = |name: &str| Subject::of_key(name).to_string();
    let of_jobs = |whose: String, running: u64| {
        format!("{whose} may run {cap} jobs at once and is running {running}; an operator can change max_running")
    };
    let (name, used, text) = match &capped {
        Capped::Queue(id) => {
            let running = usage.queue_leased.get(id).copied().unwrap_or(0);
            ("queue cap", running, of_jobs(format!("queue {}", queue.name), running))
        }
        Capped::User(name) | Capped::Starts(name) => match (Subject::of_key(name), usage.of(name).jobs) {
            (Subject::Limit(limit), running) => (
                "limit",
                running,
                format!(
                    "{running} jobs are using {limit}, which allows at most {cap}; an operator can raise the limit"
                ),
            ),
            (Subject::Group(_), running) => ("group cap", running, of_jobs(whose(name), running)),
            (_, running) => ("user cap", running, of_jobs(whose(name), running)),
        },
        Capped::Gpus(name) | Capped::WaitingForGpus(name, _) => {
            let (whose, used) = (whose(name), usage.of(name).gpus);
            let outlook = if needs > cap { ", so it will never start" } else { "" };
            let text = format!(
                "{whose} may use {cap} GPUs at once and is using {used}; this job needs {needs}{outlook}. \
                 An operator can change max_gpus"
            );
            ("GPU cap", used, text)
        }
        Capped::Cores(name) | Capped::Waiting(name, _) => {
            let (whose, used) = (whose(name), usage.of(name).cores);
            let text = match needs > cap {
                true => format!(
                    "it needs {needs} cores, but {whose} may use only {cap} at once, so it will never start; \
                     request fewer with `moso task change --cores`, or ask an operator to raise max_cores"
                ),
                false => format!(
                    "{whose} may use {cap} cores at once and is using {used}; this job needs {needs}, and takes \
                     turns with jobs of other sizes. An operator can change max_cores"
                ),
            };
            (if Subject::of_key(name).is_group() { "group cores" } else { "user cores" }, used, text)
        }
    };
    gate(name, WaitCause::Cap, is_leased || used + needs <= cap, text)
}
