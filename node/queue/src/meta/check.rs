//! Validates the names and contents of objects.

use super::old_users::{self, ACCOUNT, Account, QUOTA, Quota};
use super::replay::Level;
use super::{MetaError, Object, RULES_NAME, SHARDS_NAME, SHARE_UNDEFINED, TIMEOUTS_NAME, limits};
use moso_proto::backup::LastBackup;
use moso_proto::exclusion::{self, Exclusion};
use moso_proto::homes::{self, Homes};
use moso_proto::object::outages::{Downtime, Outages};
use moso_proto::object::share_rules::{self, ShareRules};
use moso_proto::object::user::fields_of;
use moso_proto::object::{Node, ObjectError, Queue, Rules, Setting, ShardTable, Share, Timeouts, User, kind};
use moso_proto::rules::FaultThen;
use moso_proto::{id::SHARD_MAX, pool, setting};
use serde::{Serialize, de::DeserializeOwned};
use std::collections::BTreeSet;

type Result<T> = std::result::Result<T, ObjectError>;

/// Validates an object and returns its canonical JSON: all fields, in the order of the type. `level`: of the cluster.
///
/// # Errors
/// [`ObjectError`]. Its text is written to the audit log, which all replicas must hold with equal bytes: never change
/// the messages in this file.
pub(super) fn canonical(object_kind: &str, name: &str, json: &str, level: Level) -> Result<String> {
    check_name(object_kind, name, level)?;
    match object_kind {
        _ if !level.can_put(object_kind) => Err(ObjectError::Kind(object_kind.to_owned())),
        kind::QUEUE if pool::is_pool(name) => typed(object_kind, json, check_pool),
        kind::QUEUE => typed(object_kind, json, check_queue),
        kind::SHARE => typed(object_kind, json, check_share),
        kind::USER if level.has_merged_users() => {
            typed(object_kind, json, |user: &User| check_user(name, user.usage_factor, &user.exempt, level))
        }
        kind::USER => typed(object_kind, json, |_: &old_users::User| Ok(())),
        ACCOUNT => typed(object_kind, json, |old: &Account| check_user(name, old.usage_factor, &old.exempt, level)),
        QUOTA => typed(object_kind, json, |_: &Quota| check_quota_fields(json, level)),
        kind::SHARE_RULES => typed(object_kind, json, |rules| check_share_rules(name, rules)),
        kind::TIMEOUTS => typed(object_kind, json, check_timeouts),
        kind::RULES => typed(object_kind, json, check_rules),
        kind::SETTING => typed(object_kind, json, |value| check_setting(name, value)),
        exclusion::KIND => typed(object_kind, json, check_exclusion),
        kind::OUTAGES => typed(object_kind, json, check_outages),
        kind::BACKUP => typed(object_kind, json, |_: &LastBackup| {
            require(name == LastBackup::NAME, || format!("the only such object is named {}", LastBackup::NAME))
        }),
        kind::NODE => typed(object_kind, json, check_node),
        kind::HOMES => typed(object_kind, json, |_: &Homes| {
            require(name == homes::NAME, || format!("the table of homes is named {:?}", homes::NAME))
        }),
        kind::SHARDS => typed(object_kind, json, check_shards),
        _ if object_kind == kind::PANDA_QUEUE || kind::PANDA.contains(&object_kind) => {
            typed(object_kind, json, |_: &serde_json::Map<String, serde_json::Value>| Ok(()))
        }
        _ => Err(ObjectError::Kind(object_kind.to_owned())),
    }
}

pub(super) fn parse<T: DeserializeOwned>(object_kind: &str, json: &str) -> Result<T> {
    serde_json::from_str(json).map_err(|e| ObjectError::Json { kind: object_kind.to_owned(), error: e.to_string() })
}

