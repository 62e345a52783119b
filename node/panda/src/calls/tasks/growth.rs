//! Adds the input files that are new since a task was submitted: when the same command is given again, and by
//! `task/reload_input`.

use crate::calls::tasks::amend::changes;
use crate::calls::tasks::steered;
use crate::http::reply::{Done, Refusal, Reply};
use crate::job::body::TaskBody;
use crate::job::input::turn;
use crate::job::params::primary_mut;
use crate::job::params::{self, Params, TaskParams, primary};
use crate::node::Extension;
use crate::rucio::inputs::NAMED;
use crate::service::{Call, PandaService};
use crate::task::ClientTask;
use moso_proto::{TaskId, v1};
use moso_queue::leader::feeding::TURN_PAUSE_S;
use moso_queue::records::plan::feed::{Fed, SourceState};
use serde_json::Value;
use std::collections::BTreeSet;

/// The list of a task's input files, if it has one.
fn list(params: &mut Params) -> Option<&mut Vec<Value>> {
    match params.get("pfnList").is_some_and(Value::is_array) {
        true => params.get_mut("pfnList")?.as_array_mut(),
        false => primary_mut(params)?.get_mut("files")?.as_array_mut(),
    }
}

/// A file that the task has listed by name is the same before and after Rucio has supplied its scope.
fn identity(file: &Value) -> (Option<&str>, String) {
    (file.get("scope").and_then(Value::as_str).filter(|_| file.get(NAMED).is_none()), params::name_of(file))
}

/// The input files of `params` that `other` lacks, each once.
pub fn missing(params: &Params, other: &Params) -> Vec<Value> {
    let mut known: BTreeSet<_> = params::inputs(other).into_iter().map(identity).collect();
    params::inputs(params).into_iter().filter(|file| known.insert(identity(file))).cloned().collect()
}

/// Whether `nFiles` is no limit, but the length of the list, as `prun --pfnList` sends it.
fn counts_all(params: &Params) -> bool {
    TaskParams::of(params).n_files == Some(params::inputs(params).len() as u64) && params.contains_key("pfnList")
}

/// Replaces the list of input files.
pub fn set_list(params: &mut Params, files: Vec<Value>) {
    if counts_all(params) {
        params.insert("nFiles".into(), files.len().into());
    }
    if let Some(list) = list(params) {
        *list = files;
    }
}

/// If `new` lists all input files of `old`, makes its list that of `old`, so that the rest can be compared.
pub fn without_new_files(old: &Params, mut new: Params) -> Params {
    if missing(old, &new).is_empty() {
        set_list(&mut new, params::inputs(old).into_iter().cloned().collect());
    }
    new
}

/// Adds jobs for the input files that `asked` lists, or that its datasets have now, and that the task lacks. If there are
/// any, `params`, which list the task's present files, hold from now on. Returns the number of the new files.
pub async fn add_files(
    service: &PandaService,
    call: &Call,
    task: &ClientTask,
    params: Params,
    asked: Params,
) -> Result<usize, Refusal> {
    let Some((old, view)) = task.body(service).await?.zip(task.view()) else { return Ok(0) };
    match service.foreign_of(&old) {
        Some(foreign) => foreign.add_files(service, call, view, &old, params, asked).await,
        None if old.is_fed() => Box::pin(feed_again(service, call, task, &old, params, &asked)).await,
        None => Ok(0),
    }
}

/// [`add_files`] for a task with a source, which is opened for one more turn.
async fn feed_again(
    service: &PandaService,
    call: &Call,
    task: &ClientTask,
    old: &TaskBody,
    mut params: Params,
    asked: &Params,
) -> Result<usize, Refusal> {
    let (state, new) = (service.feed_state(task.id).await?, missing(asked, &params));
    let is_from_rucio = primary(&params).is_some_and(|item| !item.contains_key("files"));
    // An open source finds new files by itself, and a retry opens one that has failed.
    let is_closed = state.feed.source == SourceState::Complete && old.source.is_some_and(|source| !source.reads_parent);
    if new.is_empty() && !(is_from_rucio && is_closed) {
        return Ok(0);
    }
    let all = params::inputs(&params).into_iter().cloned().chain(new).collect();
    set_list(&mut params, all);
    let mut lean = TaskBody { params: params::without_lists(&params), site: task.site.clone(), ..old.clone() };
    let (turn, _) = service.next_turn(task.id, &mut lean, params.clone(), &state).await?;
    turn::check_whole(&lean, &turn)?;
    let (added, jobs) = (turn.new_files().len(), turn.commit.jobs);
    if jobs == 0 {
        return Ok(0);
    }
    service.check_output_names(Some(task.id), &lean, &state.names, state.jobs..state.jobs + jobs).await?;
    let v1::UpdateTaskRequest { steps, files, replaces, .. } =
        changes(service, task, old, TaskBody { params, ..old.clone() }, true).await?;
    let (submission_id, mut token) = (service.submission_id().to_vec().into(), rand::random());
    let request = v1::ExtendRequest { submission_id, task_id: task.id, jobs, files, replaces, ..Default::default() };
    let fed = Some(Fed { from: state.feed.token, to: token, pause_s: TURN_PAUSE_S, ..Fed::default() });
    service.node.extend(&call.caller, request, Extension { steps, fed, if_ended_with: None }).await?;
    // If this fails, the shard's leader takes the turn.
    let _ = service.record_turn(TaskId(task.id), &mut token, turn, 0).await;
    Ok(added)
}

/// `task/reload_input`: asks Rucio again for the files of the task's datasets.
pub async fn reload_input(service: &PandaService, call: &Call) -> Reply {
    let task = steered(service, call).await?;
    let params = task.params(service).await?;
    let is_rucios =
        |file: &&Value| file.get("dataset").is_some() && file.get("fsize").is_some() && file.get(NAMED).is_none();
    let mut added = 0;
    if params::inputs(&params).first().is_none_or(is_rucios) && service.catalogue.is_some() {
        let mut asked = params.clone();
        primary_mut(&mut asked).map(|item| item.remove("files"));
        added = add_files(service, call, &task, params, asked).await?;
    }
    let more = if added > 0 { format!(". {added} new input file(s) were added") } else { String::new() };
    Ok(Done { message: format!("command=incexec was registered{more}"), data: 0.into() })
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn only_a_list_with_all_old_files_is_the_same_task() {
        let listed = |files: &[&str]| json!({"pfnList": files, "nFiles": files.len()}).as_object().unwrap().clone();
        let old = listed(&["a", "b"]);
        let more = listed(&["c", "b^7", "a", "c"]);
        assert_eq!((missing(&more, &old), without_new_files(&old, more)), (vec![json!("c")], old.clone()));
        assert_eq!(without_new_files(&old, listed(&["a", "c"])), listed(&["a", "c"]));
    }
}
