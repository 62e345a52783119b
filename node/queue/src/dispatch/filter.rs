//! Matches workers with classes of jobs, using the filters and label sets of PanDA's getJob.

use crate::meta::QueueEntry;
use crate::records::class::ClassKey;
use crate::records::site_needs::{STORAGE_CLOSED, STORAGE_UNREADABLE, SiteNeed};
use moso_proto::counts::{self, Counts};
use moso_proto::v1::Resources;
use moso_proto::{Requirement, body_type, pilot};

/// What a worker offers. Zero or empty: unknown, and not checked.
#[derive(Clone, Debug, Default, PartialEq, serde::Serialize, serde::Deserialize)]
#[serde(default)]
pub struct WorkerOffer {
    pub cores: u32,
    pub memory_mib: u32,
    pub disk_mib: u32,
    /// Time until the worker must end, s.
    pub remaining_s: u32,
    pub resource_type: Box<str>,
    /// Sorted.
    pub tags: Vec<Box<str>>,
    /// A set of labels (user, managed, unified or test), or a single label.
    pub label: Box<str>,
    /// Only jobs of this user.
    pub owner: Box<str>,
    /// The types of body that it can run. A typed worker has many, and each query to a shard has a copy of the offer.
    pub body_types: std::sync::Arc<[Box<str>]>,
    /// What is free of the things that are counted by name. Empty: it has none.
    pub counts: Counts,
    /// The same while the worker runs no jobs.
    pub capacity_counts: Counts,
    /// The storages anywhere to which a pilot cannot write at the moment, separated by commas.
    pub unwritable: Option<std::sync::Arc<str>>,
}

/// The first filter that rejects a class.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mismatch {
    /// The worker cannot run this type of body.
    Body,
    Cores,
    Memory,
    /// Not enough scratch space.
    Disk,
    /// Too few of something that is counted by name.
    Count,
    Time,
    ResourceType,
    /// The worker lacks a tag.
    Tags,
    /// The label is not in the worker's set.
    Label,
    Owner,
    /// The queue is kept for jobs that need more memory or time.
    TooSmall,
    /// The site lacks containers, hardware or network access, or does not allow the type of processing.
    Site,
    /// The site's policy gives no share to such jobs.
    Policy,
    /// The site's storage takes no files.
    Storage,
    /// None of the site's storages can be read.
    Unreadable,
    /// A storage to which the outputs must go takes no files.
    Destination,
}

fn is_for_pilots(class: &ClassKey) -> bool {
    *class.body_type == *pilot::BODY_TYPE
}

/// Whether a job fits one of the resource types that ATLAS has besides the four that moso assigns.
fn is_within(resource_type: &str, class: &ClassKey) -> bool {
    let (cores, core_mib) =
        (if class.cores > 1 { "MCORE" } else { "SCORE" }, class.memory_mib.div_ceil(class.cores.max(1)));
    *class.resource_type == *pilot::resource_type(class.cores, class.memory_mib)
        && match resource_type.strip_prefix(cores) {
            Some("_LOMEM") => (1..=1_000).contains(&core_mib),
            Some("_VHIMEM") => core_mib > 3_000,
            _ => false,
        }
}

/// Whether a worker with this label or set takes jobs with `label`.
fn label_in_set(set: &str, label: &str) -> bool {
    match set {
        "" => true,
        "user" => matches!(label, "user" | "panda" | "install" | "gangarobot"),
        "managed" => matches!(label, "managed" | "test" | "prod_test" | "install"),
        "unified" => matches!(label, "managed" | "test" | "prod_test" | "install" | "user" | "panda" | "gangarobot"),
        "test" => matches!(label, "prod_test" | "install" | "test" | "gangarobot"),
        other => other == label,
    }
}

impl WorkerOffer {
    /// Adapts the offer to a queue in state `test`, where workers get only test jobs.
    pub fn in_test_queue(mut self) -> Self {
        if matches!(&*self.label, "" | "user" | "managed" | "unified") {
            self.label = "test".into();
        }
        self
    }

    /// The same offer with other resources.
    pub fn with(&self, Resources { cores, memory_mib, disk_mib }: Resources) -> Self {
        WorkerOffer { cores, memory_mib, disk_mib, ..self.clone() }
    }

