//! What dispatch needs of the data that a queue's pilots read.

use moso_proto::v1::Resources;
use serde_json::{Map, Value};

/// The fields that an operator has set. 0: not set.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Site {
    /// What one pilot has.
    pub slot: Resources,
    pub wall_time_s: u32,
    /// The storages from which its jobs read.
    pub storages: Vec<String>,
}

impl Site {
    pub fn new(data: &Map<String, Value>) -> Self {
        // CRIC has some numbers as texts.
        let number = |name: &str| {
            let value = data.get(name).and_then(|value| value.as_f64().or_else(|| value.as_str()?.trim().parse().ok()));
            value.unwrap_or(0.0) as u32
        };
        let read =
            ["pr", "read_lan"].into_iter().filter_map(|activity| data.get("astorages")?.get(activity)?.as_array());
        Site {
            slot: Resources { cores: number("corecount"), memory_mib: number("maxrss"), disk_mib: number("maxwdir") },
            wall_time_s: number("maxtime"),
            storages: read.flatten().filter_map(Value::as_str).map(str::to_owned).collect(),
        }
    }
}
