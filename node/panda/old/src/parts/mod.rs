//! Tasks that were submitted before tasks had steps. They end in this form.
//!
//! Such a task is made of parts, which are plain tasks in any shard: the build if there is one, the jobs, those that merge,
//! and further ones for each retry of the ended task. The first part's id is the task's. The meta group holds two objects
//! for each task: a small one that lists the parts, and the client's parameters.

pub mod files;
pub mod merge;
pub mod outputs;
pub mod retry;
pub mod unlisted;

use crate::rules::split::SplitRule;
use crate::rules::{Old, is_default};
use moso_panda::PandaService;
use moso_panda::foreign::{Foreign, ForeignTask, Part, Refusal};
use moso_panda::job::body::TaskBody;
use moso_panda::job::params;
use moso_panda::job::progress::{Progress, of_state};
use moso_panda::job::spec::{ABORTED, Role};
use moso_panda::limits::TASK_LIFE_MS;
use moso_proto::object::kind;
use moso_proto::v1::act_request::Action;
use moso_proto::v1::{self, TaskView};
use moso_proto::{Code, TaskId};
use moso_queue::Fault;
use moso_queue::leader::rights::Principal;
use outputs::Registered;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use std::collections::BTreeSet;
use std::sync::Arc;

/// Maximum number of ranges of missing jobs that are kept with a task, so that its object stays small.
const RANGES_MAX: usize = 1_000;

/// A moso task with jobs of a client's task.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct TaskPart {
    pub task: u64,
    #[serde(default, skip_serializing_if = "Role::is_work")]
    pub role: Role,
    /// The positions of its jobs in the client's task, as half-open ranges. Empty: all.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub positions: Vec<(u32, u32)>,
    /// Attempts of its jobs in earlier parts.
    #[serde(default, skip_serializing_if = "is_default")]
    pub earlier: u32,
    /// The result once all jobs have ended, because the archive may forget them before the client does.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ended: Option<PartEnd>,
}

impl TaskPart {
    pub fn of(role: Role) -> TaskPart {
        TaskPart { role, ..TaskPart::default() }
    }

    /// The positions that this part covers in a client's task with this many jobs: those of the part's own jobs, or of
    /// the jobs whose outputs it merges.
    pub fn positions(&self, jobs: u32) -> impl Iterator<Item = u32> {
        let whole = self.positions.is_empty().then_some((0, jobs));
        whole.into_iter().chain(self.positions.iter().copied()).flat_map(|(start, end)| start..end)
    }
}

/// Jobs of an ended part by result.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct PartEnd {
    finished: u32,
    failed: u32,
    time_ms: u64,
    /// Most of its scouts failed, so the others were closed.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    stopped: bool,
    /// What a retry must run. `None`: unknown, or too long to keep.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    missing: Option<Missing>,
}

/// Jobs of a client's task that have not finished.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Missing {
    /// Their positions in the client's task, as half-open ranges. Of merge jobs: their indexes in their part.
    pub positions: Vec<(u32, u32)>,
    /// The highest number of attempts of any of these jobs, in all parts.
    pub attempts: u32,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct PartedTask {
    /// The id of the first part.
    pub id: u64,
    pub name: String,
    pub user: String,
    pub group: String,
    pub site: String,
    pub label: String,
    /// PanDA's virtual organisation.
    pub vo: String,
    pub priority: i32,
    pub jobs: u32,
    pub parts: Vec<TaskPart>,
    /// The last command that affects the task's state: `kill`, `finish`, `pause` or none.
    pub command: String,
    /// Submission, Unix ms.
    pub created_ms: u64,
    /// Last change, Unix ms.
    pub changed_ms: u64,
    /// Whether the task's sandbox was uploaded to moso.
    pub here: bool,
    /// How the task is split into jobs. Tasks of version 0.1 have no rule.
    #[serde(rename = "cut", skip_serializing_if = "Option::is_none")]
    pub split_rule: Option<SplitRule>,
    /// The upload that its jobs unpack.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sandbox: Option<String>,
    /// The upload that its build has made, or will make.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub library: Option<String>,
    /// How far the task's outputs are registered in Rucio. `None`: they are not meant to be.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub registered: Option<Registered>,
    /// The name of the blob with its parameters, without the folder, if they are long.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub file: Option<String>,
}

impl PartedTask {
    fn map(&self) -> Map<String, Value> {
        let Ok(Value::Object(map)) = serde_json::to_value(self) else { unreachable!("a structure is an object") };
        map
    }

    pub fn may_exist(service: &PandaService) -> bool {
        service.view().may_have(kind::PANDA_TASK)
    }

