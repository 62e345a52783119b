use super::*;
use crate::leader::admission::Facts;
use crate::leader::fixtures::{self, user};
use crate::leader::rights::Principal;
use crate::records::schedule::{Fired, Operator, TEMPLATE_BYTES_MAX};
use moso_proto::ShardId;
use moso_proto::object::kind;

fn midnight_ms(date: &str) -> u64 {
    format!("{date}T00:00:00Z").parse::<jiff::Timestamp>().unwrap().as_millisecond() as u64
}

/// Day and UTC time of the next three periods in Zurich.
fn periods(cron: &str, date: &str) -> Vec<String> {
    let calendar = Calendar::parse(cron, "europe/ZURICH").unwrap();
    calendar
        .open_periods(midnight_ms(date), &Fired::default())
        .take(3)
        .map(|ms| period_label(ms)[6..13].to_owned())
        .collect()
}

fn declare(cron: &str, change: impl FnOnce(&mut v1::SubmitRequest)) -> Result<Schedule, Fault> {
    let task = Some(v1::TaskSpec { queue: "q".into(), group: "higgs".into(), ..Default::default() });
    let mut task = v1::SubmitRequest { task, array: 2, ..Default::default() };
    change(&mut task);
    let spec = v1::ScheduleSpec {
        name: "nightly".into(),
        cron: cron.into(),
        task: Some(task),
        expires_after_ms: 50,
        ..Default::default()
    };
    let (key, definition) = define(spec, &Principal { issued_s: 5, expires_s: 6, ..user("ann") }, 0)?;
    Ok(Schedule { key, definition, ..Schedule::default() })
}

#[test]
fn fixed_times_occur_once_on_the_days_when_clocks_change() {
    assert_eq!(periods("30 2 * * *", "2025-03-29"), ["29T0130", "30T0100", "31T0030"]);
    assert_eq!(periods("30 2 * * *", "2025-10-25"), ["25T0030", "26T0030", "27T0130"]);
    assert_eq!(periods("30 2,14 * * *", "2025-10-26"), ["26T0030", "26T1330", "27T0130"]);
    assert_eq!(periods("30 * * * *", "2025-10-26"), ["26T0030", "26T0130", "26T0230"]);
}

#[test]
fn searching_backwards_finds_the_same_periods() {
    for cron in ["30 2 * * *", "0,30 1-3 * * *", "*/20 * * * *", "0 */2 * * *"] {
        let calendar = Calendar::parse(cron, "Europe/Zurich").unwrap();
        for start_ms in ["2025-03-30", "2025-10-26"].map(midnight_ms) {
            let all: Vec<u64> = calendar.open_periods(start_ms - 86_400_000, &Fired::default()).take(100).collect();
            for now_ms in (0..24).map(|step| start_ms + step * 600_000 + 7) {
                assert_eq!(
                    calendar.latest_ms(now_ms),
                    all.iter().copied().rfind(|&ms| ms <= now_ms),
                    "{cron} {now_ms}"
                );
            }
        }
    }
}

#[test]
fn the_day_fields_combine_as_in_crontab() {
    assert_eq!(periods("0 12 1,15 * mon", "2025-01-01"), ["01T1100", "06T1100", "13T1100"]);
    assert_eq!(periods("0 12 */2 * mon", "2025-01-01"), ["13T1100", "27T1100", "03T1100"]);
    assert_eq!(periods("0 0 12 1-3 * */2", "2025-01-01"), ["02T1100", "01T1100", "02T1100"]);
}

#[test]
fn sunday_has_its_usual_spellings() {
    for cron in ["0 0 * * 0", "0 0 * * 7", "0 0 0 * jAn Sun", "@Weekly"] {
        assert_eq!(periods(cron, "2025-01-01"), ["04T2300", "11T2300", "18T2300"], "{cron}");
    }
}

#[test]
fn invalid_declarations_are_refused_with_the_cause() {
    let causes =
        [("0 0 30 2 *", "never matches"), ("* * *", "fields is 3"), ("@reboot", "word"), ("61 * * * *", "not a valid")];
    for (cron, cause) in causes {
        assert!(declare(cron, |_| ()).unwrap_err().message.contains(cause), "{cron}");
    }
    assert!(Calendar::parse("@daily", "Mars/Olympus").is_err());
    assert!(
        declare("@daily", |task| task.steps.get_or_insert_default().key = "k".into())
            .unwrap_err()
            .message
            .contains("a key")
    );
    let large =
        declare("@daily", |task| task.steps.get_or_insert_default().notify = vec!["x".repeat(TEMPLATE_BYTES_MAX)]);
    assert!(large.unwrap_err().message.contains("at most 65536"));
}

