//! The level, and the effect of entries that were logged at a lower one.

use super::*;
use crate::meta::limits::DAY_MS;

fn put_level(level: u32) -> MetaCommand {
    put(kind::SETTING, setting::FEATURE_LEVEL.name, &format!(r#"{{"value":{level}}}"#), None)
}

/// A cluster that an earlier release has founded and raised to this level.
pub(super) fn old(level: u32) -> MetaMachine {
    let MetaCommand::Found { cluster, nodes, shards, .. } = bootstrap() else { unreachable!() };
    let mut machine = MetaMachine::new();
    run(&mut machine, 1_000, &MetaCommand::Bootstrap { cluster, nodes, shards });
    assert_eq!(machine.level(), 1);
    run(&mut machine, 1_000, &put_level(level));
    machine
}

#[test]
fn the_level_rises_and_never_falls() {
    let mut machine = old(2);
    for (command, after) in [
        (put_level(1), 2),
        (put_level(7), 7),
        (delete(kind::SETTING, setting::FEATURE_LEVEL.name, None), 7),
        (bootstrap(), 7),
        (MetaCommand::Level(LEVEL), LEVEL),
        (MetaCommand::Level(3), LEVEL),
    ] {
        run(&mut machine, 1, &command);
        assert_eq!((machine.level(), MetaView::new(&machine).unwrap().level()), (after, after), "{command:?}");
    }
}

#[test]
fn an_old_entry_gets_the_reply_of_its_level() {
    let new = |kind, name, json| put(kind, name, json, None);
    let one_shard = r#"{"replicas":[[1]]}"#;
    let (no_kind, no_setting) = ("invalid: no kind of object is named", "invalid: no setting is named");
    // The first level with the present reply, and how the replies below it begin.
    for (since, command, before) in [
        (5, new(kind::QUEUE, "CERN*", "{}"), r#"invalid: queue name "CERN*": only letters"#),
        (8, new(kind::SHARE_RULES, "default", "{}"), no_kind),
        (8, new(moso_proto::exclusion::KIND, "CERN", "[]"), no_kind),
        (8, new(kind::SHARDS, SHARDS_NAME, one_shard), "invalid: the cluster was made with 2 shards"),
        (9, new(kind::OUTAGES, "CERN", "{}"), no_kind),
        (9, new(kind::BACKUP, "last", "{}"), no_kind),
        (9, new(kind::SETTING, "worker_arrival_s", r#"{"value":4}"#), no_setting),
        (9, new(kind::SETTING, "cores_per_gpu", r#"{"value":4}"#), no_setting),
        (10, new(kind::SETTING, "keep_finished_s", r#"{"value":4}"#), no_setting),
        (1, new(kind::SETTING, "probe_every_s", r#"{"value":4}"#), ""),
    ] {
        let now = line(&run(&mut ready(), 2_000, &command));
        for level in 1..=LEVEL {
            let then = line(&run(&mut old(level), 2_000, &command));
            let is_right = if level < since { then.starts_with(before) && then != now } else { then == now };
            assert!(is_right, "level {level}, {command:?}: {then}");
        }
    }
}

#[test]
fn the_settings_of_old_levels_still_exist() {
    assert!(replay::Level(10).settings().into_iter().all(|name| setting::find(name).is_some()));
}

#[test]
fn users_objects_had_no_room_of_their_own_until_level_8() {
    for (level, stored) in [(7, 1_001), (8, 1_000)] {
        let mut machine = old(level);
        (0..1_001).for_each(|n| drop(run(&mut machine, 1, &put(kind::PANDA_HARVESTER, &format!("h{n}"), "{}", None))));
        assert_eq!(machine.list(kind::PANDA_HARVESTER).count(), stored);
    }
}

#[test]
fn the_audit_log_aged_by_date_until_level_8() {
    for (level, kept) in [(7, 1), (8, 2)] {
        let mut machine = old(level);
        for time_ms in [2_000, 1_000 * DAY_MS] {
            run(&mut machine, time_ms, &MetaCommand::Audit { events: vec![AuditEvent::default()] });
        }
        assert_eq!(machine.audit().count(), kept);
    }
}
