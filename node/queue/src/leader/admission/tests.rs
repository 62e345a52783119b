use super::extension::Extension;
use super::*;
use crate::base::limits::{ARRAY_JOBS_MAX, PRIORITY_DEFAULT};
use crate::leader::fixtures::{user, view};
use crate::leader::rights::{Principal, Queues};
use crate::meta::MetaView;
use crate::records::command::{MergeOptions, ParentOptions, Submit};
use crate::records::notice::TARGETS_MAX;
use crate::records::workflow::WATCHED_JOBS;
use moso_proto::object::kind;
use moso_proto::{ShardId, setting, v1};

fn cluster() -> MetaView {
    let objects = [
        (kind::QUEUE, "closed", r#"{"state":"offline"}"#),
        (kind::QUEUE, "Q", "{}"),
        (kind::USER, "anna", r#"{"max_priority":500,"share":"Open"}"#),
        (kind::USER, "limit:db", r#"{"max_running":2}"#),
        (kind::SETTING, "shard_jobs_max", r#"{"value":1000}"#),
    ];
    view(&objects)
}

fn request(change: impl FnOnce(&mut v1::TaskSpec)) -> v1::SubmitRequest {
    let mut spec = v1::TaskSpec { queue: "Q".into(), priority: PRIORITY_DEFAULT, ..Default::default() };
    change(&mut spec);
    v1::SubmitRequest { submission_id: vec![1; 16].into(), task: Some(spec), array: 3, ..Default::default() }
}

fn list(priorities: &[Option<i32>]) -> v1::SubmitRequest {
    let jobs = priorities.iter().map(|&priority| v1::JobSpec { priority, ..Default::default() }).collect();
    v1::SubmitRequest { jobs, array: 0, ..request(|_| ()) }
}

fn tagged(tag: &str) -> Option<v1::Needs> {
    Some(v1::Needs { tags: vec![tag.into()], ..Default::default() })
}

fn plain(request: v1::SubmitRequest) -> Result<Submit, Rejection> {
    admit(request, Facts { who: &user("anna"), meta: &cluster(), now_ms: 0 })
}

#[track_caller]
fn refused<T: std::fmt::Debug>(result: Result<T, Rejection>, words: &str) {
    let text = format!("{:?}", result.unwrap_err());
    assert!(text.contains(words), "{text}");
}

#[test]
fn defaults_come_from_the_caller() {
    let (meta, submit) = (cluster(), plain(list(&[None, Some(PRIORITY_DEFAULT), Some(7)])).unwrap());
    assert_eq!((&*submit.class.owner, submit.priority, submit.submission), ("anna", 500, [1; 16]));
    assert_eq!(submit.jobs.iter().map(|job| job.priority).collect::<Vec<_>>(), [None, Some(500), Some(7)]);
    assert_eq!((submit.class.queue, submit.class.share), (meta.queue("Q").unwrap().id, meta.share("Open").unwrap().id));
    let who = &Principal { operator: true, ..user("olga") };
    let request = request(|spec| (spec.owner, spec.share) = ("anna".into(), "Test".into()));
    let submit = admit(request, Facts { who, meta: &meta, now_ms: 0 }).unwrap();
    assert_eq!((&*submit.class.owner, submit.class.share), ("anna", meta.share("Test").unwrap().id));
}

#[test]
fn permissions_and_names_are_checked() {
    refused(plain(request(|spec| spec.owner = "bob".into())), "check: Role");
    refused(plain(request(|spec| spec.priority = 501)), "check: Priority");
    refused(plain(list(&[Some(1), Some(501), None])), "check: Priority");
    refused(plain(request(|spec| spec.share = "Production/MC".into())), "check: Share");
    refused(plain(request(|spec| spec.queue = "closed".into())), "check: Queue");
    refused(plain(request(|spec| spec.queue = "none".into())), "no queue");
    refused(plain(request(|spec| spec.share = "none".into())), "no share");
    refused(plain(request(|spec| spec.campaign = "\n".into())), "campaign");
    refused(plain(request(|spec| spec.processing_type = "\n".into())), "processing_type");
    refused(plain(request(|spec| spec.needs = tagged("limit:none"))), "limit none is not defined");
    refused(plain(v1::SubmitRequest::default()), "does not specify a task");
    assert!(plain(request(|spec| spec.needs = tagged("limit:db"))).is_ok());
}

fn trace() -> v1::TraceContext {
    let traceparent = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01".into();
    v1::TraceContext { traceparent, tracestate: String::new() }
}

#[test]
fn unique_keys_and_trace_contexts_are_checked() {
    assert_eq!(plain(request(|_| ())).unwrap().origin, None);
    let keyed = request(|spec| (spec.unique_key, spec.body_type) = ("k".into(), "resize".into()));
    let submit = plain(keyed.clone()).unwrap();
    let key = submit.unique_key().unwrap();
    assert_eq!([&*key.key, &*key.owner, &*key.queue, &*key.body_type], ["k", "anna", "Q", "resize"]);
    refused(task(None, |work, _| *work = keyed), "cannot have a unique_key");
    refused(plain(v1::SubmitRequest { unless_waiting: true, ..request(|_| ()) }), "needs a unique_key");
    refused(plain(request(|spec| spec.unique_key = "k".repeat(257))), "unique_key is 257 bytes");
    assert!(plain(request(|spec| spec.trace_context = Some(trace()))).unwrap().origin.is_some());
    refused(plain(request(|spec| spec.trace_context = Some(Default::default()))), "traceparent");
}

#[test]
fn scouts_and_the_input_sizes_of_an_array_become_a_plan() {
    let facts = Facts { who: &user("anna"), meta: &cluster(), now_ms: 0 };
    let scouts = v1::Plan { scouts: 1, ..Default::default() };
    let sizes = v1::Plan { inputs: Some(Default::default()), ..Default::default() };
    for (plan, is_kept) in [(v1::Plan::default(), false), (scouts, true), (sizes.clone(), true)] {
        assert_eq!(
            admit(v1::SubmitRequest { plan: Some(plan), ..request(|_| ()) }, facts).unwrap().plan.is_some(),
            is_kept
        );
    }
    refused(admit(v1::SubmitRequest { plan: Some(sizes), ..list(&[None]) }, facts), "only for job arrays");
}

#[test]
fn prerequisites_name_all_objects_and_guard_pools() {
    let facts = Facts { who: &user("anna"), meta: &cluster(), now_ms: 0 };
    let jobs = ["limit:b", "other"].map(|tag| v1::JobSpec { needs: tagged(tag), ..Default::default() }).into();
    let all = v1::SubmitRequest { jobs, ..request(|spec| spec.needs = tagged("limit:a")) };
    let expected = Prerequisites { queue: "Q", share: "Open", limits: ["limit:a", "limit:b", "limit:c"].into() };
    assert_eq!(Prerequisites::of(&all, &tagged("limit:c"), facts), Ok(expected));
    let foreign = request(|spec| (spec.queue, spec.owner) = ("Q,closed".into(), "bob".into()));
    refused(Prerequisites::of(&foreign, None, facts), "check: Role");
}

fn task(
    upstream: Option<&Upstream>,
    change: impl FnOnce(&mut v1::SubmitRequest, &mut v1::Steps),
) -> Result<AdmittedTask, Rejection> {
    let mut work = request(|spec| (spec.body_type, spec.max_failed, spec.max_running) = ("text".into(), 2, 2));
    let mut steps = v1::Steps::default();
    change(&mut work, &mut steps);
    let extras = TaskExtras { note: "note".into(), registers: true, ..TaskExtras::default() };
    admit_task(work.with_steps(steps), extras, upstream, Facts { who: &user("anna"), meta: &cluster(), now_ms: 0 })
}

#[test]
fn a_task_can_wait_for_an_offline_queue_but_not_enter_a_draining_one() {
    let submit = |json, waits_if_offline| {
        let meta = &view(&[(kind::QUEUE, "Q", json)]);
        let task = request(|_| ());
        let extras = TaskExtras { waits_if_offline, ..TaskExtras::default() };
        admit_task(task, extras, None, Facts { who: &user("anna"), meta, now_ms: 0 })
    };
    assert_eq!(submit(r#"{"state":"offline"}"#, true).unwrap().initial_jobs, 3);
    refused(submit(r#"{"state":"offline"}"#, false), "it is offline");
    refused(submit(r#"{"state":"brokeroff"}"#, true), "it is draining");
}

fn watch(every_s: u32) -> Option<v1::Watch> {
    Some(v1::Watch { every_s, step: None })
}

#[test]
fn steps_inherit_from_the_work_and_the_build_waits_for_other_tasks() {
    let admitted = task(None, |work, task| {
        work.plan = Some(v1::Plan { after: vec![9], after_any: true, ..Default::default() });
        task.build = Some(v1::StepSpec { label: "user".into(), ..Default::default() });
        task.merge = Some(v1::Merge { step: None, jobs_per_job: 5, partial: true });
        (task.key, task.files, task.notify, task.grows_to) = ("k".into(), vec!["f".into()], vec!["n".into()], 8);
    });
    let AdmittedTask { command, initial_jobs } = admitted.unwrap();
    let (work, build, options) = (command.work, command.build.unwrap(), command.options);
    assert_eq!((initial_jobs, work.array, work.submission, work.max_running), (3, 3, [1; 16], 2));
    assert_eq!((&*build.class.owner, &*build.class.label, &*build.body_type), ("anna", "user", "text"));
    assert_eq!((build.priority, build.max_failed, build.max_running), (500, 0, 0));
    let waits = build.plan.unwrap();
    assert_eq!((waits.policy.after, waits.policy.after_any, work.plan.unwrap().policy.after), (vec![9], true, vec![]));
    assert_eq!((command.merge.unwrap().class, command.watch, command.close), (work.class, None, None));
    assert_eq!([&*options.key, &*options.note, &*options.files[0], &*options.notify[0]], ["k", "note", "f", "n"]);
    assert_eq!((options.merge, options.grows_to), (MergeOptions { batch: 5, partial: true }, 8));
    assert_eq!((options.registers, options.quota), (true, cluster().setting(&setting::USER_TASKS_MAX)));
}

#[test]
fn contradictory_options_are_refused() {
    refused(task(None, |_, task| task.grows_to = ARRAY_JOBS_MAX + 1), "can grow to");
    refused(task(None, |work, _| *work = list(&[None])), "must be an array");
    refused(task(None, |work, _| *work = list(&[])), "at least one job");
    refused(task(None, |_, task| task.notify = vec![String::new(); TARGETS_MAX + 1]), "notification targets");
    refused(task(None, |_, task| task.key = "\n".into()), "key");
    refused(task(None, |_, task| task.parent = Some(Default::default())), "job count");
    let limited = v1::StepSpec { needs: tagged("limit:none"), ..Default::default() };
    refused(task(None, |_, task| task.close = Some(limited)), "not defined");
    for (every_s, scouts, goal_permille) in [(0, 1, 0), (86_401, 0, 1)] {
        refused(task(None, |_, task| task.watch = watch(every_s)), "watch interval");
        let plan = || Some(v1::Plan { scouts, goal_permille, ..Default::default() });
        refused(task(None, |work, task| (task.watch, work.plan) = (watch(1), plan())), "goal or scouts");
        let parent = Some(Default::default());
        refused(task(None, |work, task| (work.array, task.parent, work.plan) = (0, parent, plan())), "goal or scouts");
    }
    let empty = task(None, |work, task| (*work, task.watch) = (list(&[]), watch(60))).unwrap();
    assert_eq!((empty.initial_jobs, empty.command.work.array, empty.command.options.watch_s), (1, 0, 60));
}

#[test]
fn a_downstream_task_is_sized_by_its_parent() {
    let admit = |owner: &str, steps: &[(&str, u32)], is_watched, jobs_per_job| {
        let step = |&(step, jobs): &(&str, u32)| {
            let counts = ["finished", "failed"].map(|state| v1::StateCount { state: state.into(), jobs }).into();
            v1::StepView { step: step.into(), counts, ..Default::default() }
        };
        let steps = steps.iter().map(step).collect();
        let view = v1::TaskView { owner: owner.into(), jobs: 100, steps, ..Default::default() };
        let (empty, parent) = (list(&[]), Some(v1::Parent { task_id: 7, jobs_per_job, any_end: true }));
        let admitted = task(Some(&Upstream { view, is_watched }), |work, task| (*work, task.parent) = (empty, parent))?;
        let expected = ParentOptions { task: 7, batch: jobs_per_job, any_end: true };
        assert_eq!(admitted.command.options.parent, Some(expected));
        Ok((admitted.command.work.array, admitted.initial_jobs))
    };
    assert_eq!(admit("anna", &[("work", 40)], false, 4), Ok((50, 10)));
    assert_eq!(admit("anna", &[("work", 40), ("merge", 8)], true, 1), Ok((WATCHED_JOBS, 8)));
    assert_eq!(admit("anna", &[("work", 40)], false, 0), Ok((1, 1)));
    refused(admit("bob", &[("work", 40)], false, 1), "check: Role");
    refused(admit("anna", &[], false, 1), "does not keep the outputs");
}

#[test]
fn only_the_owner_extends_a_task_and_only_through_its_own_api() {
    let facts = Facts { who: &user("anna"), meta: &cluster(), now_ms: 0 };
    let task = &v1::TaskView { owner: "anna".into(), ..Default::default() };
    let extension = Extension { request: &Default::default(), task, watch_job: None, by_panda: false };
    assert_eq!(&*extension.admit(facts).unwrap().user, "anna");
    refused(extension.admit(Facts { who: &user("bob"), ..facts }), "check: Role");
    let request = &v1::ExtendRequest { body: vec![0; facts.body_bytes_max() + 1].into(), ..Default::default() };
    refused(Extension { request, ..extension }.admit(facts), "job body");
    let task = &v1::TaskView { body_type: moso_proto::pilot::BODY_TYPE.into(), ..task.clone() };
    refused(Extension { task, ..extension }.admit(facts), "PanDA client");
    assert!(Extension { task, by_panda: true, ..extension }.admit(facts).is_ok());
}

#[test]
fn a_watch_job_acts_for_the_owner_but_changes_only_the_list() {
    let worker = &Principal { worker: Queues::All, ..user("site") };
    let task = &v1::TaskView { owner: "anna".into(), files: vec!["code".into(), "a".into()], ..Default::default() };
    let admit = |who, (task_id, step): (u64, &str), body: &'static str, files: &[&str]| {
        let (replaces, files) = (r#"{"run":1,"list":"a"}"#.into(), files.iter().map(|&name| name.into()).collect());
        let request = &v1::ExtendRequest { replaces, body: body.into(), files, ..Default::default() };
        let job = v1::JobView { task_id, step: step.into(), ..Default::default() };
        let extension = Extension { request, task, watch_job: Some(&job), by_panda: false };
        extension.admit(Facts { who, meta: &cluster(), now_ms: 0 })
    };
    let (job, next, bob) = ((0, "watch"), r#"{"run":1,"list":"b"}"#, user("bob"));
    assert_eq!(&*admit(worker, job, next, &["code", "b"]).unwrap().user, "anna");
    assert!(admit(worker, job, "", &[]).is_ok());
    refused(admit(&bob, job, "", &[]), "check: Role");
    refused(admit(worker, (1, "watch"), "", &[]), "not the watch job");
    refused(admit(worker, (0, "work"), "", &[]), "not the watch job");
    for (body, files) in [(next, &["b"][..]), (r#"{"run":2}"#, &["code"]), ("text", &[]), ("", &["b"])] {
        refused(admit(worker, job, body, files), "may change only");
    }
}

#[test]
fn full_and_unavailable_shards_are_avoided() {
    let meta = cluster();
    let live = |shard: ShardId| [Some(1_000), None, Some(999), Some(0)][usize::from(shard.0) - 1];
    let instead = |first| capacity::alternative(ShardId(first), &meta, live).map(|shard| shard.0);
    assert_eq!([1, 2, 3, 4].map(instead), [Some(3), Some(3), None, None]);
    assert_eq!(capacity::alternative(ShardId(1), &meta, |_| None), None);
}

#[test]
fn a_full_shard_suggests_another_key_only_if_the_task_has_one() {
    let full = || capacity::check(ShardId(1), u64::MAX, &Default::default()).unwrap_err();
    assert!(capacity::with_key_advice(full(), "nightly").message.contains("later, or use another task key"));
    assert_eq!(capacity::with_key_advice(full(), "").message, full().message);
}

#[test]
fn a_production_manager_adds_jobs_but_no_code() {
    let manager = &Principal { production: ["higgs".into()].into(), ..user("carol") };
    let task = &v1::TaskView { owner: "anna".into(), group: "higgs".into(), ..Default::default() };
    let admit = |who, body: &'static str, file: Option<&str>| {
        let files = file.into_iter().map(String::from).collect();
        let request = &v1::ExtendRequest { body: body.into(), files, ..Default::default() };
        Extension { request, task, watch_job: None, by_panda: false }.admit(Facts { who, meta: &cluster(), now_ms: 0 })
    };
    let (owner, operator) = (&user("anna"), &Principal { operator: true, ..user("olga") });
    assert!(admit(manager, "", None).is_ok());
    for (body, file) in [("cat private", None), ("", Some("upload"))] {
        refused(admit(manager, body, file), "ask its owner anna");
        assert!(admit(owner, body, file).is_ok() && admit(operator, body, file).is_ok());
    }
}
