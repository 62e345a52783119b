//! The user object, and how the three objects of earlier releases become one.

use super::levels::old;
use super::*;
use crate::meta::old_users::{ACCOUNT, QUOTA};
use serde_json::{Value, json};

/// What 0.5 could store, with a ban and a lock of everybody.
const STORED: [(&str, &str, &str); 17] = [
    (kind::USER, "*", r#"{"max_running":2,"banned":true,"locked":true}"#),
    (ACCOUNT, "*", r#"{"max_cores":8}"#),
    (QUOTA, "*", r#"{"max_gpus":4}"#),
    (kind::USER, "ann", r#"{"max_live":5}"#),
    (ACCOUNT, "ann", r#"{"shares":["Test"],"usage_factor":0.5,"exempt":["max_gpus","locked"]}"#),
    (QUOTA, "ann", r#"{"own_workers":["HPC"]}"#),
    // Without an account, these three inherited no ban and no lock.
    (kind::USER, "olga", "{}"),
    (kind::USER, "eve", r#"{"banned":true}"#),
    (kind::USER, "group:higgs", "{}"),
    (QUOTA, "eve", r#"{"max_gpus":1}"#),
    (kind::USER, "bob", r#"{"max_running":7}"#),
    (ACCOUNT, "bob", "{}"),
    (ACCOUNT, "cat", r#"{"max_cores":3}"#),
    (QUOTA, "dan", r#"{"max_gpus":2}"#),
    (kind::USER, "group:*", r#"{"banned":true}"#),
    (kind::USER, "limit:seats", r#"{"max_running":9}"#),
    (ACCOUNT, "limit:removed", "{}"),
];

fn stored() -> MetaMachine {
    let mut machine = old(10);
    for (kind, name, json) in STORED {
        let reply = run(&mut machine, 2_000, &put(kind, name, json, None));
        assert!(matches!(reply, MetaReply::Ok(_)), "{reply:?}");
    }
    machine
}

/// Checks the limits that 0.5 derives from [`STORED`].
#[track_caller]
fn check_limits(view: &MetaView) {
    let expected = json!({
        "new": {"max_running": 2, "banned": true, "locked": true, "max_cores": 8, "max_gpus": 4},
        "ann": {"max_running": 2, "banned": true, "max_live": 5, "max_cores": 8, "own_workers": ["HPC"],
                "shares": ["Test"], "usage_factor": 0.5},
        "olga": {"max_running": 2, "banned": false, "max_cores": 8, "max_gpus": 4},
        "eve": {"max_running": 2, "banned": true, "max_cores": 8, "max_gpus": 1},
        "bob": {"max_running": 7, "banned": true, "locked": true, "max_cores": 8, "max_gpus": 4},
        "cat": {"max_running": 2, "banned": true, "locked": true, "max_cores": 3, "max_gpus": 4},
        "dan": {"max_running": 2, "banned": true, "locked": true, "max_cores": 8, "max_gpus": 2},
        "group:higgs": {"max_running": 0, "banned": false},
        "group:new": {"max_running": 0, "banned": true},
        "limit:seats": {"max_running": 9, "banned": false},
    });
    for (name, limits) in expected.as_object().unwrap() {
        assert_eq!(&json!(view.user(name).user), limits, "{name}");
    }
}

fn upgrade(machine: &mut MetaMachine) {
    assert!(matches!(run(machine, 3_000, &MetaCommand::Level(LEVEL)), MetaReply::Ok(_)));
}

#[test]
fn the_same_limits_hold_before_and_after_the_level() {
    let mut machine = stored();
    let before = MetaView::new(&machine).unwrap();
    check_limits(&before);
    upgrade(&mut machine);
    let after = before.follow(&machine).unwrap();
    check_limits(&after);
    assert_eq!(after, MetaView::new(&machine).unwrap());
    assert_eq!(MERGED_KINDS.map(|kind| machine.list(kind).count()), [0, 0]);
}

#[test]
fn a_view_follows_old_entries() {
    let (mut machine, mut view) = (old(10), MetaView::default());
    for (kind, name, json) in STORED {
        run(&mut machine, 2_000, &put(kind, name, json, None));
        view = view.follow(&machine).unwrap();
        assert_eq!(view, MetaView::new(&machine).unwrap(), "{kind} {name}");
    }
}

#[test]
fn the_merge_keeps_numbers_and_history_and_happens_once() {
    let (before, mut machine) = (stored(), stored());
    upgrade(&mut machine);
    let users = |machine: &MetaMachine| machine.list(kind::USER).cloned().collect::<Vec<_>>();
    let merged = users(&machine);
    let lines: Vec<_> = merged.iter().map(|user| format!("{} {} {}", user.name, user.id, user.author)).collect();
    let expected = "* 1 moso, ann 2 moso, bob 6 ann, cat 9 moso, dan 10 moso, eve 4 moso, group:* 7 ann, \
                    group:higgs 5 moso, limit:seats 8 ann, olga 3 moso";
    assert_eq!(lines.join(", "), expected);
    assert_eq!(machine.get(kind::USER, "bob"), before.get(kind::USER, "bob"));
    for (kind, name) in [(kind::USER, "ann"), (ACCOUNT, "ann"), (QUOTA, "ann")] {
        assert_eq!(machine.history(kind, name)[1..], before.history(kind, name)[..], "{kind}");
    }
    // A second merge would exempt those who have just inherited the ban.
    upgrade(&mut machine);
    assert_eq!(users(&machine), merged);
    let written = machine.take_dirty().into_iter().filter_map(|(key, value)| Some((key, value?)));
    assert_eq!(MetaMachine::load(written).unwrap().digest(), machine.digest());
}

#[test]
fn a_restored_backup_is_merged_in_the_same_way() {
    let mut machine = MetaMachine::load(stored().encode_records().into_iter()).unwrap();
    let MetaCommand::Found { nodes, shards, .. } = bootstrap() else { unreachable!() };
    machine.bootstrap_from_backup(2_500, "new", &nodes, &shards).unwrap();
    check_limits(&MetaView::new(&machine).unwrap());
    upgrade(&mut machine);
    check_limits(&MetaView::new(&machine).unwrap());
    assert_eq!(machine.list(ACCOUNT).count(), 0);
}

#[test]
fn a_later_ban_of_everybody_holds_for_all_who_are_not_exempt() {
    let mut machine = old(7);
    run(&mut machine, 2_000, &put(kind::USER, "old", "{}", None));
    upgrade(&mut machine);
    for (name, json) in [("new", "{}"), ("free", r#"{"exempt":["locked"]}"#), ("*", r#"{"banned":true,"locked":true}"#)]
    {
        run(&mut machine, 4_000, &put(kind::USER, name, json, None));
    }
    let view = MetaView::new(&machine).unwrap();
    let access = ["old", "new", "free"].map(|name| (view.user(name).banned, view.user(name).locked));
    assert_eq!(access, [(true, true), (true, true), (true, false)]);
}

#[test]
fn old_entries_keep_their_replies() {
    let new = |kind, json| put(kind, "ann", json, None);
    let no_kind = |kind: &str| format!("invalid: {}", moso_proto::object::ObjectError::Kind(kind.to_owned()));
    let no_cores = "invalid: not a user: unknown field `max_cores`, expected one of `max_running`, `banned`, `locked`, \
                    `tokens_from_s`, `calls_per_s`, `jobs_per_s`, `max_live`, `max_priority`, `share`, `starts_per_min` \
                    at line 1 column 12";
    let no_gpus = "invalid: not a account: unknown field `max_gpus`, expected one of `max_cores`, `shares`, \
                   `usage_factor`, `exempt` at line 1 column 11";
    let no_struct = |kind: &str, name: &str| {
        format!("invalid: not a {kind}: invalid type: integer `1`, expected struct {name} at line 1 column 1")
    };
    let (gpus, workers) = (r#"{"exempt":["max_gpus"]}"#, r#"{"own_workers":["*"]}"#);
    for (levels, command, expected) in [
        (1..=10, new(kind::USER, r#"{"max_cores":2}"#), no_cores.to_owned()),
        (1..=10, new(kind::USER, "1"), no_struct("user", "User")),
        (1..=10, new(kind::USER, "{}"), r#"user/ann v8 id1 {"max_running":0,"banned":false}"#.to_owned()),
        (1..=7, new(ACCOUNT, "{}"), no_kind(ACCOUNT)),
        (8..=10, new(ACCOUNT, r#"{"max_cores":2}"#), r#"account/ann v8 id0 {"max_cores":2}"#.to_owned()),
        (8..=10, new(ACCOUNT, r#"{"max_gpus":2}"#), no_gpus.to_owned()),
        (8..=10, new(ACCOUNT, "1"), no_struct("account", "Account")),
        (8..=8, new(ACCOUNT, gpus), r#"invalid: exempt: ann has no field "max_gpus""#.to_owned()),
        (9..=10, new(ACCOUNT, gpus), format!("account/ann v8 id0 {gpus}")),
        (1..=10, delete(ACCOUNT, "ann", None), r#"not_found: there is no account named "ann""#.to_owned()),
        (1..=8, new(QUOTA, "{}"), no_kind(QUOTA)),
        (9..=10, new(QUOTA, r#"{"max_gpus":2}"#), r#"quota/ann v8 id0 {"max_gpus":2}"#.to_owned()),
        (9..=10, new(QUOTA, r#"{"max_cores":2}"#), r#"invalid: a quota has no field "max_cores""#.to_owned()),
        (9..=10, new(QUOTA, "1"), no_struct("quota", "Quota")),
        (9..=9, new(QUOTA, workers), r#"invalid: a quota has no field "own_workers""#.to_owned()),
        (10..=10, new(QUOTA, workers), format!("quota/ann v8 id0 {workers}")),
        (1..=8, delete(QUOTA, "ann", None), no_kind(QUOTA)),
        (9..=10, delete(QUOTA, "ann", None), r#"not_found: there is no quota named "ann""#.to_owned()),
        (LEVEL..=LEVEL, new(ACCOUNT, "{}"), no_kind(ACCOUNT)),
        (LEVEL..=LEVEL, new(QUOTA, "{}"), no_kind(QUOTA)),
        (LEVEL..=LEVEL, delete(ACCOUNT, "ann", None), no_kind(ACCOUNT)),
        (LEVEL..=LEVEL, delete(QUOTA, "ann", None), no_kind(QUOTA)),
    ] {
        for level in levels {
            assert_eq!(line(&run(&mut old(level), 2_000, &command)), expected, "level {level}");
        }
    }
}

#[test]
fn a_user_has_all_fields_and_they_are_checked() {
    let all = r#"{"max_running":1,"banned":false,"max_cores":2,"own_workers":["Q"],"max_gpus":3,"exempt":["locked"]}"#;
    let user = |name, json: Value| put(kind::USER, name, &json.to_string(), None);
    check_replies(&[
        (put(kind::USER, "ann", all, None), format!("user/ann v8 id1 {all}")),
        (
            user("ann", json!({"usage_factor": 1_001})),
            "invalid: usage_factor is a number from 0 to 1000, not 1001".to_owned(),
        ),
        (
            user("group:higgs", json!({"exempt": ["locked"]})),
            r#"invalid: exempt: group:higgs has no field "locked""#.to_owned(),
        ),
    ]);
}
