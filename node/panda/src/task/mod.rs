//! A task as PanDA's clients see it. Its record is in its shard, and its parameters are the body of its work step.

mod delivery;
pub mod describe;
pub mod feed;
pub mod files;
pub mod follow;
mod forms;
mod output_names;
mod pending;
mod registration;
mod restored;
mod slicing;
mod transfer;
mod turns;
mod written;

use crate::http::reply::Refusal;
use crate::http::time;
use crate::job::body::{Body, TaskBody};
use crate::job::params::{self, Params};
use crate::job::progress::{BelowGoal, FileCounts, Progress, of_state};
use crate::job::spec::Role;
use crate::job::steps;
use crate::service::foreign::ForeignTask;
use crate::service::{Call, PandaService};
use moso_proto::v1::{self, JobView, TaskView};
use moso_proto::{Code, JobId, TaskId, setting, step};
use moso_queue::Fault;
use moso_queue::leader::rights::redact;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

/// Jobs read at a time.
const PAGE: u32 = 5_000;
/// Jobs looked up by id at a time.
const IDS_STEP: usize = 200;
/// It is no complaint that no job of a task runs in its first minutes.
const PATIENCE_S: u64 = 600;
/// Maximum number of jobs of one task in a list.
pub const JOBS_MAX: usize = 100_000;

/// What lists show of a task's parameters, kept in its record.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Note {
    /// Only if it is too long for a task's name.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub name: String,
    pub vo: String,
    pub label: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub below_goal: Option<BelowGoal>,
    /// The parent, if it had ended without being `done` when the task's input was listed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub incomplete_parent: Option<u64>,
    /// A task that a restore has lost, and whose files are where this one writes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lost_writer: Option<u64>,
}

impl Note {
    pub const NAME_BYTES_MAX: usize = 1_024;
}

pub fn lost_writer_warning(task: u64) -> String {
    format!(
        "an output dataset or container already had files of task {task}, which this restored cluster does not know: \
         if that task processed the same input, detach its files, or the events will appear twice"
    )
}

pub fn partial_input_warning(parent: u64) -> String {
    format!(
        "the input may be incomplete, because the parent task {parent} had ended without being done when this task was \
         submitted: to add missing files, retry the parent, and run `pbook reload_input` on this task once the parent \
         has ended"
    )
}

#[derive(Clone)]
pub struct ClientTask {
    pub id: u64,
    pub name: String,
    pub user: String,
    pub group: String,
    pub site: String,
    pub label: String,
    /// PanDA's virtual organisation.
    pub vo: String,
    pub priority: i32,
    /// Of its work.
    pub jobs: u32,
    /// Submission and last change, Unix ms.
    pub created_ms: u64,
    pub changed_ms: u64,
    form: Form,
}

#[derive(Clone)]
enum Form {
    Whole(Box<TaskView>),
    Foreign(Box<ForeignTask>),
}

impl From<TaskView> for ClientTask {
    fn from(view: TaskView) -> Self {
        let Note { name, vo, label, .. } = serde_json::from_str(&view.note).unwrap_or_default();
        let or = |own: String, views: &str| if own.is_empty() { views.to_owned() } else { own };
        ClientTask {
            id: view.task_id,
            name: or(name, &view.name),
            user: view.owner.clone(),
            group: view.group.clone(),
            site: view.queue.clone(),
            label: or(label, &view.label),
            vo,
            priority: view.priority,
            jobs: view.jobs,
            created_ms: view.created_ms,
            changed_ms: view.created_ms.max(view.ended_ms),
            form: Form::Whole(Box::new(view)),
        }
    }
}

/// The task's state, in the finer words that PanDA has for tasks that are being stopped, or were stopped by their scouts.
fn status(view: &TaskView) -> &str {
    let has = |state| of_state(&view.counts, state) > 0;
    let judged = view.steps.iter().any(|step| step.step == Role::Work.name() && !step.verdict.is_empty());
    let scouts_failed = judged && has("failed") && has("closed") && !view.succeeded;
    match (view.ended_ms, view.stopped_by.as_str()) {
        (0, "kill") => "aborting",
        (0, "finish") => "finishing",
        (1.., "") if scouts_failed && has("finished") => "exhausted",
        (1.., "") if scouts_failed => "broken",
        (1.., "") if view.state == "finished" => {
            let note: Note = serde_json::from_str(&view.note).unwrap_or_default();
            note.below_goal.map_or("finished", |rule| rule.status(of_state(&view.counts, "finished"), view.jobs))
        }
        _ => &view.state,
    }
}

impl ClientTask {
    pub async fn load(service: &PandaService, id: u64) -> Result<Option<ClientTask>, Fault> {
        let view = match service.node.task(TaskId(id)).await {
            Ok(view) if !view.steps.is_empty() => return Ok(Some(view.into())),
            Ok(view) => Some(view),
            Err(fault) if fault.code == Code::NotFound => None,
            Err(fault) => return Err(fault),
        };
        // A plain task may be a part of a foreign one, or belong to none.
        let plain = view.filter(|view| view.body_type != crate::job::spec::BODY_TYPE).map(ClientTask::from);
        Ok(service.foreign_task(id).await?.map(ClientTask::from).or(plain))
    }

