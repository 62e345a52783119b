//! Says whether a worker fits a job, or what all of them lack.

use crate::shared_state::dispatch::Accounting;
use crate::shared_state::offers::Workers;
use moso_proto::call::python_of;
use moso_proto::v1::WaitCause;
use moso_proto::{Requirement, body_type, counts, pilot};
use moso_queue::ClassKey;
use moso_queue::dispatch::filter::{Mismatch, WorkerOffer};
use moso_queue::dispatch::pick::offer_at;
use moso_queue::meta::QueueEntry;
use moso_queue::records::site_needs::SiteNeed;

/// The workers that asked for work recently.
pub(super) struct Fitting {
    pub waiting: u64,
    /// Of those that can run the body.
    offers: Vec<WorkerOffer>,
    /// Time since a fitting worker asked, ms; or else the last condition that any worker fails. `None`: there are no
    /// workers.
    pub best: Result<u64, Option<Mismatch>>,
    /// What the provisioners say whose workers would fit. `None`: there are none.
    pub coming: Option<String>,
}

impl Fitting {
    pub fn new(workers: &[Workers], queue: &QueueEntry, class: &ClassKey, now_ms: u64) -> Self {
        let seen = workers.iter().flat_map(|workers| &workers.offers);
        let seen = seen.filter_map(|(offer, age_ms)| Some((offer_at(queue, offer.clone(), now_ms)?, *age_ms)));
        let mut seen: Vec<(WorkerOffer, u64)> = seen.collect();
        // A closed storage concerns all pilots, so earlier requests say nothing.
        let closed = seen.iter().filter(|(offer, _)| offer.closed_for(class).is_some());
        if let Some(closed_ms) = closed.map(|(_, age_ms)| *age_ms).min() {
            seen.retain(|(_, age_ms)| *age_ms <= closed_ms);
        }
        let (coming, unfit) = provisioned(workers, queue, class, now_ms);
        if !unfit.is_empty() {
            // No more will come like those that have asked, so only the time counts that these still have.
            seen.retain_mut(|(offer, age_ms)| {
                let had_s = offer.remaining_s;
                offer.remaining_s = had_s.saturating_sub((*age_ms / 1_000) as u32);
                had_s == 0 || offer.remaining_s > 0
            });
        }
        seen.extend(unfit.into_iter().map(|offer| (offer, 0)));
        // The resources that the operator declared for the queue's workers.
        let (declared, run_s) = (WorkerOffer::declared(queue, class), queue.site.run_s(class));
        if seen.is_empty() && (declared.mismatch_for(class, run_s).is_some() || queue.site.refuses(class, queue.id)) {
            let body_types = [(*class.body_type).into()].into();
            seen = vec![(WorkerOffer { body_types, ..declared }, 0)];
        }
        for (offer, _) in &mut seen {
            let limits = offer.limits_at(queue, class);
            if offer.can_run(class) && limits.mismatch_for(class, run_s).is_some() {
                *offer = WorkerOffer { body_types: offer.body_types.clone(), ..limits };
            }
        }
        let mismatch = |(offer, _): &(WorkerOffer, u64)| offer.mismatch_at(queue, class);
        let latest = seen.iter().filter(|offer| mismatch(offer).is_none()).map(|(_, age_ms)| *age_ms).min();
        let failed = || seen.iter().filter_map(mismatch).max_by_key(|filter| *filter as u8);
        Fitting {
            waiting: workers.iter().map(|workers| workers.waiting).sum(),
            coming,
            best: latest.ok_or_else(failed),
            offers: seen.into_iter().map(|(offer, _)| offer).filter(|offer| offer.can_run(class)).collect(),
        }
    }

    /// Why no worker takes the job, if none does.
    pub fn cause(&self) -> WaitCause {
        match self.best {
            Ok(_) | Err(None) => WaitCause::NoWorkers,
            Err(Some(Mismatch::Owner)) => WaitCause::ForeignWorkers,
            Err(Some(Mismatch::Site | Mismatch::Policy)) => WaitCause::SiteRules,
            Err(Some(Mismatch::Storage | Mismatch::Unreadable | Mismatch::Destination)) => WaitCause::StorageClosed,
            Err(Some(_)) => WaitCause::NoFittingWorker,
        }
    }