    pub async fn load(service: &PandaService, id: u64) -> Result<Option<PartedTask>, Fault> {
        if !PartedTask::may_exist(service) {
            return Ok(None);
        }
        let kept = service.object(kind::PANDA_TASK, &id.to_string()).await?;
        Ok(kept.and_then(|kept| serde_json::from_value(kept.map.into()).ok()))
    }

    pub async fn all(service: &PandaService) -> Result<Vec<PartedTask>, Fault> {
        if !PartedTask::may_exist(service) {
            return Ok(Vec::new());
        }
        let all = service.objects(kind::PANDA_TASK).await?;
        Ok(all.into_iter().filter_map(|(_, kept)| serde_json::from_value(kept.map.into()).ok()).collect())
    }

    /// Changes the stored task.
    pub async fn change(
        &self,
        service: &PandaService,
        who: &str,
        mut change: impl FnMut(&mut PartedTask),
    ) -> Result<(), Fault> {
        let now_ms = service.now_ms();
        let set = |map: &mut Map<String, Value>| {
            if let Ok(mut task) = serde_json::from_value::<PartedTask>(map.clone().into()) {
                change(&mut task);
                task.changed_ms = now_ms;
                *map = task.map();
            }
        };
        service.change(kind::PANDA_TASK, &self.id.to_string(), who, set).await
    }

    /// The parameters as they are stored: only a reference, if they are long.
    async fn short_params(&self, service: &PandaService) -> Result<params::Params, Fault> {
        let mut short = service.object(kind::PANDA_PARAMS, &self.id.to_string()).await?.unwrap_or_default().map;
        files::name_blob(&mut short);
        Ok(short)
    }

    pub async fn params(&self, service: &PandaService) -> Result<params::Params, Fault> {
        service.lengthen(self.short_params(service).await?).await
    }

    /// The body of the jobs of a part.
    pub fn body_of(&self, params: params::Params, part: &TaskPart) -> TaskBody {
        let (user, site, split_rule) = (self.user.clone(), self.site.clone(), self.split_rule.clone());
        let (positions, earlier) = (part.positions.clone(), part.earlier);
        let old = Old { task: Some(self.id), positions, earlier, split_rule, ..Old::default() };
        old.into_body(TaskBody { params, user, site, here: self.here, ..TaskBody::default() }).of_step(part.role)
    }

    /// The task as `moso-panda` sees it.
    pub fn export(&self, keeper: &'static dyn Foreign) -> ForeignTask {
        let present = self.present();
        let part = |part: &TaskPart| Part {
            task: part.task,
            role: part.role,
            jobs: if part.role == Role::Build { 1 } else { self.jobs_in(part) },
            is_present: present.contains(&part),
        };
        let PartedTask { id, name, user, group, site, label, vo, priority, jobs, created_ms, changed_ms, .. } =
            self.clone();
        ForeignTask {
            id,
            name,
            user,
            group,
            site,
            label,
            vo,
            priority,
            jobs,
            created_ms,
            changed_ms,
            parts: self.parts.iter().map(part).collect(),
            registration_error: self.registered.clone().map(|known| known.error).filter(|error| !error.is_empty()),
            rules: Arc::new(Old::default()),
            keeper,
            record: self.map().into(),
        }
    }

    /// The current parts, in the order in which they run. They contain every job that earlier parts did not finish.
    pub fn present(&self) -> Vec<&TaskPart> {
        self.present_of(&self.parts).into_iter().map(|(part, _)| part).collect()
    }