    /// What the worker offers while it runs no jobs, if its machine has these resources.
    pub fn when_idle(&self, machine: Resources) -> Self {
        WorkerOffer { counts: self.capacity_counts.clone(), ..self.with(machine) }
    }

    /// An offer that fits the class.
    pub fn any_for(class: &ClassKey) -> Self {
        let tags = class.tags.iter().map(|tag| (**tag).into()).collect();
        WorkerOffer { tags, counts: class.counts(), ..WorkerOffer::default() }
    }

    /// The first thing that the class needs more of than is offered, and how many.
    pub fn lacks<'a>(&self, class: &'a ClassKey) -> Option<(&'a str, u32)> {
        class.requirements().counts().find(|(name, count)| counts::get(&self.counts, name) < *count)
    }

    /// What the workers of a queue offer according to its description. Where that says nothing, the offer fits the class.
    pub fn declared(queue: &QueueEntry, class: &ClassKey) -> Self {
        let mut offer = WorkerOffer::described(queue, class);
        if !queue.queue.tags.is_empty() {
            offer.tags = queue.queue.tags.iter().map(|tag| (**tag).into()).collect();
            // Workers find out themselves whether they have a container runtime, and which Python.
            offer.tags.push(Requirement::Containers.tag().into());
            offer.tags.extend(class.requirements().python().map(|version| Requirement::Python(version).tag().into()));
            offer.tags.sort_unstable();
        }
        let or = |described: u32, own: u32| if described == 0 { own } else { described };
        offer.memory_mib = or(offer.memory_mib, queue.queue.max_memory_mib);
        offer.remaining_s = or(offer.remaining_s, queue.queue.max_wall_time_s);
        // Pilots are told that they have one core, unless an operator says otherwise.
        offer.cores = or(offer.cores, is_for_pilots(class).into());
        offer
    }

    /// What the queue's data allow its pilots. They end a job that takes more.
    fn described(queue: &QueueEntry, class: &ClassKey) -> Self {
        let any = WorkerOffer::any_for(class);
        match is_for_pilots(class) {
            true => WorkerOffer { remaining_s: queue.site.wall_time_s, ..any.with(queue.site.slot_for(class.cores)) },
            false => any,
        }
    }

    /// The limits of a queue that hold for a class, whatever this worker offers. Whoever sends a job to a queue by name
    /// may know its workers better than its settings do.
    pub fn limits_at(&self, queue: &QueueEntry, class: &ClassKey) -> Self {
        if class.queue == queue.id {
            return WorkerOffer::described(queue, class);
        }
        let mut limits = WorkerOffer::declared(queue, class);
        if self.resource_type.starts_with("MCORE") && queue.site.slot.cores == 0 {
            limits.cores = 0;
        }
        limits
    }

    /// Whether the worker can run the bodies of this class. One that names no types takes all but moso's own, which it would
    /// report as finished without having run them.
    pub fn can_run(&self, class: &ClassKey) -> bool {
        match &*self.body_types {
            [] => !is_for_pilots(class) && !body_type::PROCESSES.contains(&&*class.body_type),
            named => class.body_type.is_empty() || named.iter().any(|known| **known == *class.body_type),
        }
    }

    /// Like [`mismatch`](Self::mismatch), for a worker of this queue, which must also be able to run the body.
    pub fn mismatch_at(&self, queue: &QueueEntry, class: &ClassKey) -> Option<Mismatch> {
        if !self.can_run(class) {
            return Some(Mismatch::Body);
        }
        let (is_own, is_for_pilots) = (class.queue == queue.id, is_for_pilots(class));
        let (site, run_s) = (&queue.site, queue.site.run_s(class));
        let limited = || (is_for_pilots || !is_own).then(|| self.limits_at(queue, class).mismatch_for(class, run_s))?;
        self.mismatch_for(class, run_s).or_else(limited).or_else(|| match () {
            () if !is_for_pilots => None,
            () if !is_own && site.is_too_small(class) => Some(Mismatch::TooSmall),
            () if site.features.lacks(class.site_needs(), is_own).is_some() => Some(Mismatch::Site),
            () if site.policy.forbids(class, is_own) => Some(Mismatch::Policy),
            () => self.closed_for(class),
        })
    }

    /// Which closed storage keeps the jobs from this pilot.
    pub fn closed_for(&self, class: &ClassKey) -> Option<Mismatch> {
        let mut own = [(STORAGE_CLOSED, Mismatch::Storage), (STORAGE_UNREADABLE, Mismatch::Unreadable)].into_iter();
        let own = own.find(|(tag, _)| self.offers(tag) && class.kind_of_work().is_some()).map(|(_, why)| why);
        own.or_else(|| self.closed_destination(class).map(|_| Mismatch::Destination))
    }

    /// The first destination of the jobs' outputs that takes no files.
    pub fn closed_destination<'a>(&self, class: &'a ClassKey) -> Option<&'a str> {
        let closed = self.unwritable.as_deref()?;
        class.site_needs().find_map(|need| match need {
            // There may be hundreds of names, and a search is much faster than splitting them.
            SiteNeed::Destination(to) if closed.contains(to) && closed.split(',').any(|one| one == to) => Some(to),
            _ => None,
        })
    }

    /// Compares the offer with what the class needs, in PanDA's order. `None`: it fits.
    pub fn mismatch(&self, class: &ClassKey) -> Option<Mismatch> {
        self.mismatch_for(class, class.run_s())
    }

    /// Like [`mismatch`](Self::mismatch), for jobs that run so long on this worker.
    pub fn mismatch_for(&self, class: &ClassKey, run_s: u32) -> Option<Mismatch> {
        let is_for_site = |tag| is_for_pilots(class) && SiteNeed::of_tag(tag).is_some();
        let over = |offer: u32, need: u32| offer != 0 && need > offer;
        if over(self.cores, class.cores) {
            Some(Mismatch::Cores)
        } else if over(self.memory_mib, class.memory_mib) {
            Some(Mismatch::Memory)
        } else if over(self.disk_mib, class.disk_mib) {
            Some(Mismatch::Disk)
        } else if self.lacks(class).is_some() {
            Some(Mismatch::Count)
        } else if over(self.remaining_s, run_s) {
            Some(Mismatch::Time)
        } else if !self.resource_type.is_empty()
            && !class.resource_type.is_empty()
            && *self.resource_type != *class.resource_type
            && !is_within(&self.resource_type, class)
        {
            Some(Mismatch::ResourceType)
        } else if class.requirements().worker_tags().any(|tag| !self.offers(tag) && !is_for_site(tag)) {
            Some(Mismatch::Tags)
        } else if !label_in_set(&self.label, &class.label) {
            Some(Mismatch::Label)
        } else if !self.owner.is_empty() && *self.owner != *class.owner {
            Some(Mismatch::Owner)
        } else {
            None
        }
    }

    fn offers(&self, tag: &str) -> bool {
        self.tags.binary_search_by(|offered| (**offered).cmp(tag)).is_ok()
    }

    pub fn fits(&self, class: &ClassKey) -> bool {
        self.mismatch(class).is_none()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn class() -> ClassKey {
        ClassKey {
            cores: 8,
            memory_mib: 16_000,
            label: "managed".into(),
            owner: "ann".into(),
            resource_type: "MCORE".into(),
            tags: vec!["gpu".into()],
            ..ClassKey::default()
        }
    }

    #[test]
    fn unstated_offers_are_not_tested_but_tags_are_required() {
        let mut offer = WorkerOffer::default();
        assert_eq!(offer.mismatch(&class()), Some(Mismatch::Tags));
        offer.tags = vec!["cvmfs".into(), "gpu".into()];
        assert_eq!(offer.mismatch(&class()), None);
        let tags = vec!["gpu".into(), "limit:licence".into()];
        assert!(offer.fits(&ClassKey { tags, ..class() }), "no worker offers a limit");
        offer.cores = 4;
        assert_eq!(offer.mismatch(&class()), Some(Mismatch::Cores));
        offer.cores = 8;
        offer.memory_mib = 15_999;
        assert_eq!(offer.mismatch(&class()), Some(Mismatch::Memory));
        offer.memory_mib = 16_000;
        offer.resource_type = "SCORE".into();
        assert_eq!(offer.mismatch(&class()), Some(Mismatch::ResourceType));
        offer.resource_type = "MCORE".into();
        offer.owner = "bob".into();
        assert_eq!(offer.mismatch(&class()), Some(Mismatch::Owner));
    }

    #[test]
    fn a_job_goes_only_to_a_worker_that_can_run_its_body() {
        let queue = QueueEntry { id: 1, ..QueueEntry::default() };
        let runs = |types: &[&str], body_type: &str, sent_to| {
            let offer = WorkerOffer { body_types: types.iter().map(|&t| t.into()).collect(), ..WorkerOffer::default() };
            let class = ClassKey { queue: sent_to, body_type: body_type.into(), ..ClassKey::default() };
            offer.mismatch_at(&queue, &class).is_none()
        };
        assert!(runs(&["panda"], "panda", 2) && runs(&["a", "command"], "command", 1));
        assert!(!runs(&["panda"], "command", 1) && !runs(&["command"], "panda", 1));
        assert!(!runs(&["panda"], ClassKey::UNTYPED, 1));
        assert!(runs(&["panda"], "", 1), "older versions stored no type in the class");
        assert!(runs(&[], "resize", 1) && runs(&[], ClassKey::UNTYPED, 2));
        for own in body_type::PROCESSES.iter().chain([&pilot::BODY_TYPE]) {
            assert!(runs(&[own], own, 1) && !runs(&[], own, 1) && !runs(&[], own, 2), "{own}");
        }
    }

    #[test]
    fn pilots_get_no_more_than_their_queue_has() {
        let pilot = WorkerOffer { body_types: ["panda".into()].into(), ..WorkerOffer::default() };
        let job = |queue| ClassKey { queue, cores: 8, disk_mib: 900, body_type: "panda".into(), ..ClassKey::default() };
        let plain = QueueEntry { id: 1, ..QueueEntry::default() };
        assert_eq!([1, 2].map(|to| pilot.mismatch_at(&plain, &job(to))), [None, Some(Mismatch::Cores)]);
        let wide = WorkerOffer { resource_type: "MCORE".into(), ..pilot.clone() };
        assert_eq!(wide.mismatch_at(&plain, &job(2)), None);
        for (data, expected) in [
            (r#"{"corecount": 8}"#, None),
            (r#"{"corecount": "4"}"#, Some(Mismatch::Cores)),
            (r#"{"corecount": 8, "maxwdir": 800, "maxtime": null}"#, Some(Mismatch::Disk)),
        ] {
            let site = crate::meta::Site::new(&serde_json::from_str(data).unwrap(), &[]).into();
            let queue = QueueEntry { site, ..plain.clone() };
            assert_eq!([1, 2].map(|to| wide.mismatch_at(&queue, &job(to))), [expected; 2], "{data}");
        }
    }

    #[test]
    fn requirements_for_sites_follow_the_data_of_the_queue() {
        use Mismatch::{Policy, Site, Time};
        let pilot = WorkerOffer { body_types: ["panda".into()].into(), remaining_s: 8_000, ..WorkerOffer::default() };
        let (policy, evgen) = ("fairsharepolicy", SiteNeed::Work("evgen"));
        for (need, expected_s, field, value, expected) in [
            (SiteNeed::Network("http"), 0, "wnconnectivity", "full#IPv4", None),
            (SiteNeed::Network("full"), 0, "wnconnectivity", "http", Some(Site)),
            (SiteNeed::Network("#ipv6"), 0, "wnconnectivity", "full#IPv4", Some(Site)),
            (SiteNeed::Containers, 0, "container_type", "apptainer:pilot", None),
            (SiteNeed::Containers, 0, "container_type", "", Some(Site)),
            (SiteNeed::CorePower(10), 10_000, "corepower", "25", None),
            (SiteNeed::CorePower(10), 7_000, "corepower", "8.5", Some(Time)),
            (evgen, 7_000, "corepower", "8.5", None),
            (evgen, 0, policy, "type=evgen:0%", Some(Policy)),
            (evgen, 0, policy, "type=(simul|ev*):10%, type=any:0%", None),
            (evgen, 0, policy, "group=AP_*:0", None),
            (evgen, 0, policy, "gshare=MC:0", Some(Policy)),
            (evgen, 0, policy, "priority<400:0", None),
            (SiteNeed::Processing("a"), 0, "catchall", "x,allowed_processing=b|a", None),
            (SiteNeed::Processing(""), 0, "catchall", "allowed_processing=b|a", Some(Site)),
            (SiteNeed::Processing("a"), 0, "catchall", "excluded_processing=b|a,x=1", Some(Site)),
            (SiteNeed::Processing("a"), 0, "catchall", "excluded_processing=ab", None),
            // A task from before the upgrade.
            (SiteNeed::CorePower(10), 0, policy, "type=any:0%", None),
        ] {
            let data = [(field.to_owned(), value.into())].into_iter().collect();
            let queue = QueueEntry {
                id: 1,
                site: crate::meta::Site::new(&data, &[(0, "production/MC")]).into(),
                ..QueueEntry::default()
            };
            let class = ClassKey {
                cores: 1,
                expected_s,
                tags: vec![need.to_string().into()],
                body_type: "panda".into(),
                ..ClassKey::default()
            };
            assert_eq!(pilot.mismatch_at(&queue, &class), expected, "{need} {value}");
            let closed = WorkerOffer { tags: vec![STORAGE_CLOSED.into()], ..pilot.clone() };
            assert_eq!(closed.mismatch_at(&queue, &class), expected.or((need == evgen).then_some(Mismatch::Storage)));
        }
    }

    #[test]
    fn jobs_wait_while_a_storage_that_they_need_is_closed() {
        let queue = QueueEntry { id: 1, ..QueueEntry::default() };
        // The queue is named, so its network does not matter.
        let needs = [SiteNeed::Network("full"), SiteNeed::Destination("HOME"), SiteNeed::Work("evgen")];
        let tags = needs.map(|need| need.to_string().into()).into();
        let class = ClassKey { queue: 1, tags, body_type: "panda".into(), ..ClassKey::default() };
        for (tag, unwritable, expected) in [
            (None, None, None),
            (None, Some("A,HOME_TAPE"), None),
            (None, Some("A,HOME,HOME_TAPE"), Some(Mismatch::Destination)),
            (Some(STORAGE_UNREADABLE), None, Some(Mismatch::Unreadable)),
        ] {
            let (tags, unwritable) = (Vec::from_iter(tag.map(Box::from)), unwritable.map(Into::into));
            let pilot = WorkerOffer { body_types: ["panda".into()].into(), tags, unwritable, ..WorkerOffer::default() };
            assert_eq!(pilot.mismatch_at(&queue, &class), expected, "{pilot:?}");
        }
    }

    #[test]
    fn further_resource_types_are_matched_by_their_bounds() {
        for (asked, cores, memory_mib, fits) in [
            ("SCORE_LOMEM", 1, 1_000, true),
            ("SCORE_LOMEM", 1, 1_001, false),
            ("SCORE_LOMEM", 8, 800, false),
            ("MCORE_VHIMEM", 2, 8_000, true),
            ("SCORE", 1, 500, true),
        ] {
            let class = ClassKey {
                cores,
                memory_mib,
                resource_type: pilot::resource_type(cores, memory_mib).into(),
                ..ClassKey::default()
            };
            assert_eq!(
                WorkerOffer { resource_type: asked.into(), ..WorkerOffer::default() }.fits(&class),
                fits,
                "{asked} {memory_mib}"
            );
        }
    }

    #[test]
    fn label_sets_are_pandas() {
        for (set, inside, outside) in [
            ("user", &["user", "panda", "install", "gangarobot"][..], &["managed", "test"][..]),
            ("managed", &["managed", "test", "prod_test", "install"], &["user", "gangarobot"]),
            ("unified", &["managed", "user", "panda", "prod_test", "gangarobot"], &["rc_alrb"]),
            ("test", &["prod_test", "install", "test", "gangarobot"], &["managed", "user"]),
            ("rc_alrb", &["rc_alrb"], &["user"]),
        ] {
            assert!(inside.iter().all(|l| label_in_set(set, l)), "{set}");
            assert!(!outside.iter().any(|l| label_in_set(set, l)), "{set}");
        }
    }
}