/// Parses a stored object.
pub(super) fn read<T: DeserializeOwned>(object: &Object) -> std::result::Result<T, MetaError> {
    parse(&object.kind, &object.json)
        .map_err(|e| MetaError::Record { key: format!("{}/{}", object.kind, object.name), error: e.to_string() })
}

pub(super) fn to_json(object: &impl Serialize) -> String {
    serde_json::to_string(object).expect("objects are strings, numbers and lists of them")
}

fn typed<T: DeserializeOwned + Serialize>(
    object_kind: &str,
    json: &str,
    check: impl FnOnce(&T) -> Result<()>,
) -> Result<String> {
    let object: T = parse(object_kind, json)?;
    check(&object)?;
    Ok(to_json(&object))
}

fn range(message: impl Into<String>) -> ObjectError {
    ObjectError::Range(message.into())
}

fn require(holds: bool, message: impl FnOnce() -> String) -> Result<()> {
    if holds { Ok(()) } else { Err(range(message())) }
}

/// The number in a node object's name: decimal, from 1, without leading zeros.
pub(super) fn node_number(name: &str) -> Option<u32> {
    let number: u32 = name.parse().ok()?;
    (number > 0 && number.to_string() == name).then_some(number)
}

fn check_name(object_kind: &str, name: &str, level: Level) -> Result<()> {
    let max = limits::NAME_BYTES_MAX;
    require((1..=max).contains(&name.len()), || format!("a name has 1 to {max} bytes, not {}", name.len()))?;
    // A zero byte ends the name in the keys of records.
    require(!name.chars().any(char::is_control), || "a name has no control characters".to_owned())?;
    match object_kind {
        kind::QUEUE => {
            let special: &[u8] = if level.has_pools() { b"._:-*?,!" } else { b"._:-" };
            let good = |c: u8| c.is_ascii_alphanumeric() || special.contains(&c);
            require(name.bytes().all(good), || {
                format!("queue name {name:?}: only letters, digits and . _ : - are allowed")
            })?;
            require(pool::name_of(name) == name, || format!("the pool {name:?} is written {:?}", pool::name_of(name)))
        }
        kind::TIMEOUTS => require(name == TIMEOUTS_NAME, || format!("the time-outs are named {TIMEOUTS_NAME:?}")),
        kind::RULES => require(name == RULES_NAME, || format!("the retry rules are named {RULES_NAME:?}")),
        kind::SHARDS => require(name == SHARDS_NAME, || format!("the shard table is named {SHARDS_NAME:?}")),
        kind::SETTING => {
            let names = level.settings();
            require(names.contains(&name), || format!("no setting is named {name:?}; there are {}", names.join(", ")))
        }
        kind::NODE => require(node_number(name).is_some(), || {
            format!("a node is named by its number from 1 upward, not {name:?}")
        }),
        _ => Ok(()),
    }
}

fn check_queue(queue: &Queue) -> Result<()> {
    use limits::*;
    let ttl = queue.lease_ttl_ms;
    require((LEASE_TTL_MS_MIN..=LEASE_TTL_MS_MAX).contains(&ttl), || {
        format!("lease_ttl_ms is {LEASE_TTL_MS_MIN} to {LEASE_TTL_MS_MAX}, not {ttl}")
    })?;
    let heartbeat = queue.heartbeat_ms;
    require((HEARTBEAT_MS_MIN..=ttl / 2).contains(&heartbeat), || {
        let most = ttl / 2;
        format!("heartbeat_ms is {HEARTBEAT_MS_MIN} to half of lease_ttl_ms ({most}), not {heartbeat}")
    })?;
    require(queue.reason.len() <= REASON_BYTES_MAX, || format!("reason has at most {REASON_BYTES_MAX} bytes"))?;
    require(queue.tags.len() <= TAGS_MAX, || format!("a queue has at most {TAGS_MAX} tags"))?;
    let good = |tag: &String| (1..=TAG_BYTES_MAX).contains(&tag.len());
    require(queue.tags.iter().all(good), || format!("a tag has 1 to {TAG_BYTES_MAX} bytes"))
}

