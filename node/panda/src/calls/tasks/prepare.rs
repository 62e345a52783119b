//! Turns the parameters of a new task into its body, its source and its first jobs.

use crate::calls::tasks::ancestry::Ancestry;
use crate::http::reply::Refusal;
use crate::job::body::Source;
use crate::job::body::TaskBody;
use crate::job::check;
use crate::job::generate::destination;
use crate::job::input::{names, rule, turn};
use crate::job::params::{self, Params, Reasons, TaskParams, queue_in};
use crate::job::parent;
use crate::job::progress::of_state;
use crate::job::select::CANNOT_SKIP;
use crate::job::spec::Role;
use crate::job::split_rule::SplitRule;
use crate::job::steps::Prepared;
use crate::job::template;
use crate::limits::RUCIO_TIME;
use crate::service::environment::Environment;
use crate::service::{Call, PandaService};
use crate::task::lost_writer_warning;
use crate::task::{ClientTask, partial_input_warning};
use moso_proto::{TaskId, v1};
use moso_queue::base::limits::ARRAY_JOBS_MAX;
use moso_queue::leader::feeding::{FeedState, ParentState, TURN_PAUSE_S};
use moso_queue::records::plan::feed::{Feed, SourceState, Trigger};

/// The least number of jobs for which a growing task reserves IDs. A shard has IDs for a million such tasks.
const RESERVED_JOBS: u32 = 1_000_000;

pub async fn prepare(service: &PandaService, call: &Call, params: Params, user: &str) -> Result<Prepared, Refusal> {
    let mut reasons = Reasons::default();
    let task = Box::pin(draft(service, call, params, user, &mut reasons)).await?;
    reasons.finish().map(|()| task)
}

/// Adds the remaining problems of parameters that are refused in any case. It changes nothing in Rucio.
pub async fn problems(service: &PandaService, call: &Call, params: Params, reasons: &mut Reasons) {
    if check::has_usual_templates(&params) && call.caller.may_submit(&call.caller.user, "") {
        let drafted = draft(service, call, params, "", reasons).await;
        let _ = reasons.collect(drafted);
    }
}

async fn draft(
    service: &PandaService,
    call: &Call,
    params: Params,
    user: &str,
    reasons: &mut Reasons,
) -> Result<Prepared, Refusal> {
    let params = params::normalized(params);
    let (ancestry, asked) = (Ancestry::of(service, call, &params).await?, TaskParams::of(&params));
    let site = queue_in(&service.view(), &asked).map_err(Refusal::new)?;
    let Environment { site, wrapper, processor, site_needs, mut notes } = service.environment(&params, site, reasons);
    notes.extend(ancestry.note.clone());
    notes.extend(ancestry.incomplete_parent.map(partial_input_warning));
    let host = |url: &str| url.split("://").nth(1).unwrap_or_default().trim_end_matches('/').to_owned();
    let here = host(&asked.source_url) == host(&call.base);
    let after = ancestry.live_parent.iter().filter(|_| !asked.no_wait_parent).flat_map(ClientTask::selected).collect();
    let (user, parent, backup_ms) = (user.to_owned(), ancestry.parent, service.backup_ms());
    let plain = TaskBody { merges_by_sample: TaskParams::of(&params).merge_output, ..TaskBody::default() };
    let body = TaskBody { params, user, site, wrapper, processor, site_needs, here, parent, backup_ms, ..plain };
    let mut task =
        Prepared { body, after, notes, incomplete_parent: ancestry.incomplete_parent, ..Prepared::default() };
    with_source(service, &mut task, &ancestry, reasons).await?;
    let to = task.turn.as_ref().and_then(|turn| turn.commit.transfer.as_ref()).map(|(to, _)| &**to);
    let brought = |to| format!("input is not at the task's sites: jobs will wait until Rucio has copied it to {to}");
    task.notes.extend(to.map(brought));
    task.notes.extend(site_notes(service, &task.body).await);
    task.notes.extend(task.lost_writer.map(lost_writer_warning));
    Ok(task)
}

