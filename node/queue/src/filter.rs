//! Matches workers with classes of jobs, using the filters and label sets of PanDA's getJob.

use crate::class::ClassKey;
use moso_proto::object::{LIMIT, Queue};

/// What a worker offers. Zero or empty: unknown, and not checked.
#[derive(Clone, Debug, Default, PartialEq)]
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
}

/// The first filter that rejects a class.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mismatch {
    Cores,
    Memory,
    /// Not enough scratch space.
    Disk,
    Time,
    ResourceType,
    /// The worker lacks a tag.
    Tags,
    /// The label is not in the worker's set.
    Label,
    Owner,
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

    /// What the workers of a queue offer according to its settings. Where the settings say nothing, the offer fits the
    /// class.
    pub fn declared(queue: &Queue, class: &ClassKey) -> Self {
        let mut tags: Vec<Box<str>> = queue.tags.iter().map(|tag| (**tag).into()).collect();
        if tags.is_empty() {
            tags = class.tags.iter().map(|tag| (**tag).into()).collect();
        }
        tags.sort_unstable();
        let (memory_mib, remaining_s) = (queue.max_memory_mib, queue.max_wall_time_s);
        WorkerOffer { memory_mib, remaining_s, tags, ..WorkerOffer::default() }
    }

    /// Applies all filters in PanDA's order. `None`: the worker fits.
    pub fn mismatch(&self, class: &ClassKey) -> Option<Mismatch> {
        let over = |offer: u32, need: u32| offer != 0 && need > offer;
        if over(self.cores, class.cores) {
            Some(Mismatch::Cores)
        } else if over(self.memory_mib, class.memory_mib) {
            Some(Mismatch::Memory)
        } else if over(self.disk_mib, class.disk_mib) {
            Some(Mismatch::Disk)
        } else if over(self.remaining_s, class.wall_time_s) {
            Some(Mismatch::Time)
        } else if !self.resource_type.is_empty()
            && !class.resource_type.is_empty()
            && *self.resource_type != *class.resource_type
        {
            Some(Mismatch::ResourceType)
        } else if class.tags.iter().any(|tag| !self.offers(tag)) {
            Some(Mismatch::Tags)
        } else if !label_in_set(&self.label, &class.label) {
            Some(Mismatch::Label)
        } else if !self.owner.is_empty() && *self.owner != *class.owner {
            Some(Mismatch::Owner)
        } else {
            None
        }
    }

    /// Tags that name a limit are not required of the worker.
    fn offers(&self, tag: &str) -> bool {
        tag.starts_with(LIMIT) || self.tags.binary_search_by(|offered| (**offered).cmp(tag)).is_ok()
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
