use super::Principal;
use super::start::{Check, Start, Way, check_queue};
use crate::leader::fixtures::{SHARES, user, view};
use crate::meta::{MetaView, Traits};
use moso_proto::object::kind;

fn start<'a>(owner: &'a str, group: &'a str) -> Start<'a> {
    Start { way: Way::Submit, owner, group, label: "user", priority: None, share: None, queue: None }
}

fn failed(start: Start<'_>, who: &Principal, meta: &MetaView) -> Option<Check> {
    start.check(who, meta, 0).err().map(|denied| denied.check)
}

#[test]
fn a_priority_needs_the_right_of_the_user_or_the_group() {
    let users = [("*", 2_000), ("anna", 3_000), ("low", 500), ("group:higgs", 4_000)];
    let users = users.map(|(name, most)| (name, format!(r#"{{"max_priority":{most}}}"#)));
    let meta = view(&users.each_ref().map(|(name, json)| (kind::USER, *name, json.as_str())));
    for (owner, group, most) in [("anna", "", 3_000), ("bob", "", 2_000), ("low", "top", 500), ("low", "higgs", 4_000)]
    {
        let tried = [most, most + 1].map(|priority| Start { priority: Some(priority), ..start(owner, group) });
        assert_eq!(tried.map(|start| failed(start, &user(owner), &meta)), [None, Some(Check::Priority)], "{owner}");
    }
    assert_eq!(failed(Start { priority: Some(10_000), ..start("low", "") }, &Principal::anyone(), &meta), None);
}

#[test]
fn a_share_is_open_until_it_is_restricted_or_the_user_has_another() {
    let objects = [
        (kind::SHARE_RULES, "default", r#"{"restricted":["Production","Analysis/Express"]}"#),
        (kind::USER, "ann", r#"{"share":"Analysis"}"#),
        (kind::USER, "group:higgs", r#"{"share":"Production/MC"}"#),
        (kind::USER, "tom", r#"{"shares":["Test","Production"]}"#),
    ];
    let meta = view(&objects);
    for (owner, group, expected) in [
        ("bob", "", "Analysis Open higgs"),
        ("ann", "", "Analysis"),
        ("ann", "higgs", "Analysis Production/MC"),
        ("tom", "", "Analysis Production Production/MC Test Open higgs"),
    ] {
        let may =
            |share: &&str| failed(Start { share: Some(share), ..start(owner, group) }, &user(owner), &meta).is_none();
        assert_eq!(SHARES.into_iter().filter(may).collect::<Vec<_>>().join(" "), expected, "{owner} {group}");
    }
}

#[test]
fn a_task_gets_the_first_share_that_it_may_use() {
    let rules = r#"{"restricted":["Production"],"rows":[
        {"share":"Production/MC","campaign":"mc2*, !MC21","processing_type":"simul"},
        {"share":"Gone","name":"*"},
        {"share":"Open","name":"*.open.*"}]}"#;
    let objects = [
        (kind::SHARE_RULES, "default", rules),
        (kind::USER, "group:top", r#"{"shares":["Production"]}"#),
        (kind::USER, "ann", r#"{"share":"Analysis/Express"}"#),
        (kind::USER, "*", r#"{"share":"Analysis"}"#),
    ];
    let meta = view(&objects);
    let simul = Traits { owner: "bob", group: "top", campaign: "MC23a", processing_type: "simul", ..Traits::default() };
    let panda = Traits { owner: "bob", body_type: "panda", ..Traits::default() };
    for (task, share) in [
        (simul, "Production/MC"),
        (Traits { campaign: "mc21", ..simul }, "Analysis"),
        (Traits { processing_type: "", name: "user.open.1", ..simul }, "Open"),
        (Traits { group: "", ..simul }, "Analysis"),
        (Traits { owner: "ann", name: "user.open.1", group: "", ..simul }, "Analysis/Express"),
        (Traits { group: "higgs", ..panda }, "higgs"),
        (Traits { label: "Test", ..panda }, "Analysis"),
    ] {
        assert_eq!(meta.share_of(&task), share, "{task:?}");
    }
}

#[test]
fn a_ban_holds_whoever_asks_but_operators_can_move_the_jobs_away() {
    let banned = r#"{"banned":true}"#;
    let meta = view(&[(kind::USER, "eve", banned), (kind::USER, "group:top", banned)]);
    let manager = |name| Principal { production: ["higgs".into()].into(), ..user(name) };
    let operator = Principal { operator: true, ..user("olga") };
    for (way, owner, group, who, expected) in [
        (Way::Retry, "eve", "higgs", manager("carol"), Some(Check::Ban)),
        (Way::Retry, "bob", "higgs", manager("eve"), Some(Check::Ban)),
        (Way::Retry, "bob", "higgs", manager("carol"), None),
        (Way::Submit, "bob", "higgs", manager("carol"), Some(Check::Role)),
        (Way::Release, "bob", "top", user("bob"), Some(Check::Ban)),
        (Way::Release, "eve", "", operator.clone(), Some(Check::Ban)),
        (Way::Move, "eve", "", operator.clone(), None),
        (Way::Submit, "limit:seats", "", operator, Some(Check::Role)),
    ] {
        assert_eq!(failed(Start { way, ..start(owner, group) }, &who, &meta), expected, "{way:?} {owner} {who:?}");
    }
}

#[test]
fn a_closed_queue_gives_its_state_if_nobody_gave_a_reason() {
    for (json, reason) in [
        (r#"{"state":"offline"}"#, "it is offline"),
        (r#"{"state":"brokeroff"}"#, "it is draining"),
        (r#"{"state":"offline","reason":"power cut"}"#, "power cut"),
    ] {
        let meta = view(&[(kind::QUEUE, "CERN", json)]);
        let denied = check_queue(meta.queue("CERN").unwrap(), &meta, 0).unwrap_err();
        assert_eq!(denied.fault.message, format!("queue CERN is not accepting jobs at the moment: {reason}"));
    }
}
