//! The data of a queue that PanDA's pilots and Harvester read, which CRIC calls its schedconfig: the defaults, and the
//! fields that are known. An object of the kind [`PANDA_QUEUE`](crate::object::kind::PANDA_QUEUE) overrides single fields.

use crate::object::{Queue, QueueState};
use serde_json::{Map, Value, json};

/// The key under which that object notes what an import has done. Pilots do not get it.
pub const IMPORT: &str = "moso_import";
/// The fields that decide which jobs a queue's pilots get.
pub const PLACEMENT: [&str; 8] =
    ["corecount", "maxrss", "minrss", "maxtime", "mintime", "maxwdir", "astorages", "catchall"];

/// How long after its start a pilot may begin further jobs, min.
const TIME_FLOOR_MIN: u32 = 60;
/// Default size of a job's work directory, MB: the pilot's own default. It would take 0 for no space at all.
pub const WORK_DIR_MB: u32 = 14_336;

/// What a field holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Type {
    /// Any text.
    Text,
    /// True or false.
    Flag,
    /// A whole number.
    Count,
    /// A size in MB.
    Size,
    /// A time in seconds.
    Seconds,
    /// Any number.
    Number,
    /// A list of names for each activity, such as `read_lan`.
    Activities,
    /// Any JSON object.
    Object,
    /// Any JSON list.
    List,
}

const FIELDS: [(Type, &str); 9] = [
    (
        Type::Text,
        "appdir atlas_site capability catchall cloud comment container_options container_type copytool country \
         description environ fairsharepolicy gocname harvester harvester_template jobseed localqueue name nickname \
         panda_resource panda_site pilot_manager pilot_version platform python_version region resource_type site \
         siteid special_par tier type use_newmover validatedreleases vo_name wnconnectivity wntmpdir workflow",
    ),
    (Type::Flag, "allow_lan allow_wan direct_access_lan direct_access_wan is_cvmfs use_pcache"),
    (Type::Count, "corecount es_stageout_gap maxdiskio nodes pledgedcpu tier_level timefloor transferringlimit"),
    (Type::Size, "maxinputsize maxrss maxwdir meanrss minrss"),
    (Type::Seconds, "maxtime mintime zip_time_gap"),
    (Type::Number, "coreenergy corepower"),
    (Type::Activities, "acopytools astorages"),
    (Type::Object, "acopytools_schemas aprotocols copytools params uconfig"),
    (Type::List, "architectures queues releases"),
];

/// The known fields with their types. CRIC has more, which moso passes on as they are.
pub fn fields() -> impl Iterator<Item = (&'static str, Type)> {
    FIELDS.iter().flat_map(|&(kind, names)| names.split_whitespace().map(move |name| (name, kind)))
}

/// The storage in the data of a queue for which the operator has named none.
pub fn local_storage(queue: &str) -> String {
    format!("{queue}_DATADISK")
}

/// The data of a queue in this state. `own`: the fields that override the defaults.
pub fn of(name: &str, queue: &Queue, state: QueueState, own: Option<&Map<String, Value>>) -> Map<String, Value> {
    let status = match state {
        QueueState::Online | QueueState::Standby => "online",
        QueueState::Test => "test",
        QueueState::Brokeroff => "brokeroff",
        QueueState::Offline | QueueState::Paused => "offline",
    };
    // With a storage that Rucio knows, pilots read and write by Rucio.
    let (storage, tool) = match queue.rse() {
        Some(rse) => (rse.to_owned(), "rucio"),
        None => (local_storage(name), "mv"),
    };
    let data = json!({
        "name": name, "nickname": name, "siteid": name, "site": name, "panda_site": name, "panda_resource": name,
        "atlas_site": name, "gocname": name, "resource_type": "GRID", "type": "unified", "state": "ACTIVE",
        "status": status, "vo_name": "", "cloud": "WORLD", "container_type": "", "catchall": "", "copytool": tool,
        "copytools": {tool: {"setup": ""}},
        "acopytools": {"pr": [tool], "pw": [tool], "pl": [tool], "default": [tool],
                       "read_lan": [tool], "write_lan": [tool]},
        "astorages": {"pr": [storage], "pw": [storage], "pl": [storage], "read_lan": [storage], "write_lan": [storage]},
        "corecount": 1, "maxrss": queue.max_memory_mib, "minrss": 0, "maxtime": queue.max_wall_time_s,
        "mintime": 0, "maxwdir": WORK_DIR_MB, "maxinputsize": 0, "timefloor": TIME_FLOOR_MIN, "appdir": "", "wntmpdir": "",
        "pilot_version": "current", "capability": "ucore", "workflow": "pull_ups", "harvester": "", "is_cvmfs": false,
        "direct_access_lan": false, "direct_access_wan": false, "allow_lan": true, "allow_wan": tool == "rucio", "use_newmover": "True",
    });
    let Value::Object(mut data) = data else { unreachable!("it was made as an object") };
    data.extend(own.into_iter().flatten().map(|(field, value)| (field.clone(), value.clone())));
    data.remove(IMPORT);
    data
}