    pub fn text(&self, queue: &QueueEntry, class: &ClassKey, accounting: &Accounting) -> String {
        let (name, run_s) = (&queue.name, queue.site.run_s(class));
        let failed = match self.best {
            Err(_) if self.coming.is_some() => {
                return format!("`moso provision` is starting suitable workers for {name}");
            }
            Ok(_) if self.waiting > 0 => return format!("{} requests for work are waiting at {name}", self.waiting),
            Ok(age_ms) => return format!("a suitable worker asked {name} for work {} s ago", age_ms / 1_000),
            Err(None) => {
                let running = accounting.usage().queue_leased.get(&queue.id).copied().unwrap_or(0);
                return format!(
                    "no workers have asked {name} for work in the last hour (jobs running there: {running}); start \
                     one with `moso worker --queue {name}`"
                );
            }
            Err(Some(failed)) => failed,
        };
        let most = |value: fn(&WorkerOffer) -> u32| {
            let offers = self.offers.iter().filter(|offer| offer.mismatch_for(class, run_s) == Some(failed));
            offers.map(value).max().unwrap_or(0)
        };
        let needs = match failed {
            Mismatch::Body if *class.body_type == *pilot::BODY_TYPE => {
                "is a pilot, which PanDA jobs require".to_owned()
            }
            Mismatch::Body if body_type::PROCESSES.contains(&&*class.body_type) => {
                format!("runs commands or Python calls; start one with `moso worker --queue {name}`")
            }
            Mismatch::Body => format!("supports the job body type {:?}", class.body_type),
            Mismatch::Cores => format!("offers {} cores; the largest has {}", class.cores, most(|o| o.cores)),
            Mismatch::Memory => {
                let most = grouped(most(|o| o.memory_mib));
                format!("offers {} MiB of memory; the largest has {most}", grouped(class.memory_mib))
            }
            Mismatch::Disk => {
                let most = grouped(most(|o| o.disk_mib));
                format!("offers {} MiB of disk; the largest has {most}", grouped(class.disk_mib))
            }
            Mismatch::Count => self.lacking_count(class),
            Mismatch::Time => {
                let most = grouped(most(|o| o.remaining_s));
                format!("has {} s of run time left; the longest remaining time is {most} s", grouped(run_s))
            }
            Mismatch::ResourceType => format!("accepts jobs of resource type {}", class.resource_type),
            Mismatch::Tags => self.lacking_tags(class),
            Mismatch::Label => format!("accepts jobs with the label {}", class.label),
            Mismatch::Owner => return self.of_others(name, class, run_s),
            Mismatch::Site => return lacking_feature(queue, class),
            Mismatch::Policy => return format!("the fairsharepolicy of {name} gives such jobs a share of 0%"),
            Mismatch::Storage => return format!("the storage of {name} is closed for writing in Rucio"),
            Mismatch::Unreadable => return format!("the storage of {name} is closed for reading in Rucio"),
            Mismatch::Destination => {
                let storage = self.offers.iter().find_map(|offer| offer.closed_destination(class)).unwrap_or_default();
                return format!("the destination {storage} is closed for writing in Rucio");
            }
            Mismatch::TooSmall => "accepts pool jobs that need less than the queue's minrss or mintime".to_owned(),
        };
        let has_enough = |offer: &WorkerOffer| match failed {
            Mismatch::Memory => offer.memory_mib >= class.memory_mib,
            Mismatch::Disk => offer.disk_mib >= class.disk_mib,
            Mismatch::Time => offer.remaining_s >= run_s,
            _ => false,
        };
        let others = if self.offers.iter().any(has_enough) {
            " (not counting workers that fail another requirement)"
        } else {
            ""
        };
        format!("no worker at {name} {needs}{others}")
    }

