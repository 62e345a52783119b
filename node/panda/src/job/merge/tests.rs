use super::*;
use crate::job::body::Body;
use crate::job::spec::Role;
use crate::job::split_rule::SplitRule;

fn object(value: Value) -> Params {
    serde_json::from_value(value).unwrap()
}

fn task(more: Value) -> TaskBody {
    let item =
        |kind, value| json!({"type": "template", "param_type": kind, "dataset": format!("mc.{kind}"), "value": value});
    let mut params =
        object(json!({"transPath": "sim", "prodSourceLabel": "managed", "coreCount": 8, "mergeOutput": true,
        "jobParameters": [item("output", "h.${SN}.root")], "log": item("log", "${SN}.log")}));
    params.extend(object(more));
    TaskBody { params, split_rule: Some(SplitRule::default()), ..TaskBody::default() }
}

/// A job whose files each have 1 GiB and 10 events.
fn finished(work: &TaskBody, position: u32) -> Finished {
    let job = Body::Task(work.clone()).spec(1, position, 1, "");
    let reported = |file| (spec::text(file, "lfn"), json!({"fsize": 1 << 30, "nentries": 10}));
    let files: Params = spec::files(&job, &["output", "log"]).map(reported).collect();
    (job, object(json!({"job_output_report": files})))
}

/// The job that merges the outputs of the first two.
fn merge_job(work: &TaskBody) -> Spec {
    let body = work.clone().of_step(Role::Merge);
    let unmerged = Unmerged::of(&body.params, &[finished(work, 0), finished(work, 1)]);
    let mut job = Body::Task(TaskBody { streams: unmerged.streams(), ..body }).spec(1, 0, 1, "");
    unmerged.add_to(&mut job);
    job
}

#[test]
fn a_task_merges_with_its_own_program() {
    let step = json!({"transPath": "join", "jobParameters": "${TRN_OUTPUT0/L} ${OUTPUT0} ${TRN_LOG0/L}"});
    let job = merge_job(&task(json!({"mergeSpec": step, "umNameAtEnd": true, "mergeCoreCount": 2})));
    assert_eq!(
        job["jobParameters"],
        "h.000001.root.panda.um,h.000002.root.panda.um h.000001.root 000001.log,000002.log"
    );
    assert_eq!(json!([job["transformation"], job["coreCount"], job["prodSourceLabel"]]), json!(["join", 2, "managed"]));
    assert_eq!(spec::files(&job, &["input"]).count(), 4);
}

#[test]
fn the_wrapper_merges_the_unmerged_files() {
    let work = task(json!({"mergeSpec": {"jobParameters": "-r . ${TRN_OUTPUT:OUTPUT} ${TRN_LOG:LOG}"}}));
    let job = merge_job(&work);
    let expected = "-r . --merge \"{'h.000001.root': ['panda.um.h.000001.root', 'panda.um.h.000002.root']}\"";
    assert_eq!(job["jobParameters"], expected);
    assert_eq!((spec::count(&job, "coreCount"), spec::files(&job, &["input"]).count()), (1, 2));
}

#[test]
fn outputs_are_grouped_by_files_events_or_size() {
    for (more, expected) in [
        (json!({}), &[4, 1][..]),
        (json!({"nFilesPerMergeJob": 5}), &[5]),
        (json!({"nFilesPerMergeJob": 5, "nGBPerMergeJob": 4}), &[3, 2]),
        (json!({"nEventsPerMergeJob": 35}), &[3, 2]),
        (json!({"nEventsPerMergeJob": 35, "nMaxFilesPerMergeJob": 2}), &[2, 2, 1]),
        (json!({"nEventsPerMergeJob": 5}), &[1; 5]),
        (json!({"nGBPerMergeJob": 3}), &[2, 2, 1]),
    ] {
        let work = task(more.clone());
        let groups = groups::of(&work.clone().of_step(Role::Merge).params, &written(&work, &[0, 1, 2, 3, 4], 5));
        assert_eq!(Vec::from_iter(groups.iter().map(|group| group.outputs.count())), expected, "{more}");
    }
}

/// The outputs of the jobs at these positions, which have finished in this order.
fn written(work: &TaskBody, order: &[u32], per_sample: u32) -> Vec<groups::Output> {
    (0..)
        .zip(order)
        .map(|(number, &at)| groups::Output::new(number, at, (at / per_sample).to_string(), &finished(work, at)))
        .collect()
}

#[test]
fn samples_are_merged_apart_in_whatever_order_their_jobs_finish() {
    let work = task(json!({}));
    let groups = groups::of(&work.clone().of_step(Role::Merge).params, &written(&work, &[4, 0, 3, 2, 1], 3));
    let shown =
        groups.iter().map(|group| (Vec::from_iter(group.outputs.iter().flatten()), group.writer, group.disk_mib));
    assert_eq!(Vec::from_iter(shown), [(vec![1, 3, 4], 0, 7_259), (vec![0, 2], 3, 5_006)]);
}

#[test]
fn the_datasets_of_a_list_or_pattern_are_samples_even_without_expand() {
    for (dataset, has_samples) in [("mc.a,mc.b", true), ("mc.*", true), ("mc.all/", false)] {
        let input = json!({"type": "template", "param_type": "input", "value": "${IN}", "dataset": dataset});
        let params = json!({ "jobParameters": [input] });
        assert_eq!(groups::Samples::of(params.as_object().unwrap()).need_files(), has_samples, "{dataset}");
    }
}

#[test]
fn a_retry_can_change_limits_but_not_the_names() {
    let [plain, by_size, by_events, renamed] =
        [json!({}), json!({"nGBPerMergeJob": 1}), json!({"nEventsPerMergeJob": 5}), json!({"umNameAtEnd": true})]
            .map(task);
    assert_eq!(check_change(&by_size, &by_events), Ok(()));
    let sampled = |work: &TaskBody| TaskBody { merges_by_sample: true, ..work.clone() };
    assert_eq!(check_change(&sampled(&plain), &sampled(&by_size)), Ok(()));
    assert!(check_change(&plain, &by_size).unwrap_err().contains("nGBPerMergeJob"));
    assert!(check_change(&plain, &renamed).unwrap_err().contains("umNameAtEnd"));
}

#[test]
fn the_names_of_merged_files_keep_all_offsets() {
    let work = task(json!({"jobParameters": [
        {"param_type": "pseudo_input", "dataset": "seq_number", "value": "--job=${SEQNUMBER}", "offset": 500},
        {"param_type": "number", "value": "--seed=${RNDMSEED}", "offset": 70},
        {"param_type": "output", "dataset": "mc.h", "value": "h.${SEQNUMBER}.${RNDMSEED}.${SN}.root", "offset": 3},
    ], "mergeSpec": {"transPath": "join", "jobParameters": "${OUTPUT0}"}}));
    assert_eq!(merge_job(&work)["jobParameters"], "h.501.71.000004.root");
}
