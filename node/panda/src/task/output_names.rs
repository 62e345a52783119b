//! Refuses a new task that would write the files of another task.
//!
//! A task may have millions of jobs, so only a sample of its names is checked here. Registration checks all of them.

use super::ClientTask;
use crate::http::reply::Refusal;
use crate::job::body::{Body, TaskBody};
use crate::job::generate::Generator;
use crate::job::params::{TaskParams, scope_and_name};
use crate::job::spec::{self, BODY_TYPE};
use crate::job::steps;
use crate::rucio::outputs::{Catalogue, RENAME};
use crate::service::PandaService;
use moso_rucio::FileName;
use std::collections::BTreeSet;

/// Number of jobs of a new task whose names are checked. They fit into one query to Rucio.
const SAMPLE_JOBS: u32 = 32;
/// Maximum number of the owner's live tasks with which a new one is compared. Each costs a read of its parameters.
const LIVE_TASKS_MAX: usize = 20;

/// The names of a job's outputs and log that do not depend on the task's ID.
fn fixed_names(step: &Generator<'_>, position: u32) -> BTreeSet<FileName> {
    let [one, other] = [1, 2].map(|task| {
        spec::files(&step.spec(task, position, 1, ""), &["output", "log"])
            .map(|file| (scope_and_name(&spec::text(file, "dataset")).0, spec::text(file, "lfn")))
            .filter(|(scope, name)| !scope.is_empty() && !name.is_empty() && !name.contains("regex|"))
            .collect::<BTreeSet<_>>()
    });
    &one & &other
}

/// The fixed names of each step's first job, and of up to `count` jobs that are spread evenly over the work.
fn sample(work: &TaskBody, jobs: u32, count: u32) -> BTreeSet<FileName> {
    let mut names = BTreeSet::new();
    for role in steps::roles(&work.params) {
        let body = Body::Task(work.clone().of_step(role));
        let step = body.generator();
        let first = fixed_names(&step, 0);
        let gaps = if role.is_work() && !first.is_empty() { u64::from(jobs.min(count).saturating_sub(1)) } else { 0 };
        names.extend(first);
        names.extend((1..=gaps).flat_map(|gap| fixed_names(&step, (gap * u64::from(jobs - 1) / gaps) as u32)));
    }
    names
}

impl PandaService {
    /// Refuses names that Rucio knows, or that a live task of the same owner will write.
    pub(crate) async fn check_output_names(
        &self,
        catalogue: &Catalogue,
        work: &TaskBody,
        jobs: u32,
    ) -> Result<(), Refusal> {
        let names = sample(work, jobs, SAMPLE_JOBS);
        if names.is_empty() {
            return Ok(());
        }
        if let Some(((scope, name), _)) = catalogue.records(names.clone()).await?.pop_first() {
            return Err(Refusal::new(format!("the output {scope}:{name} already exists in Rucio: {RENAME}")));
        }
        let TaskParams { task_name, unique_task_name, .. } = TaskParams::of(&work.params);
        let mut live = self.node.live_tasks(&work.user).await?;
        live.retain(|task| task.body_type == BODY_TYPE && !task.steps.is_empty());
        live.truncate(LIVE_TASKS_MAX);
        for view in live {
            let other = ClientTask::from(view);
            // The shard recognises a repeated submission.
            if unique_task_name && other.name == *task_name {
                continue;
            }
            let Some(body) = other.body(self).await? else { continue };
            if let Some((scope, name)) = sample(&body, other.jobs, 2).intersection(&names).next() {
                return Err(Refusal::new(format!("task {} also writes the output {scope}:{name}: {RENAME}", other.id)));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::job::body::Rules;
    use crate::job::split;
    use serde_json::json;

    #[test]
    fn the_sample_spans_the_task_and_omits_names_with_its_id() {
        let output = |name| json!({"type": "template", "param_type": "output", "value": name, "dataset": "mc.out/"});
        let outputs = ["a.${SN}", "b.$JEDITASKID.${SN}", "regex|c.*"].map(output);
        let params = json!({"noInput": true, "nEvents": 101, "nEventsPerJob": 1, "jobParameters": outputs});
        let (params, rules) = (params.as_object().unwrap().clone(), Rules::V0_5);
        let split_rule = Some(split::plan(&params, rules, true, 0).unwrap().0);
        let work = TaskBody { params, rules, split_rule, ..TaskBody::default() };
        for (jobs, serials) in [(0, &[1][..]), (1, &[1]), (2, &[1, 2]), (101, &[1, 51, 101])] {
            let names = serials.iter().map(|serial| ("mc".to_owned(), format!("a.{serial:06}")));
            assert_eq!(sample(&work, jobs, 3), names.collect(), "{jobs} jobs");
        }
    }
}