    /// The user's newest task with this name.
    pub async fn named(service: &PandaService, user: &str, name: &str) -> Result<Option<ClientTask>, Fault> {
        let selector = v1::Selector { owner: user.to_owned(), key: steps::key(name), ..Default::default() };
        let request = v1::ListRequest::first_page(selector, v1::ListOrder::WithSteps, 1);
        match service.node.find_tasks(request).await?.tasks.pop() {
            Some(view) => Ok(Some(view.into())),
            None => {
                let named =
                    service.foreign_tasks().await?.into_iter().filter(|task| task.name == name && task.user == user);
                Ok(named.max_by_key(|task| task.created_ms).map(ClientTask::from))
            }
        }
    }

    /// The body of a step. `None`: the task is made of parts, or was not submitted through PanDA's API.
    pub async fn body_of(&self, service: &PandaService, role: step::Role) -> Result<Option<TaskBody>, Fault> {
        if !matches!(&self.form, Form::Whole(view) if view.steps.iter().any(|step| step.step == role.name())) {
            return Ok(None);
        }
        Ok(match service.body(&service.node.finished(TaskId(self.id), role, 0..0).await?.body).await? {
            Some(Body::Task(body)) => Some(body),
            _ => None,
        })
    }

    /// The body of its work, with all its parameters.
    pub async fn body(&self, service: &PandaService) -> Result<Option<TaskBody>, Fault> {
        let Some(mut body) = self.body_of(service, step::Role::Work).await? else { return Ok(None) };
        body.params = service.lengthen(body.params).await?;
        Ok(Some(body))
    }

    /// Whether its scouts or its failures have paused it.
    pub fn has_paused_itself(&self) -> bool {
        matches!(&self.form, Form::Whole(view) if view.state == "paused" && view.steps.iter().any(|step| step.verdict == view.verdict))
    }

    /// The task as clients show it.
    pub fn row(&self, progress: &Progress, files: FileCounts, params: Option<Params>) -> Value {
        let percent = |n: u32| (u64::from(n) * 100).checked_div(u64::from(files.all)).unwrap_or(0);
        let above = match progress.status.as_str() {
            "aborting" | "finishing" | "paused" | "pending" | "scouting" => "running",
            status => status,
        };
        json!({
            "jediTaskID": self.id, "reqID": params::request_id(self.id), "taskName": self.name,
            "status": progress.status, "superStatus": above, "userName": self.user, "prodSourceLabel": self.label,
            "creationDate": time::value(self.created_ms),
            "modificationTime": time::value(self.changed_ms.max(progress.ended_ms)),
            "startTime": time::value(self.created_ms), "endTime": time::value(progress.ended_ms),
            "vo": self.vo, "workingGroup": self.group, "site": self.site, "errorDialog": null,
            "taskPriority": self.priority, "currentPriority": self.priority,
            "nFiles": files.all, "nFilesFinished": files.finished, "nFilesFailed": files.failed,
            "pctFinished": percent(files.finished), "pctFailed": percent(files.failed),
            "jobParamsTemplate": "", "taskParams": params,
        })
    }

    /// Why the task waits, or why jobs of it failed: the errors of one of them, and the end of its output.
    pub async fn complaint(
        &self,
        service: &PandaService,
        call: &Call,
        progress: &Progress,
    ) -> Result<Option<String>, Fault> {
        if let Some(error) = self.registration_error() {
            return Ok(Some(format!("the jobs have ended, but not all outputs are registered yet: {error}")));
        }
        let has_failures = progress.status != "done" && (progress.ended_ms > 0 || progress.failed > 0);
        for task in self.selected().into_iter().filter(|_| has_failures) {
            let Some(job) = service.jobs_of(vec![task], Some("failed"), 1).await?.pop() else { continue };
            let mut job = service.node.job(JobId(job.job_id), false).await?;
            if !self.may_read(call) {
                redact(&mut job);
            }
            let what = match self.role_of(&job) {
                Role::Work => "job",
                Role::Build => "the build, job",
                Role::Merge => "the merging, job",
            };
            let verdict = service.node.task(TaskId(task)).await?.verdict;
            let output = String::from_utf8_lossy(&job.output);
            let text = format!("{verdict}\n{what} {} failed: {}\n{output}", job.job_id, describe::failure(&job));
            return Ok(Some(text.trim().to_owned()));
        }
        let Form::Whole(view) = &self.form else { return Ok(None) };
        // A good verdict of the scouts is not an error.
        let is_news = view.steps.iter().all(|step| step.verdict != view.verdict) || view.state == "paused";
        let patience_ms = 1_000 * service.view().setting(&setting::TASK_WAIT_S).min(PATIENCE_S);
        match is_news && !view.verdict.is_empty() {
            true => Ok(Some(view.verdict.clone())),
            false if service.node.now_ms() < self.created_ms + patience_ms => Ok(None),
            false => Ok(service.node.why_waiting(view).await),
        }
    }

