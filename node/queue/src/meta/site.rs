//! What dispatch needs of the data that a queue's pilots read.

mod features;
mod policy;

pub use features::{DEFAULT_CPU, Features};
pub use policy::Policy;

use crate::records::class::ClassKey;
use crate::records::site_needs::SiteNeed;
use moso_proto::v1::Resources;
use serde_json::{Map, Value};

/// The fields that an operator has set. 0: not set.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Site {
    /// What one pilot has.
    pub slot: Resources,
    pub wall_time_s: u32,
    /// Jobs of pools must need this much memory for each core, and this much time.
    pub least_mib: u32,
    pub least_s: u32,
    /// The storages from which its jobs read.
    pub storages: Vec<String>,
    /// The speed of a core, in thousandths of HS06.
    pub core_power_milli: u64,
    pub features: Features,
    pub policy: Policy,
}

impl Site {
    /// Whether the site is kept for larger jobs. One that names no time may be long.
    pub fn is_too_small(&self, class: &ClassKey) -> bool {
        class.memory_mib / class.cores.max(1) < self.least_mib || (1..self.least_s).contains(&self.run_s(class))
    }

    /// Whether no pilot of this queue can get the jobs, because of what the site lacks or forbids.
    pub fn refuses(&self, class: &ClassKey, queue: u32) -> bool {
        let is_named = class.queue == queue;
        self.features.lacks(class.site_needs(), is_named).is_some() || self.policy.forbids(class, is_named)
    }

    /// How long the jobs will probably run on its cores, s; 0: unknown.
    pub fn run_s(&self, class: &ClassKey) -> u32 {
        if self.core_power_milli == 0 || class.expected_s == 0 {
            return class.run_s();
        }
        let (mut assumed, mut base_s) = (None, 0);
        for need in class.site_needs() {
            match need {
                SiteNeed::CorePower(power) => assumed = Some(u64::from(power)),
                SiteNeed::BaseTime(seconds) => base_s = seconds.min(class.expected_s),
                _ => {}
            }
        }
        let Some(assumed) = assumed else { return class.run_s() };
        let work = (u64::from(class.expected_s - base_s) * assumed).saturating_mul(1_000);
        let scaled = work.div_ceil(self.core_power_milli).saturating_add(base_s.into());
        scaled.min(if class.wall_time_s > 0 { class.wall_time_s } else { u32::MAX }.into()) as u32
    }

    /// What a pilot allows a job with so many cores: its disk is divided among the cores.
    pub fn slot_for(&self, cores: u32) -> Resources {
        let all = u64::from(self.slot.cores.max(1));
        let disk_mib = (u64::from(self.slot.disk_mib) * u64::from(cores).clamp(1, all)).div_ceil(all) as u32;
        Resources { disk_mib, ..self.slot }
    }

    /// `shares` has the number and the name of each share.
    pub fn new(data: &Map<String, Value>, shares: &[(u32, &str)]) -> Self {
        // CRIC has some numbers as texts.
        let real = |name: &str| {
            let value = data.get(name).and_then(|value| value.as_f64().or_else(|| value.as_str()?.trim().parse().ok()));
            value.unwrap_or(0.0)
        };
        let number = |name: &str| real(name) as u32;
        let read =
            ["pr", "read_lan"].into_iter().filter_map(|activity| data.get("astorages")?.get(activity)?.as_array());
        let words = data.get("catchall").and_then(Value::as_str).unwrap_or_default();
        let cores = number("corecount");
        let whole = |name| number(name).saturating_mul(if words.contains("per_core_attr") { cores.max(1) } else { 1 });
        Site {
            slot: Resources { cores, memory_mib: whole("maxrss"), disk_mib: whole("maxwdir") },
            wall_time_s: number("maxtime"),
            least_mib: whole("minrss") / cores.max(1),
            least_s: number("mintime"),
            core_power_milli: (real("corepower") * 1_000.0) as u64,
            features: Features::new(data),
            policy: Policy::new(data.get("fairsharepolicy").and_then(Value::as_str).unwrap_or_default(), shares),
            storages: read.flatten().filter_map(Value::as_str).map(str::to_owned).collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_site_can_be_kept_for_large_and_long_jobs() {
        let site = Site::new(json!({"corecount": 8, "minrss": 24_000, "mintime": 600}).as_object().unwrap(), &[]);
        let is_left = |(cores, memory_mib, expected_s)| {
            site.is_too_small(&ClassKey { cores, memory_mib, expected_s, ..ClassKey::default() })
        };
        assert_eq!(
            [(1, 3_000, 0), (8, 24_000, 600), (8, 16_000, 0), (1, 3_000, 599)].map(is_left),
            [false, false, true, true]
        );
    }

    #[test]
    fn the_speed_of_cores_does_not_scale_the_base_time() {
        let tags = [SiteNeed::BaseTime(3_600), SiteNeed::CorePower(10)].map(|need| need.to_string().into()).into();
        let class = ClassKey { expected_s: 4_600, tags, body_type: "panda".into(), ..ClassKey::default() };
        let run_s = |power: u32| Site::new(json!({ "corepower": power }).as_object().unwrap(), &[]).run_s(&class);
        assert_eq!([0, 5, 20].map(run_s), [4_600, 5_600, 4_100]);
    }

    #[test]
    fn sizes_may_be_given_for_each_core_and_a_job_gets_its_part_of_the_disk() {
        let data = json!({"corecount": 8, "maxrss": 2_000, "maxwdir": 20_000, "catchall": "x=1,per_core_attr"});
        let site = Site::new(data.as_object().unwrap(), &[]);
        assert_eq!(site.slot, Resources { cores: 8, memory_mib: 16_000, disk_mib: 160_000 });
        assert_eq!([0, 1, 4, 9].map(|cores| site.slot_for(cores).disk_mib), [20_000, 20_000, 80_000, 160_000]);
    }
}