#[test]
fn every_firing_is_admitted_by_the_current_objects() {
    let schedule = declare("@daily", |_| ()).unwrap();
    let fire = |queue, ann| {
        let meta = &fixtures::view(&[(kind::QUEUE, queue, "{}"), (kind::USER, "ann", ann)]);
        let who = &submitter(&schedule, meta, 9_000).map_err(|fault| fault.message)?;
        let task = task_for(&schedule.key, &schedule.definition, 0, 9_000, [0; 16]).unwrap();
        admit_scheduled(task, Facts { who, meta, now_ms: 9_000 }).map_err(|why| format!("{why:?}"))
    };
    let Command::Submit(task) = fire("q", "{}").unwrap() else { panic!("not a plain task") };
    assert_eq!((&*task.name, &*task.class.owner, task.expires_at_ms), ("nightly-19700101T000000Z", "ann", 9_050));
    assert!(fire("other", "{}").unwrap_err().contains("no queue"));
    assert!(fire("q", r#"{"locked":true}"#).unwrap_err().contains("locked"));
    assert!(fire("q", r#"{"banned":true}"#).unwrap_err().contains("banned"));
    assert!(fire("q", r#"{"tokens_from_s":6}"#).unwrap_err().contains("revoked"));
}

#[test]
fn an_operators_rights_end_with_their_credentials() {
    let meta = &fixtures::view(&[]);
    for (author, operator, now_ms, is_operator) in [
        ("olga", Operator::Until(6_000), 5_999, Some(true)),
        ("olga", Operator::Until(6_000), 6_000, None),
        ("ann", Operator::NotNeeded, 9_000, Some(false)),
        ("ann", Operator::Undated, 9_000, Some(false)),
        ("olga", Operator::Undated, 9_000, None),
        ("", Operator::Undated, 9_000, Some(true)),
    ] {
        let mut schedule = declare("@daily", |_| ()).unwrap();
        (schedule.definition.author.user, schedule.definition.author.operator) = (author.into(), operator);
        let who = submitter(&schedule, meta, now_ms);
        assert_eq!(who.as_ref().ok().map(|who| who.operator), is_operator, "{author} {operator:?}");
        assert!(who.err().is_none_or(|fault| fault.message.contains("moso schedule renew nightly --owner ann")));
    }
}

#[test]
fn the_group_does_not_see_the_variables_of_any_step() {
    let body = bytes::Bytes::from(r#"{"argv":["a"],"inherited":{"A":"SECRET"}}"#);
    let step = Some(v1::StepSpec { body: body.clone(), ..Default::default() });
    let schedule = declare("@daily", |task| {
        task.task.as_mut().unwrap().body = body.clone();
        task.jobs = vec![v1::JobSpec { body, ..Default::default() }];
        let steps = task.steps.get_or_insert_default();
        (steps.build, steps.merge) = (step.clone(), Some(v1::Merge { step, ..Default::default() }));
    });
    let schedule = schedule.unwrap();
    let secrets = |who| format!("{:?}", view(&schedule, ShardId(1), &user(who), 0, 1)).matches("SECRET").count();
    assert_eq!(["ann", "bob"].map(secrets), [4, 0]);
}

#[test]
fn templates_and_webhooks_are_private() {
    let schedule =
        declare("@daily", |task| task.steps.get_or_insert_default().notify = vec!["https://example.org/secret".into()])
            .unwrap();
    let targets = |who| view(&schedule, ShardId(1), &who, 0, 1).task.map(|task| task.steps.unwrap().notify.len());
    assert_eq!([user("ann"), user("bob"), Principal::sponsored("ann", &[])].map(targets), [Some(1), Some(0), None]);
}

#[test]
fn other_dialects_are_refused_with_advice() {
    for (cron, advice) in [
        ("0 0 12 ? * 2-6", "Quartz"),
        ("0 0 12 ? * 6#3", "Quartz"),
        ("CRON_TZ=Asia/Tokyo 0 3 * * *", "--time-zone"),
        ("cron_tz=asia/tokyo 0 3 * * *", "--time-zone"),
        ("0 22-2/2 * * *", "split it"),
    ] {
        let Err(fault) = Calendar::parse(cron, "") else { panic!("{cron} was accepted") };
        assert!(fault.message.contains(advice), "{}", fault.message);
    }
    for cron in ["0 0 12 ? * fri#3", "0 0 12 1 * ?", "0 12 * * 2-6"] {
        assert!(Calendar::parse(cron, "").is_ok(), "{cron}");
    }
}

#[test]
fn a_step_must_fit_its_field() {
    for (cron, field) in [
        ("*/61 * * * * *", "second"),
        ("*/90 * * * *", "minute"),
        ("0 5,10-50/300 * * * *", "minute"),
        ("0 */36 * * *", "hour"),
        ("0 0 */45 * *", "day of month"),
        ("0 0 1 1/13 *", "month"),
        ("0 0 * * */14", "day of week"),
    ] {
        let Err(fault) = Calendar::parse(cron, "") else { panic!("{cron} was accepted") };
        assert!(fault.message.contains(&format!("in the {field} field")), "{}", fault.message);
    }
    for cron in ["*/60 * * * * *", "*/60 * * * *", "0 */24 * * *", "0 0 1 */12 *"] {
        assert!(Calendar::parse(cron, "").is_ok(), "{cron}");
    }
}
