//! Gives a task more jobs: for new input files, or for a retry that makes its jobs smaller.

use crate::rules::split::{self, RESPLITS_MAX, SplitRule};
use crate::rules::{Old, Rules, needs};
use moso_panda::foreign::{
    Call, Listed, Refusal, Wanted, changes, check_template, datasets, files_max, missing, near_of, reject, set_list,
};
use moso_panda::job::body::{ForeignRules as _, TaskBody};
use moso_panda::job::params::{self, Params, TaskParams, primary_mut};
use moso_panda::job::steps::Divided;
use moso_panda::{Extension, PandaService};
use moso_proto::v1;
use moso_rucio::near;
use serde_json::Value;

fn set_rule(body: &mut TaskBody, rule: SplitRule) {
    *body = Old { split_rule: Some(rule), ..Old::of(body).clone() }.into_body(std::mem::take(body));
}

/// Asks Rucio for the files of the task's datasets.
async fn list_inputs(service: &PandaService, params: &mut Params, rules: Rules) -> Result<Listed, Refusal> {
    let Some(catalogue) = &service.catalogue else { return Ok(Listed::default()) };
    let wanted = Wanted { primary: true, secondary: true, ..Wanted::default() };
    if !rules.is_v0_3() {
        return catalogue.list(params, wanted).await;
    }
    // In 0.3, the files that a task lists itself are not looked up, and 0 events mean an unknown number.
    let own: Vec<_> = datasets(params).map(|item| item.get_mut("files").map(Value::take)).collect();
    let listed = catalogue.list(params, wanted).await?;
    for (files, own) in datasets(params).zip(own).filter_map(|(item, own)| Some((item.get_mut("files")?, own))) {
        let found = files.as_array_mut().into_iter().flatten().filter_map(Value::as_object_mut);
        found.for_each(|file| file.retain(|key, value| key != "events" || *value != 0));
        *files = own.unwrap_or_else(|| files.take());
    }
    Ok(listed)
}

/// The storages that the jobs prefer, from the one at position `first` on.
fn near(service: &PandaService, pool: &str, body: &TaskBody, listed: &Listed, first: u32) -> Vec<v1::Near> {
    let (files, jobs) = Old::of(body).files_of_jobs(body).unwrap_or_default();
    let storages: Vec<&[String]> = files.iter().map(|file| listed.storages(file)).collect();
    near_of(&near::prefer(&service.sites(pool), jobs.get(first as usize..).unwrap_or_default(), &storages, false))
}

pub async fn add_files(
    service: &PandaService,
    call: &Call,
    task: &v1::TaskView,
    old: &TaskBody,
    params: Params,
    mut asked: Params,
) -> Result<usize, Refusal> {
    let Some(mut rule) = Old::of(old).list_rule().cloned() else { return Ok(0) };
    let (mut body, rules) = (TaskBody { params, ..old.clone() }, Old::of(old).rules);
    let listed = list_inputs(service, &mut asked, rules).await?;
    let (before, new) = (split::chosen(&body)?.len(), missing(&asked, &body.params));
    let all = params::inputs(&body.params).into_iter().cloned().chain(new).collect();
    set_list(&mut body.params, all);
    // The task's filters and limits hold for new files too.
    let files = split::chosen(&body)?;
    let added = files.len() - before;
    if added == 0 || before == 0 {
        return Ok(0);
    }
    // The new files must have the sizes or numbers of events that the rule needs.
    SplitRule::check_known(&TaskParams::of(&body.params), rules, &files)?;
    rule.added.push(before);
    rule.keep_apart(&body.params, &files, before);
    let jobs = rule.check(&body.params, rules, &files)?;
    set_rule(&mut body, rule);
    check_template(&body, jobs)?;
    let inputs = needs::inputs(&body, task.jobs);
    let near = near(service, &task.queue, &body, &listed, task.jobs);
    let v1::UpdateTaskRequest { steps, files, .. } = changes(service, &task.clone().into(), old, body, true).await?;
    let (submission_id, jobs) = (service.submission_id().to_vec().into(), jobs.saturating_sub(task.jobs));
    let request = v1::ExtendRequest {
        submission_id,
        task_id: task.task_id,
        jobs,
        from: task.jobs,
        files,
        inputs,
        near,
        ..Default::default()
    };
    service.node.extend(&call.caller, request, Extension { steps, ..Extension::default() }).await?;
    Ok(added)
}

/// Gives the body a rule in which the unfinished jobs obey the limits. `finished` has an entry for each job.
pub async fn divide(
    service: &PandaService,
    body: &mut TaskBody,
    limits: &TaskParams<'_>,
    finished: &[bool],
    pool: &str,
) -> Result<Option<Divided>, Refusal> {
    let (files, is_unfinished) = (split::chosen(body)?, |position: usize| finished.get(position) != Some(&true));
    let bytes_max = split::size_limit(limits.n_gb_per_job.0, &files)?.unwrap_or(u64::MAX);
    let (rule, rules, jobs) = (Old::of(body).list_rule(), Old::of(body).rules, finished.len() as u32);
    let rule = rule.and_then(|rule| rule.resplit(&files, is_unfinished, files_max(limits) as usize, bytes_max));
    let Some(rule) = rule else { return Ok(None) };
    if rule.resplits() > RESPLITS_MAX {
        return Err(reject(&format!("the jobs of a task can be split at most {RESPLITS_MAX} times")));
    }
    let added = rule.check(&body.params, rules, &files)?.saturating_sub(jobs);
    set_rule(body, rule);
    let mut params = body.params.clone();
    primary_mut(&mut params).map(|item| item.remove("files"));
    // Where the files are now is only a preference, so errors are ignored.
    let listed = list_inputs(service, &mut params, rules).await.unwrap_or_default();
    let near = near(service, pool, body, &listed, jobs);
    Ok(Some(Divided { added, disk_mib: needs::disk_mib_of(body, is_unfinished), near, fed: None }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fake::{Api, rucio};
    use crate::rules::tests::object;
    use axum::http::Uri;
    use serde_json::json;
    use std::time::Duration;

    #[tokio::test]
    async fn in_0_3_no_file_is_known_to_be_empty_and_no_listed_one_is_looked_up() {
        let files = [("a", 0), ("b", 5)].map(|(name, events)| json!({"scope": "mc", "name": name, "events": events}));
        let lines = format!("{}\n{}\n", files[0], files[1]);
        let answer = async move |uri: Uri, _: String| match uri.path().rsplit('/').next() {
            Some("files") => lines,
            Some("status") => json!({"length": 2}).to_string(),
            _ => String::new(),
        };
        let (api, rucio) = (Api::of(Default::default()), rucio(axum::Router::new().fallback(answer)).await);
        let service =
            PandaService::new(api.node.clone(), api.service.uploads.clone(), Duration::from_secs(60), Some(rucio));
        for (rules, events, is_looked_up) in
            [(Rules::V0_3, json!([null, 5]), false), (Rules::V0_4, json!([0, 5]), true)]
        {
            let mut params = object(json!({"jobParameters": [
                {"param_type": "input", "dataset": "mc.in"},
                {"param_type": "input", "dataset": "mc.db", "files": ["b"]},
            ]}));
            list_inputs(&service, &mut params, rules).await.unwrap();
            let [found, own] = [0, 1].map(|item| &params["jobParameters"][item]["files"]);
            assert_eq!(json!([found[0]["events"], found[1]["events"]]), events, "{rules:?}");
            assert_eq!((params::name_of(&own[0]), own[0].is_object()), ("b".to_owned(), is_looked_up), "{rules:?}");
        }
    }
}