    /// Why the task's datasets may lack events, or hold some twice, even if it is `done`.
    pub fn input_warning(&self) -> Option<String> {
        let Form::Whole(view) = &self.form else { return None };
        let note: Note = serde_json::from_str(&view.note).ok()?;
        note.incomplete_parent.map(partial_input_warning).or(note.lost_writer.map(lost_writer_warning))
    }

    /// Everybody may see the states of PanDA's tasks, but of others only if they may read them.
    pub fn is_visible(&self, call: &Call) -> bool {
        let is_pandas = !matches!(&self.form, Form::Whole(view) if view.body_type != crate::job::spec::BODY_TYPE);
        is_pandas || self.may_read(call)
    }

    /// Whether the caller may see its parameters, and what its jobs run and report. These name its uploads and its
    /// library, which anybody can download by name.
    pub fn may_read(&self, call: &Call) -> bool {
        call.caller.may_read(&self.user, &self.group)
    }

    /// Whether it can go on with these parameters. It cannot gain a step, and only a build that has finished can be left out.
    pub fn has_steps_for(&self, params: &Params) -> bool {
        let Form::Whole(view) = &self.form else { return true };
        let step = |role: Role| view.steps.iter().find(|step| step.step == role.name());
        let is_asked = |role| steps::roles(params).any(|asked| asked == role);
        let builds = match step(Role::Build) {
            Some(build) => is_asked(Role::Build) || of_state(&build.counts, "finished") == build.jobs,
            None => !is_asked(Role::Build),
        };
        builds && step(Role::Merge).is_some() == is_asked(Role::Merge)
    }

    /// Whether its jobs read the outputs of its parent.
    pub fn follows(&self) -> bool {
        matches!(&self.form, Form::Whole(view) if view.parent > 0)
    }

    pub fn may_steer(&self, call: &Call) -> bool {
        call.caller.may_steer(&self.user, &self.group)
    }
}

impl PandaService {
    /// A page of a task's jobs, and the cursor of the next page.
    pub async fn page_of(
        &self,
        task: u64,
        state: Option<&str>,
        cursor: String,
    ) -> Result<(Vec<JobView>, Option<String>), Fault> {
        self.page(task, state, cursor, PAGE).await
    }

    async fn page(
        &self,
        task: u64,
        state: Option<&str>,
        cursor: String,
        limit: u32,
    ) -> Result<(Vec<JobView>, Option<String>), Fault> {
        let states = state.into_iter().map(str::to_owned).collect();
        let selector = v1::Selector { tasks: vec![task], states, ..v1::Selector::default() };
        let page = self
            .node
            .list_jobs(v1::ListRequest { selector: Some(selector), limit, cursor, ..Default::default() })
            .await?;
        Ok((page.jobs, Some(page.cursor).filter(|cursor| !cursor.is_empty())))
    }

    async fn jobs_of(&self, tasks: Vec<u64>, state: Option<&str>, max: usize) -> Result<Vec<JobView>, Fault> {
        let mut found = Vec::new();
        for task in tasks {
            let mut cursor = Some(String::new());
            while let Some(from) = cursor.filter(|_| found.len() < max) {
                let (jobs, next) = self.page(task, state, from, (max - found.len()).min(PAGE as usize) as u32).await?;
                found.extend(jobs);
                cursor = next;
            }
        }
        Ok(found)
    }

    /// Looks up jobs by id. That also finds jobs of an array that have no record of their own yet.
    pub async fn views_of(&self, ids: &[u64]) -> Result<Vec<JobView>, Fault> {
        let mut found = Vec::with_capacity(ids.len());
        for jobs in ids.chunks(IDS_STEP) {
            let selector = v1::Selector { jobs: jobs.to_vec(), ..v1::Selector::default() };
            let request = v1::ListRequest { selector: Some(selector), limit: PAGE, ..Default::default() };
            found.extend(self.node.list_jobs(request).await?.jobs);
        }
        Ok(found)
    }
}

/// The task that the call names.
pub async fn known(service: &PandaService, call: &Call) -> Result<ClientTask, Refusal> {
    let id = call.args.id("task_id")?;
    let missing = || Refusal { data: 2.into(), ..Refusal::new(format!("jediTaskID={id} is not found")) };
    ClientTask::load(service, id).await?.filter(|task| task.is_visible(call)).ok_or_else(missing)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_child_of_an_incomplete_parent_keeps_its_warning() {
        let warning =
            |note: &str| ClientTask::from(TaskView { note: note.into(), ..TaskView::default() }).input_warning();
        let note = serde_json::to_string(&Note { incomplete_parent: Some(17), ..Note::default() }).unwrap();
        assert!(warning(&note).is_some_and(|text| text.contains("parent task 17")));
        assert_eq!(warning(r#"{"vo":"atlas","label":"user"}"#), None);
    }
}