/// Says what keeps the task from running at its sites, or from storing its outputs, at the moment.
pub async fn site_notes(service: &PandaService, body: &TaskBody) -> Vec<String> {
    let mut notes = Vec::new();
    match service.sites(&body.site).iter().map(|site| site.is_open).max() {
        Some(false) => notes.push("none of the task's sites is open at the moment: its jobs will wait".to_owned()),
        Some(true) if service.able_sites(&body.site, body).is_empty() => {
            notes.push(
                "no site of the task both offers its ipConnectivity and allows its processingType: its jobs will wait"
                    .to_owned(),
            );
        }
        _ => {}
    }
    let closed = service.closed_storages().await.closed;
    for storage in destination::used(&body.params).intersection(&closed.for_writing) {
        notes
            .push(format!("the destination {storage} is closed for writing in Rucio: jobs will wait until it is open"));
    }
    notes
}

async fn check_outputs(service: &PandaService, task: &mut Prepared, reasons: &mut Reasons) -> Result<(), Refusal> {
    reserve_names(service, task);
    reasons.collect(service.check_output_names(None, &task.body, &task.names, 0..task.jobs.max(1)).await)?;
    if !reasons.has_refusals() {
        task.lost_writer = service.prepare_outputs(&task.body).await?;
    }
    Ok(())
}

fn reserve_names(service: &PandaService, task: &mut Prepared) {
    task.names = if service.catalogue.is_some() { names::series(&task.body) } else { Vec::new() };
}

/// Takes the first turn of the task's source, unless that must wait. A task without input gets a source only then.
async fn with_source(
    service: &PandaService,
    task: &mut Prepared,
    ancestry: &Ancestry,
    reasons: &mut Reasons,
) -> Result<(), Refusal> {
    let lean = params::without_lists(&task.body.params);
    let params = std::mem::replace(&mut task.body.params, lean);
    let (source, trigger) = ancestry
        .source
        .unwrap_or((Source { has_parents_counts: ancestry.reads_parent, ..Source::default() }, Trigger::Time));
    let feed = Feed { trigger, token: rand::random(), ..Feed::default() };
    let (mut state, mut reserved) = (FeedState { feed, spare: ARRAY_JOBS_MAX, ..FeedState::default() }, RESERVED_JOBS);
    task.parent = ancestry.source.and(ancestry.parent);
    if let Some(id) = task.parent {
        let view = service.node.task(TaskId(id)).await?;
        // Otherwise the child would stop only when its parent has written the first file.
        let asked = TaskParams::of(&params);
        let shares_files =
            rule::range_events(&asked).zip(rule::declared_events(&asked)).is_some_and(|(job, file)| job < file);
        if source.reads_parent && shares_files && !asked.can_skip_events() {
            return Err(Refusal::new(CANNOT_SKIP));
        }
        task.notes.extend(child_notes(&params, source, trigger, &view));
        (state.parent, reserved) = (Some(parent_state(&view)), reserved_jobs(&params, view.jobs));
    }
    if rule::has_input(&params) {
        task.body.source = Some(source);
    } else {
        let rule = SplitRule::without_input(&TaskParams::of(&params));
        let jobs = rule.jobs_without_input();
        reasons.extend(
            (jobs > ARRAY_JOBS_MAX.into())
                .then(|| format!("the task has {jobs} jobs, but at most {ARRAY_JOBS_MAX} are allowed")),
        );
        (task.body.split_rule, task.jobs) = (Some(rule), jobs.min(ARRAY_JOBS_MAX.into()) as u32);
    }
    let will_grow = TaskParams::of(&params).run_until_closed || source.reads_parent && ancestry.live_parent.is_some();
    reasons.extend(template::check(&task.body, if will_grow { u32::MAX } else { task.jobs }));
    let begun = tokio::time::timeout(RUCIO_TIME, first_turn(service, task, &params, &state, reasons)).await;
    let begun = begun.unwrap_or_else(|_| {
        Err(Refusal::temporary(format!("listing and checking its files takes more than {RUCIO_TIME:?}")))
    });
    if let Err(why) = reasons.collect(begun.and_then(|()| service.check_not_draining(&task.body.site))) {
        reserve_names(service, task);
        task.notes.push(format!(
            "the task's jobs will be created later, and its status will show any problem: {}",
            why.message
        ));
        reserved = reserved.max(std::mem::take(&mut task.jobs));
        (task.body.source, task.body.split_rule, task.turn) =
            (Some(Source { is_unchecked: true, ..source }), None, None);
    }
    if task.body.is_fed() {
        let is_open = task.turn.as_ref().is_none_or(|turn| turn.commit.source == SourceState::Open);
        task.grows_to = if is_open || task.parent.is_some() { reserved } else { 0 };
        task.feed = Some(Feed { pause_s: if task.turn.is_some() { TURN_PAUSE_S } else { 0 }, ..state.feed });
    }
    task.body.params = params;
    Ok(())
}