    /// The current parts, each with its item from a list that has one item for every part.
    fn present_of<'a, T>(&'a self, items: &'a [T]) -> Vec<(&'a TaskPart, &'a T)> {
        let work = self.parts.iter().rposition(|part| part.role.is_work()).unwrap_or(0);
        let has_build = work > 0 && self.parts[work - 1].role == Role::Build;
        let since = work - usize::from(has_build);
        let is_last = |at: usize| self.parts[at + 1..].iter().all(|later| later.role != self.parts[at].role);
        let all = self.parts.iter().zip(items).enumerate().skip(since);
        all.filter(|(at, _)| is_last(*at)).map(|(_, pair)| pair).collect()
    }

    /// The number of jobs in a part with the client's jobs, or of those whose outputs a part merges.
    pub fn jobs_in(&self, part: &TaskPart) -> u32 {
        match part.positions.is_empty() {
            true => self.jobs,
            false => part.positions.iter().map(|(start, end)| end.saturating_sub(*start)).sum(),
        }
    }

    /// The number of jobs that a part has or gets.
    pub fn size(&self, params: &params::Params, part: &TaskPart) -> u32 {
        match part.role {
            Role::Work => self.jobs_in(part),
            Role::Build => 1,
            Role::Merge => moso_panda::job::merge::count(params, self.jobs_in(part)),
        }
    }

    async fn views(&self, service: &PandaService) -> Result<Vec<Option<TaskView>>, Fault> {
        let each = self.parts.iter().map(|part| async {
            match service.node.task(TaskId(part.task)).await {
                Ok(view) => Ok(Some(view)),
                Err(fault) if fault.code == Code::NotFound => Ok(None),
                Err(fault) => Err(fault),
            }
        });
        futures::future::join_all(each).await.into_iter().collect()
    }

    /// Whether all its jobs have ended.
    pub async fn has_ended(&self, service: &PandaService) -> Result<bool, Fault> {
        Ok(self.views(service).await?.iter().flatten().all(|view| view.ended_ms > 0))
    }

    pub async fn progress(&self, service: &PandaService) -> Result<Progress, Fault> {
        Ok(self.summary(&self.views(service).await?))
    }

    /// Ends the jobs that wait for a build that has failed.
    pub async fn end_unbuilt(&self, service: &PandaService) -> Result<(), Fault> {
        if self.present().iter().all(|part| part.role != Role::Build) {
            return Ok(());
        }
        let views = self.views(service).await?;
        let mut parts = self.present_of(&views).into_iter();
        let failed = |view: &TaskView| view.ended_ms > 0 && unsuccessful(view) > 0;
        if parts.any(|(part, view)| part.role == Role::Build && view.as_ref().is_some_and(failed)) {
            let live = parts.filter(|(_, view)| view.as_ref().is_some_and(|view| view.ended_ms == 0));
            end_tasks(service, live.map(|(part, _)| part.task).collect(), "the build of their library failed").await?;
        }
        Ok(())
    }

    fn summary(&self, views: &[Option<TaskView>]) -> Progress {
        let all = self.parts.iter().zip(views);
        let end =
            |(part, view): (&TaskPart, &Option<TaskView>)| view.as_ref().map(end_of).or_else(|| part.ended.clone());
        let work = all.clone().filter(|(part, _)| part.role.is_work());
        let finished: u32 = work.clone().filter_map(end).map(|end| end.finished).sum();
        let present = self.present_of(views);
        let ends: Vec<PartEnd> = present.iter().copied().filter_map(end).collect();
        let failed = ends.iter().any(|end| end.failed > 0);
        let stopped = ends.iter().any(|end| end.stopped);
        // The parts wait for each other, so the first live one determines the task's state.
        let live = present.iter().filter_map(|(_, view)| view.as_ref()).find(|view| view.ended_ms == 0);
        let status = match (live, self.command.as_str()) {
            (Some(_), "kill") => "aborting",
            (Some(_), "finish") => "finishing",
            (Some(_), "pause") => "paused",
            (Some(view), _) => &view.state,
            (None, _) if self.waits_for_outputs() => "running",
            (None, "kill") => "aborted",
            (None, _) if finished >= self.jobs && !failed => "done",
            (None, "") if stopped && finished == 0 => "broken",
            (None, "") if stopped => "exhausted",
            (None, _) if finished > 0 => "finished",
            (None, _) if failed => "failed",
            (None, _) => "aborted",
        };
        let ended = match live {
            Some(_) => work.clone().next_back().and_then(|(_, view)| view.as_ref()).map_or(0, unsuccessful),
            None => self.jobs.saturating_sub(finished),
        };
        let ended_ms = match live {
            Some(_) => 0,
            None if self.waits_for_outputs() => 0,
            None => all.filter_map(end).map(|end| end.time_ms).max().unwrap_or(self.changed_ms),
        };
        Progress { status: status.to_owned(), finished, failed: ended, ended_ms }
    }

    /// The jobs of this kind that a retry of the ended task must run: the last part had everything that was missing
    /// before it.
    pub async fn missing(&self, service: &PandaService, role: Role) -> Result<Missing, Refusal> {
        let Some(part) = self.parts.iter().rfind(|part| part.role == role) else { return Ok(Missing::default()) };
        if let Some(missing) = part.ended.as_ref().and_then(|end| end.missing.clone()) {
            return Ok(missing);
        }
        match service.node.task(TaskId(part.task)).await {
            Ok(view) => self.missing_of(service, part, &view).await?.ok_or_else(forgotten),
            Err(fault) if fault.code == Code::NotFound => Err(forgotten()),
            Err(fault) => Err(fault.into()),
        }
    }

    /// The jobs of a part that have not finished. `None`: the archive has forgotten some finished jobs.
    async fn missing_of(
        &self,
        service: &PandaService,
        part: &TaskPart,
        view: &TaskView,
    ) -> Result<Option<Missing>, Fault> {
        let mut finished = BTreeSet::new();
        let mut attempts = 1;
        let mut cursor = Some(String::new());
        while let Some(from) = cursor {
            let (jobs, next) = service.page_of(part.task, None, from).await?;
            for job in jobs {
                attempts = attempts.max(job.attempt);
                if job.state == "finished" {
                    finished.insert(u32::try_from(job.job_id.saturating_sub(part.task + 1)).unwrap_or(u32::MAX));
                }
            }
            cursor = next;
        }
        if finished.len() < of_state(&view.counts, "finished") as usize {
            return Ok(None);
        }
        let positions = match part.role {
            Role::Merge => gaps(0..view.jobs, &finished),
            _ => gaps(part.positions(self.jobs), &finished),
        };
        Ok(Some(Missing { positions, attempts: part.earlier.saturating_add(attempts) }))
    }
}