    fn of_others(&self, queue: &str, class: &ClassKey, run_s: u32) -> String {
        let others = self.offers.iter().filter(|offer| offer.mismatch_for(class, run_s) == Some(Mismatch::Owner));
        let others = Vec::from_iter(others.map(|offer| &*offer.owner).collect::<std::collections::BTreeSet<_>>());
        format!(
            "the suitable workers at {queue} run only the jobs of {}, not those of {}: start your own with `moso worker \
             --queue {queue}`, or ask an operator for one with --isolate",
            others.join(", "),
            class.owner
        )
    }

    fn lacking_count(&self, class: &ClassKey) -> String {
        let short = self.offers.iter().filter(|offer| offer.mismatch(class) == Some(Mismatch::Count));
        let lacks = short.filter_map(|offer| offer.lacks(class).map(|need| (counts::get(&offer.counts, need.0), need)));
        let (most, (name, count)) = lacks.max().unwrap_or_default();
        format!("offers {}; the largest has {most}", counts::text(name, count))
    }

    fn lacking_tags(&self, class: &ClassKey) -> String {
        let has_runtime =
            |offer: &WorkerOffer| offer.tags.iter().any(|tag| Requirement::of_tag(tag) == Requirement::Containers);
        let required = class.requirements();
        let offered = || self.offers.iter().flat_map(|offer| &offer.tags).filter_map(|tag| python_of(tag));
        if let Some(python) = required.python().filter(|own| offered().all(|other| other != *own)) {
            let others =
                offered().collect::<std::collections::BTreeSet<_>>().into_iter().collect::<Vec<_>>().join(", ");
            let others = if others.is_empty() { others } else { format!(", only {others}") };
            return format!("has Python {python} with cloudpickle{others}: see `moso worker --python`");
        }
        match required.needs_containers() && !self.offers.iter().any(has_runtime) {
            true => "has Apptainer on its PATH, which the job's image needs".to_owned(),
            false => format!("offers all the tags {}", Vec::from_iter(required.worker_tags()).join(", ")),
        }
    }
}

fn lacking_feature(queue: &QueueEntry, class: &ClassKey) -> String {
    let (field, need) = match queue.site.features.lacks(class.site_needs(), class.queue == queue.id) {
        Some(SiteNeed::Network(network)) => ("wnconnectivity", format!("the connectivity {network}")),
        Some(SiteNeed::Cpu(cpu) | SiteNeed::OnlyCpu(cpu)) => ("architectures", format!("the processor {cpu}")),
        Some(SiteNeed::Gpu(vendor)) => ("architectures", format!("a GPU (vendor {vendor})")),
        Some(SiteNeed::Processing(kind)) => {
            return format!(
                "the allowed_processing or excluded_processing of {} rules out the processingType {kind:?}",
                queue.name
            );
        }
        _ => ("container_type", "a pilot that starts containers".to_owned()),
    };
    format!("the job needs {need}, which the {field} field of {} does not offer", queue.name)
}

/// The notes of the provisioners whose workers would fit, and the offers of the others.
fn provisioned(
    workers: &[Workers],
    queue: &QueueEntry,
    class: &ClassKey,
    now_ms: u64,
) -> (Option<String>, Vec<WorkerOffer>) {
    // A provisioner may have called several nodes.
    let mut notes: Vec<_> = workers.iter().flat_map(|workers| &workers.notes).collect();
    notes.sort_by_key(|(note, age_ms)| (&note.from, *age_ms));
    notes.dedup_by_key(|(note, _)| &note.from);
    let offers =
        notes.into_iter().filter_map(|(note, _)| Some((offer_at(queue, note.offer.clone(), now_ms)?, &*note.text)));
    let (fit, unfit): (Vec<_>, Vec<_>) = offers.partition(|(offer, _)| offer.mismatch_at(queue, class).is_none());
    let texts: Vec<&str> = fit.iter().map(|(_, text)| *text).filter(|text| !text.is_empty()).collect();
    ((!fit.is_empty()).then(|| texts.join("; ")), unfit.into_iter().map(|(offer, _)| offer).collect())
}

/// Formats 64000 as 64,000.
fn grouped(number: u32) -> String {
    let digits = number.to_string();
    let groups: Vec<_> = digits.as_bytes().rchunks(3).rev().map(String::from_utf8_lossy).collect();
    groups.join(",")
}