async fn first_turn(
    service: &PandaService,
    task: &mut Prepared,
    params: &Params,
    state: &FeedState,
    reasons: &mut Reasons,
) -> Result<(), Refusal> {
    let waits = match &state.parent {
        Some(parent) => state.feed.trigger == Trigger::ParentsEnd && !parent.has_ended,
        None => !task.after.is_empty() && parent::names_datasets(params) && service.catalogue.is_some(),
    };
    if task.body.is_fed()
        && !waits
        && let Some((turn, notes)) =
            reasons.collect(service.next_turn(0, &mut task.body, params.clone(), state).await)?
    {
        reasons.collect(turn::check_whole(&task.body, &turn))?;
        task.notes.extend(notes);
        (task.jobs, task.turn) = (turn.commit.jobs, Some(turn));
    }
    check_outputs(service, task, reasons).await
}

/// Only for a parent that is done does the view tell which outputs can be read. The leader finds those of any other.
fn parent_state(parent: &v1::TaskView) -> ParentState {
    let has_ended = parent.state == "done";
    let merge = parent.steps.iter().find(|step| step.step == Role::Merge.name());
    let outputs = of_state(merge.map_or(&parent.counts, |merge| &merge.counts), "finished");
    ParentState { id: parent.task_id, unread: 0..if has_ended { outputs } else { 0 }, has_ended }
}

fn reserved_jobs(params: &Params, parent_jobs: u32) -> u32 {
    let task = TaskParams::of(params);
    let per_file =
        rule::declared_events(&task).zip(task.n_events_per_job).map_or(1, |(all, each)| (all / each).saturating_add(1));
    // The parent may be extended to twice its size.
    per_file.saturating_mul(2 * u64::from(parent_jobs)).clamp(RESERVED_JOBS.into(), ARRAY_JOBS_MAX.into()) as u32
}

/// Tells the submitter of a child what may be unexpected about its input.
fn child_notes(params: &Params, source: Source, trigger: Trigger, parent: &v1::TaskView) -> Vec<String> {
    let (task, is_live) = (TaskParams::of(params), parent.ended_ms == 0);
    let is_partial = task.n_files.or(task.n_events).is_some()
        || params::primary(params).is_some_and(|item| params::Item::of(item).offset > 0);
    let notes = [
        (
            source.reads_parent,
            "the task will read only its parent's outputs: to read other files in those datasets too, name no parent",
        ),
        (
            trigger == Trigger::ParentsOutput && is_partial,
            "nFiles, nEvents and offset count the files in the order in which the parent writes them: another task \
             continues this one exactly only if it has the same parent and noWaitParent",
        ),
        (
            trigger == Trigger::ParentsEnd && task.no_wait_parent && is_live,
            "despite noWaitParent, this input can be listed only after the parent has ended",
        ),
        (
            !is_live && parent.state != "done",
            "the input may be incomplete, because the parent is not done: this task continues if you retry the parent",
        ),
    ];
    notes.into_iter().filter(|(holds, _)| *holds).map(|(_, text)| text.to_owned()).collect()
}
