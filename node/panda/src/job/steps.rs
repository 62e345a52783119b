//! The steps of a client's task, as moso's own API describes them.

use crate::http::reply::Done;
use crate::job::body::{Body, TaskBody};
use crate::job::build;
use crate::job::merge;
use crate::job::needs::{self, Defaults};
use crate::job::params::{Params, TaskParams};
use crate::job::spec::{self, BODY_TYPE, Role};
use crate::job::split_rule::SplitRule;
use crate::job::template::middle_name::MiddleName;
use crate::job::template::{self, middle_name};
use moso_proto::{Requirement, v1};
use moso_queue::base::codec::cut;
use moso_queue::base::limits::NAME_BYTES_MAX;
use moso_queue::leader::feeding::Turn;
use moso_queue::meta::{MetaView, Traits};
use moso_queue::records::plan::NameSeries;
use moso_queue::records::plan::feed::{Fed, Feed};
use moso_uploads::{Hash, hex};
use sha2::{Digest as _, Sha256};
use std::sync::Arc;

impl TaskBody {
    /// Makes the body of a task's work that of another step.
    pub fn of_step(self, role: Role) -> TaskBody {
        let mut params = match role {
            Role::Work => return self,
            _ if let Some(rules) = self.foreign.clone() => return rules.step(self, role),
            Role::Build => build::params(&self.params).unwrap_or_default(),
            Role::Merge => merge::params(&self.params),
        };
        // Each merge job takes its middle name from its input. A build may run before the task has any files.
        let middle = MiddleName::parse(&TaskParams::of(&self.params), &self.params).unwrap_or_default();
        let source = self.source.filter(|_| role == Role::Merge && middle.is_set());
        let first = self.jobs.get(&0).filter(|_| source.is_some()).map(|job| (0, middle.of(job.primary.first())));
        if source.is_none() {
            middle_name::hand_down(&self.params, || None, &mut params);
        }
        template::hand_down_counters(&self.params, &mut params);
        TaskBody {
            params,
            role,
            split_rule: Some(SplitRule::default()),
            wrapper: None,
            source,
            middle_names: Arc::new(first.into_iter().collect()),
            jobs: Default::default(),
            largest: Default::default(),
            ..self
        }
    }
}

/// The steps that the parameters ask for, in the order in which they run.
pub fn roles(params: &Params) -> impl Iterator<Item = Role> + use<> {
    let build = TaskParams::of(params).build_spec.map(|_| Role::Build);
    build.into_iter().chain([Role::Work]).chain(merge::is_asked(params).then_some(Role::Merge))
}

/// The key by which a task's name finds it.
pub fn key(name: &str) -> String {
    if name.len() <= NAME_BYTES_MAX { name.to_owned() } else { hex(&Hash::from(Sha256::digest(name))) }
}

/// The encoded body. `short`: what stands for its parameters, if they are kept apart.
pub fn encode(body: &TaskBody, short: Option<&Params>) -> bytes::Bytes {
    Body::Task(TaskBody {
        params: short.unwrap_or(&body.params).clone(),
        user: body.user.clone(),
        site: body.site.clone(),
        foreign: body.foreign.clone(),
        wrapper: body.wrapper.clone(),
        processor: body.processor.clone(),
        split_rule: body.split_rule.clone(),
        site_needs: body.site_needs.clone(),
        jobs: Default::default(),
        middle_names: Arc::default(),
        streams: Vec::new(),
        ..*body
    })
    .write()
    .into()
}

pub fn spec(view: &MetaView, body: &TaskBody, short: Option<&Params>) -> v1::TaskSpec {
    let task = TaskParams::of(&body.params);
    let (label, group) = (spec::label(&body.params), task.working_group.to_string());
    let defaults = Defaults::of(view);
    let mut needs = needs::of(body, &defaults);
    let limit = Requirement::Limit(&task.framework).tag();
    if view.limit(&limit) > 0 || view.starts_per_min(&limit) > 0 {
        needs.tags.push(limit);
    }
    v1::TaskSpec {
        name: cut(&task.task_name, NAME_BYTES_MAX).to_owned(),
        queue: body.site.clone(),
        owner: body.user.clone(),
        share: task.gshare.to_string(),
        campaign: as_trait(&task.campaign),
        processing_type: as_trait(&task.processing_type),
        group,
        priority: task.priority(),
        needs: Some(needs),
        retry: Some(v1::RetryPolicy::without_delay(task.attempts(defaults.attempts))),
        body_type: BODY_TYPE.into(),
        body: encode(body, short),
        label,
        ..v1::TaskSpec::default()
    }
}

/// A parameter as the rules for shares see it.
pub fn trait_of(params: &Params, name: &str) -> String {
    as_trait(&spec::text(params, name))
}

fn as_trait(text: &str) -> String {
    cut(text, NAME_BYTES_MAX).replace(char::is_control, "")
}

/// The share that a new task of this user would get.
pub fn share(view: &MetaView, owner: &str, params: &Params) -> String {
    let task = TaskParams::of(params);
    if !task.gshare.is_empty() {
        return task.gshare.into_owned();
    }
    let texts = [task.working_group, task.task_name, task.campaign, task.processing_type].map(|text| as_trait(&text));
    let ([group, name, campaign, processing_type], label) = (&texts, &spec::label(params));
    view.share_of(&Traits { owner, group, label, name, campaign, processing_type, body_type: BODY_TYPE }).to_owned()
}

pub fn accepted(id: u64) -> Done {
    Done { message: format!("succeeded. new jediTaskID={id}"), data: id.into() }
}

/// A new task whose inputs are listed and split.
#[derive(Default)]
pub struct Prepared {
    /// Of its work.
    pub body: TaskBody,
    /// 0 if its jobs will be created later.
    pub jobs: u32,
    /// Its parent, if its input depends on that.
    pub parent: Option<u64>,
    /// Its parent, if that has ended and may have written only part of its input.
    pub incomplete_parent: Option<u64>,
    /// The tasks that must end first.
    pub after: Vec<u64>,
    /// What its owner must be told about its inputs.
    pub notes: Vec<String>,
    /// Set if it has a source.
    pub feed: Option<Feed>,
    /// What that has delivered at submission.
    pub turn: Option<Turn>,
    /// For how many jobs it reserves IDs, if it will get more.
    pub grows_to: u32,
    pub names: Vec<NameSeries>,
    /// A task that a restore has lost, and whose files are where this one writes.
    pub lost_writer: Option<u64>,
}

/// Prefix of objects that find a user's file by size and checksum, or keep the name of a task. No file may have such a
/// name.
pub const SUM: &str = "sum-";

/// The smaller jobs that a retry makes.
pub struct Divided {
    pub added: u32,
    /// What the largest job that runs again needs.
    pub disk_mib: Option<u32>,
    pub near: Vec<v1::Near>,
    pub fed: Option<Fed>,
}