fn check_exclusion(exclusion: &Exclusion) -> Result<()> {
    let max = limits::REASON_BYTES_MAX;
    require(exclusion.reason.len() <= max, || format!("reason has at most {max} bytes"))
}

fn check_outages(outages: &Outages) -> Result<()> {
    use limits::*;
    let count = outages.downtimes.len();
    require(count <= DOWNTIMES_MAX, || format!("a queue has at most {DOWNTIMES_MAX} downtimes, not {count}"))?;
    outages.downtimes.iter().try_for_each(|Downtime { from_ms, until_ms, reason, .. }| {
        require(from_ms <= until_ms, || format!("a downtime ends at {until_ms}, before it begins at {from_ms}"))?;
        require(reason.len() <= REASON_BYTES_MAX, || format!("reason has at most {REASON_BYTES_MAX} bytes"))
    })
}

fn check_pool(pool: &Queue) -> Result<()> {
    require(*pool == Queue::default(), || "a pool has no fields of its own: change those of its queues".to_owned())
}

fn check_share(share: &Share) -> Result<()> {
    let max = limits::SHARE_TARGET_MAX;
    // This also refuses NaN.
    require((0.0..=max).contains(&share.target), || {
        format!("target of a share is a number from 0 to {max}, not {}", share.target)
    })
}

fn check_user(name: &str, factor: f64, exempt: &[String], level: Level) -> Result<()> {
    let max = limits::USAGE_FACTOR_MAX;
    require((0.0..=max).contains(&factor), || format!("usage_factor is a number from 0 to {max}, not {factor}"))?;
    let is_known = |field: &str| fields_of(name).contains(&field) && level.has_limit(field);
    let unknown = exempt.iter().find(|field| !is_known(field));
    require(unknown.is_none(), || format!("exempt: {name} has no field {:?}", unknown.map_or("", |field| field)))
}

/// Readers ignore unknown fields, but a writer must learn that one would have no effect.
fn check_quota_fields(json: &str, level: Level) -> Result<()> {
    let fields: serde_json::Map<String, serde_json::Value> = parse(QUOTA, json)?;
    match fields.keys().filter(|field| !Quota::FIELDS.contains(&field.as_str()) || !level.has_limit(field)).min() {
        Some(field) => Err(range(format!("a quota has no field {field:?}"))),
        None => Ok(()),
    }
}

fn check_share_rules(name: &str, rules: &ShareRules) -> Result<()> {
    use limits::*;
    require(name == share_rules::NAME, || format!("the rules for shares are named {:?}", share_rules::NAME))?;
    let rows = rules.rows.len();
    require(rows <= SHARE_RULES_MAX, || format!("at most {SHARE_RULES_MAX} rules for shares, not {rows}"))?;
    let mut shares = rules.rows.iter().map(|row| &row.share).chain(&rules.restricted);
    require(shares.all(|share| (1..=NAME_BYTES_MAX).contains(&share.len())), || {
        format!("the name of a share has 1 to {NAME_BYTES_MAX} bytes")
    })?;
    require(rules.restricted.iter().all(|share| share != SHARE_UNDEFINED), || {
        format!("{SHARE_UNDEFINED:?} cannot be restricted: it takes the jobs that get no other share")
    })
}

fn check_timeouts(timeouts: &Timeouts) -> Result<()> {
    use limits::*;
    require(timeouts.rows.len() <= TIMEOUT_ROWS_MAX, || {
        format!("at most {TIMEOUT_ROWS_MAX} rows, not {}", timeouts.rows.len())
    })?;
    for (position, row) in timeouts.rows.iter().enumerate() {
        require(row.limit_s <= TIMEOUT_LIMIT_S_MAX, || {
            format!("row {position}: limit_s is at most {TIMEOUT_LIMIT_S_MAX}")
        })?;
        let short = row.label.len() <= NAME_BYTES_MAX && row.queue.len() <= NAME_BYTES_MAX;
        require(short, || format!("row {position}: label and queue have at most {NAME_BYTES_MAX} bytes"))?;
        require(!row.state.is_final(), || format!("row {position}: {} jobs have ended", row.state))?;
    }
    Ok(())
}

