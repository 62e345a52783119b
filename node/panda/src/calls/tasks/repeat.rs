//! A submission whose name the user has given to a task before: it may retry that task, or add files to it.

use crate::calls::tasks::growth;
use crate::calls::tasks::retry::{SPLIT, retry_jobs};
use crate::calls::tasks::{WRONG_STATE, refused};
use crate::http::reply::{Done, Refusal, Reply};
use crate::job::check;
use crate::job::params::{self, Params};
use crate::job::spec;
use crate::rucio::inputs::with_files_of;
use crate::service::{Call, PandaService};
use crate::task::ClientTask;
use serde_json::Value;

/// PanDA's codes for a submission whose name is taken: by another task that still runs, and by a task that this
/// submission repeats or retries. Clients count the latter as success.
const TAKEN: i64 = 2;
const KNOWN: i64 = 3;

/// The parameters of `asked`, but those of `old` wherever a difference means nothing for the task's present jobs.
fn comparable(old: &Params, asked: &Params) -> Params {
    let mut new = with_files_of(old, asked);
    for name in ["cliParams", "osInfo"] {
        new.get_mut(name).zip(old.get(name)).into_iter().for_each(|(new, old)| new.clone_from(old));
    }
    // The client makes up this name at each call.
    let items = new.get_mut("jobParameters").and_then(Value::as_array_mut).into_iter().flatten();
    for (new, old) in items.filter_map(Value::as_object_mut).zip(params::items(old)) {
        new.get_mut("consolidate").zip(old.get("consolidate")).into_iter().for_each(|(new, old)| new.clone_from(old));
    }
    new
}

/// A parameter that would make the task's jobs others than they were.
fn split_differs(old: &Params, new: &Params) -> Option<&'static str> {
    let data = |params| params::items(params).filter(|item| params::is_input(item)).chain(params::outputs(params));
    // New code changes the jobs' arguments, but must read and write the same files.
    let is_new_code = params::TaskParams::of(new).fixed_sandbox.0 && data(old).eq(data(new));
    SPLIT.into_iter().find(|&key| old.get(key) != new.get(key) && !(is_new_code && key == "jobParameters"))
}

fn accepted(id: u64, jobs: u64, files: usize, warning: &str) -> Done {
    let more = if files > 0 { format!(", and {files} new input file(s) were added") } else { String::new() };
    let message = format!("reactivation accepted. jediTaskID={id}: {jobs} job(s) will run again{more}{warning}");
    Done { message, data: id.into() }
}

pub async fn known(service: &PandaService, call: &Call, task: &ClientTask, asked: &Params) -> Reply {
    let (id, name, old) = (task.id, spec::text(asked, "taskName"), task.params(service).await?);
    let mut params = comparable(&old, asked);
    let mut warning = String::new();
    if task.is_amendable() {
        warning = check::keep_planned(&old, &mut params);
        params = growth::without_new_files(&old, params);
    }
    let progress = task.progress(service).await?;
    if progress.ended_ms == 0 {
        if old != params {
            let text = format!("the task name {name} is taken by jediTaskID={id}, which is {}", progress.status);
            return Err(refused(TAKEN, format!("{text}: wait for that task to end or use another name")));
        }
        return match growth::add_files(service, call, task, params, asked.clone()).await? {
            0 => Err(refused(KNOWN, format!("the task has been submitted before: jediTaskID={id}{warning}"))),
            files => Ok(accepted(id, 0, files, &warning)),
        };
    }
    if let Some(key) = split_differs(&old, &params) {
        let text = format!(
            "jediTaskID={id} with the name {name} has already run with a different {key}: use another name, or \
             --allowTaskDuplication (--useNewCode if only your code has changed)"
        );
        return Err(refused(TAKEN, text));
    }
    let files = growth::add_files(service, call, task, params.clone(), asked.clone()).await?;
    if files == 0 {
        return Ok(accepted(id, retry_jobs(service, call, task, &old, params).await?, 0, &warning));
    }
    // The task has its new parameters by now.
    match retry_jobs(service, call, task, &old, old.clone()).await {
        Err(Refusal { data, .. }) if data == WRONG_STATE => Ok(accepted(id, 0, files, &warning)),
        jobs => Ok(accepted(id, jobs?, files, &warning)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn new_code_must_read_and_write_the_same_files() {
        let task = |command: &str, files: &[&str], output: &str| {
            let input = json!({"param_type": "input", "dataset": "a", "files": files, "consolidate": command});
            let items = json!([{"value": command}, input, {"param_type": "output", "value": output}]);
            json!({"jobParameters": items, "fixedSandbox": command, "cliParams": command}).as_object().unwrap().clone()
        };
        let old = task("old", &["1", "2"], "x");
        for (new, differs) in [
            (task("new", &["1", "2"], "x"), false),
            (task("new", &["2"], "x"), true),
            (task("new", &["1", "2"], "y"), true),
        ] {
            assert_eq!(split_differs(&old, &comparable(&old, &new)).is_some(), differs, "{new:?}");
        }
    }
}