fn end_of(view: &TaskView) -> PartEnd {
    let (finished, failed) = (of_state(&view.counts, "finished"), of_state(&view.counts, "failed"));
    let stopped = !view.verdict.is_empty() && failed > 0 && of_state(&view.counts, "closed") > 0;
    PartEnd { finished, failed, time_ms: view.ended_ms, stopped, missing: None }
}

/// The positions without a finished job, as ranges. `finished`: indexes of jobs in the part that has these positions.
fn gaps(positions: impl Iterator<Item = u32>, finished: &BTreeSet<u32>) -> Vec<(u32, u32)> {
    ranges((0..).zip(positions).filter(|(index, _)| !finished.contains(index)).map(|(_, position)| position))
}

/// Ascending numbers as half-open ranges.
pub fn ranges(numbers: impl Iterator<Item = u32>) -> Vec<(u32, u32)> {
    let mut ranges: Vec<(u32, u32)> = Vec::new();
    for number in numbers {
        match ranges.last_mut() {
            Some((_, end)) if *end == number => *end += 1,
            _ => ranges.push((number, number + 1)),
        }
    }
    ranges
}

fn forgotten() -> Refusal {
    Refusal::new(
        "the archive no longer records which jobs of the task have finished: submit the jobs that you want to rerun \
         as a new task",
    )
}

fn unsuccessful(view: &TaskView) -> u32 {
    ["failed", "cancelled", "closed"].iter().map(|state| of_state(&view.counts, state)).sum()
}

/// Kills the jobs of these moso tasks. Their history says why.
async fn end_tasks(service: &PandaService, tasks: Vec<u64>, why: &str) -> Result<(), Fault> {
    if tasks.is_empty() {
        return Ok(());
    }
    let selector = v1::Selector { tasks, ..v1::Selector::default() };
    for action in [Action::Hold(v1::Hold { reason: why.to_owned() }), Action::Kill(v1::Kill { code: ABORTED })] {
        let (selector, action) = (Some(selector.clone()), Some(action));
        let request = v1::ActRequest { selector, action, actor: "moso".to_owned(), ..Default::default() };
        service.node.act(&Principal::anyone(), request).await?;
    }
    Ok(())
}

/// Stores the results of tasks that have ended, and deletes old tasks. Only the meta group's leader does so.
pub async fn sweep(service: &PandaService) -> Result<(), Fault> {
    let now_ms = service.now_ms();
    for task in PartedTask::all(service).await? {
        // The pilot of a build may have been lost.
        task.end_unbuilt(service).await?;
        let views = task.views(service).await?;
        let ended = |view: &Option<TaskView>| view.as_ref().is_none_or(|view| view.ended_ms > 0);
        if views.iter().all(ended) && task.changed_ms + TASK_LIFE_MS < now_ms {
            let name = task.id.to_string();
            service.forget(kind::PANDA_TASK, &name).await?;
            service.forget(kind::PANDA_PARAMS, &name).await?;
            continue;
        }
        let mut ends = Vec::new();
        for (part, view) in task.parts.iter().zip(&views) {
            let ended = view.as_ref().filter(|view| view.ended_ms > 0 && part.ended.is_none());
            let Some(view) = ended else {
                ends.push(None);
                continue;
            };
            let missing = if part.role == Role::Build { None } else { task.missing_of(service, part, view).await? };
            let missing = missing.filter(|missing| missing.positions.len() <= RANGES_MAX);
            ends.push(Some(PartEnd { missing, ..end_of(view) }));
        }
        if ends.iter().any(Option::is_some) {
            let keep = |kept: &mut PartedTask| {
                for (part, end) in kept.parts.iter_mut().zip(&ends) {
                    part.ended = part.ended.take().or_else(|| end.clone());
                }
            };
            task.change(service, "moso", keep).await?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests;