fn check_rules(rules: &Rules) -> Result<()> {
    use limits::*;
    let rows = rules.rows.len();
    require(rows <= RULES_MAX, || format!("at most {RULES_MAX} retry rules, not {rows}"))?;
    for row in &rules.rows {
        let texts = [&row.name, &row.source, &row.text, &row.queue, &row.label];
        require(!row.name.is_empty() && texts.iter().all(|text| text.len() <= NAME_BYTES_MAX), || {
            format!("retry rule {:?}: name has 1 to {NAME_BYTES_MAX} bytes, other texts have at most as many", row.name)
        })?;
        let codes = row.codes.len();
        require(codes <= RULE_CODES_MAX, || {
            format!("retry rule {:?}: at most {RULE_CODES_MAX} codes, not {codes}", row.name)
        })?;
        if let FaultThen::Memory { percent, .. } = row.then {
            require((101..=10_000).contains(&percent), || {
                format!("retry rule {:?}: memory is 101 to 10000 percent, not {percent}", row.name)
            })?;
        }
    }
    Ok(())
}

fn check_setting(name: &str, value: &Setting) -> Result<()> {
    let Some(schema) = setting::find(name) else {
        return Err(range(format!("no setting is named {name:?}")));
    };
    require((schema.min..=schema.max).contains(&value.value), || {
        format!("{name} is {} to {} {}, not {}", schema.min, schema.max, schema.unit, value.value)
    })
}

/// Validates a node's addresses and zone.
pub(super) fn check_node(node: &Node) -> Result<()> {
    let max = limits::ADDRESS_BYTES_MAX;
    for (field, address) in [("api", &node.api), ("peer", &node.peer), ("http", &node.http)] {
        let port = address
            .rsplit_once(':')
            .filter(|(host, _)| !host.is_empty())
            .and_then(|(_, port)| port.parse::<u16>().ok());
        require(address.len() <= max && port.is_some_and(|p| p > 0), || {
            format!("{field} is host:port of at most {max} bytes")
        })?;
    }
    require(node.zone.len() <= max, || format!("zone has at most {max} bytes"))
}

/// Validates the form of a shard table. The machine checks whether its nodes exist.
pub(super) fn check_shards(table: &ShardTable) -> Result<()> {
    let shards = table.replicas.len();
    require((1..=usize::from(SHARD_MAX)).contains(&shards), || {
        format!("a cluster has 1 to {SHARD_MAX} shards, not {shards}")
    })?;
    for (position, replicas) in table.replicas.iter().enumerate() {
        let shard = position + 1;
        let max = limits::REPLICAS_MAX;
        require((1..=max).contains(&replicas.len()), || {
            format!("shard {shard} has {} replicas; 1 to {max} are allowed", replicas.len())
        })?;
        let distinct: BTreeSet<_> = replicas.iter().collect();
        require(distinct.len() == replicas.len(), || format!("shard {shard} names a node twice"))?;
    }
    let shape = |rows: &[Vec<u32>]| rows.iter().map(Vec::len).collect::<Vec<_>>();
    require(table.incarnations.is_empty() || shape(&table.incarnations) == shape(&table.replicas), || {
        "incarnations: one for each replica".to_owned()
    })?;
    let known = |shard: &u16| (1..=shards).contains(&usize::from(*shard));
    require(table.leaving.keys().all(known), || "leaving: there is no such shard".to_owned())?;
    let few = table.leaving.values().all(|replicas| replicas.len() <= limits::REPLICAS_MAX);
    require(few, || format!("leaving: at most {} replicas of a shard", limits::REPLICAS_MAX))?;
    Ok(())
}
