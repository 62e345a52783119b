//! Adds the input files that are new since a task was submitted: when the same command is given again, and by
//! `task/reload_input`.

use super::generate::{self, Params};
use super::reply::{Done, Refusal, Reply};
use super::secondary::{Stream, primary};
use super::task_calls::{WRONG_STATE, refused, steered};
use super::tasks::ClientTask;
use super::{Call, PandaService, split, steps};
use moso_proto::v1;
use serde_json::Value;
use std::collections::BTreeSet;

/// The list of a task's input files, if it has one.
fn list(params: &mut Params) -> Option<&mut Vec<Value>> {
    if params.get("pfnList").is_some_and(Value::is_array) {
        return params.get_mut("pfnList")?.as_array_mut();
    }
    let is_primary = |item: &Value| item.as_object().zip(primary(params)).is_some_and(|(a, b)| std::ptr::eq(a, b));
    let at = params.get("jobParameters")?.as_array()?.iter().position(is_primary)?;
    params.get_mut("jobParameters")?.get_mut(at)?.get_mut("files")?.as_array_mut()
}

fn identity(file: &Value) -> (Option<&str>, String) {
    (file.get("scope").and_then(Value::as_str), generate::name_of(file))
}

/// The input files of `params` that `other` lacks, each once.
fn missing(params: &Params, other: &Params) -> Vec<Value> {
    let mut known: BTreeSet<_> = generate::inputs(other).into_iter().map(identity).collect();
    generate::inputs(params).into_iter().filter(|file| known.insert(identity(file))).cloned().collect()
}

/// If `new` lists all input files of `old`, makes its list that of `old`, so that the rest can be compared.
pub fn without_new_files(old: &Params, mut new: Params) -> Params {
    if missing(old, &new).is_empty()
        && let Some(list) = list(&mut new)
    {
        *list = generate::inputs(old).into_iter().cloned().collect();
    }
    new
}

/// Adds jobs for the input files that `asked` lists, or that its datasets have now, and that the task lacks. Returns the
/// number of these files.
pub async fn add_files(service: &PandaService, call: &Call, id: u64, mut asked: Params) -> Result<usize, Refusal> {
    let Some(task) = ClientTask::load(service, id).await? else { return Ok(0) };
    let Some(mut body) = task.body(service).await?.filter(|body| !body.follows) else { return Ok(0) };
    let Some(mut rule) = body.split_rule.take() else { return Ok(0) };
    if let Some(catalogue) = &service.catalogue {
        catalogue.list_inputs(&mut asked, false).await?;
    }
    let (before, new) = (split::chosen(&body.params)?.len(), missing(&asked, &body.params));
    list(&mut body.params).into_iter().for_each(|list| list.extend(new.iter().cloned()));
    // The task's filters and limits hold for new files too.
    let files = split::chosen(&body.params)?;
    let added = files.len() - before;
    if added == 0 || before == 0 {
        return Ok(0);
    }
    generate::split_task(&body.params)?;
    rule.added.push(before);
    let jobs = u32::try_from(rule.jobs(&files)).unwrap_or(u32::MAX);
    for stream in Stream::all(&body.params)? {
        stream.check(&body.params, jobs - 1, &rule.job_input(&files, jobs - 1))?;
    }
    body.split_rule = Some(rule);
    let short = service.shorten(&body.params, &task.user).await?;
    let request = v1::ExtendRequest {
        submission_id: service.submission_id().to_vec().into(),
        task_id: id,
        jobs: jobs.saturating_sub(task.jobs),
        from: task.jobs,
        body: steps::encode(&body, Some(&short)),
        files: service.files_of_task(&body.params, &short).await?,
    };
    service.node.extend(&call.caller, request).await?;
    Ok(added)
}

/// `task/reload_input`: asks Rucio again for the files of the task's datasets.
pub async fn reload_input(service: &PandaService, call: &Call) -> Reply {
    let task = steered(service, call).await?;
    let mut asked = task.params(service).await?;
    let is_rucios = |file: &&Value| file.get("dataset").is_some() && file.get("fsize").is_some();
    let added = match generate::inputs(&asked).first().is_some_and(is_rucios) && service.catalogue.is_some() {
        true if task.legacy().is_some() => {
            return Err(refused(
                WRONG_STATE,
                "command rejected: the task is from before the upgrade: submit a new task",
            ));
        }
        true => {
            let listed = primary(&asked).cloned().map(Value::Object);
            let items = asked.get_mut("jobParameters").and_then(Value::as_array_mut).into_iter().flatten();
            for item in items.filter(|item| Some(&**item) == listed.as_ref()).filter_map(Value::as_object_mut) {
                item.remove("files");
            }
            add_files(service, call, task.id, asked).await?
        }
        false => 0,
    };
    Ok(Done { message: format!("command=incexec was registered. {added} new input file(s)"), data: 0.into() })
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn only_a_list_with_all_old_files_is_the_same_task() {
        let listed = |files: &[&str]| json!({"pfnList": files}).as_object().unwrap().clone();
        let old = listed(&["a", "b"]);
        let more = listed(&["c", "b^7", "a", "c"]);
        assert_eq!((missing(&more, &old), without_new_files(&old, more)), (vec![json!("c")], old.clone()));
        assert_eq!(without_new_files(&old, listed(&["a", "c"])), listed(&["a", "c"]));
    }
}
