//! Creates a workflow with all its steps, or nothing.

use crate::base::error::Refusal;
use crate::base::limits::SEQ_MAX;
use crate::machine::Machine;
use crate::machine::tables::Known;
use crate::records::command::{Input, MergeOptions, ParentOptions, Reply, Submit, SubmitWorkflow, WorkflowOptions};
use crate::records::effect::Effects;
use crate::records::notice::Notices;
use crate::records::plan::Stage;
use crate::records::rows::{self, Row};
use crate::records::task::rest::{ROOM_MAX, room};
use crate::records::workflow::{Batches, Merge, Parent, Registration, WATCHED_JOBS, Watch, Workflow, fingerprint};
use moso_proto::Code;
use moso_proto::step::Role;

/// [`Task::room`](crate::Task::room) of a build step, and the least of a merge step. A retry may add a job to either.
const SMALL_ROOM: u8 = 10;
/// That of a watch step: a million jobs, which last two years if they look once a minute.
const WATCH_ROOM: u8 = 20;

impl Machine {
    pub(crate) fn submit_workflow(&mut self, mut submit: SubmitWorkflow, effects: &mut Effects) -> Reply {
        self.level.raise_for_steps();
        let SubmitWorkflow { work, build, merge, watch, close, .. } = &mut submit;
        std::iter::once(work)
            .chain(build)
            .chain(merge)
            .chain(watch)
            .chain(close)
            .for_each(|step| self.note_body_type(step));
        if let Some(reply) = self.repeated(&submit.work.submission, submit.work.content) {
            return reply;
        }
        let reply = self.same_key(&submit).and_then(|same| match same {
            Some(task) => Ok(Reply::Submitted { task, jobs: self.tasks.live(task).jobs, repeated: true }),
            None => self.check_workflow(&submit).map(|()| self.accept_workflow(submit, effects)),
        });
        reply.unwrap_or_else(Reply::Refused)
    }

    /// A workflow with the same unique key that was created after the leader had looked for one.
    fn same_key(&self, submit: &SubmitWorkflow) -> Result<Option<u64>, Refusal> {
        let Some(below) = submit.options.unique_below else { return Ok(None) };
        let is_same = |other: &&Workflow| other.owner == submit.work.class.owner && other.key == submit.options.key;
        match self.workflows.range(below..).map(|(_, other)| other).find(is_same) {
            None if self.counters().ended_keyed >= below => Err(Refusal::new(
                Code::VersionMismatch,
                "a task that may have the same key ended during this submission: try again",
            )),
            same => Ok(same.map(|same| same.seq)),
        }
    }

    fn check_workflow(&self, submit: &SubmitWorkflow) -> Result<(), Refusal> {
        let SubmitWorkflow { work, build, merge, watch, close, options } = submit;
        let steps = || std::iter::once(work).chain(build).chain(merge).chain(watch).chain(close);
        if options.registers && (watch.is_some() || close.is_some()) || watch.is_some() && options.parent.is_some() {
            return Err(Refusal::new(
                Code::Invalid,
                "a PanDA task or a task that reads another task's outputs cannot watch for new files",
            ));
        }
        if steps().any(|step| step.unique_key().is_some()) {
            return Err(Refusal::new(Code::Invalid, "a task with steps cannot have a unique_key"));
        }
        if steps().any(|step| !step.jobs.is_empty()) {
            return Err(Refusal::new(Code::Invalid, "the steps of a task must be arrays"));
        }
        match watch.is_some() && work.array == 0 {
            // Its jobs come later.
            true => self.check_submission(&Submit { array: 1, ..work.clone() })?,
            false => self.check_submission(work)?,
        };
        if self.next_seq + (5 << ROOM_MAX) > SEQ_MAX {
            return Err(Refusal::new(Code::Busy, "this shard has run out of job IDs"));
        }
        if !self.classes.has_room_for(steps().map(|step| &step.class)) {
            return Err(Refusal::new(
                Code::Busy,
                "this shard has too many distinct combinations of queue, share, owner and job requirements",
            ));
        }
        let (owner, quota) = (&work.class.owner, options.quota);
        match self.usage.get(owner).map_or(0, |usage| usage.workflows) {
            kept if kept < quota => Ok(()),
            kept => Err(Refusal::new(
                Code::TooLarge,
                format!(
                    "user {owner} has {kept} live and recent tasks in this shard, and the maximum is {quota}: wait \
                     until old ones expire, or ask an operator to raise user_tasks_max"
                ),
            )),
        }
    }

    fn accept_workflow(&mut self, submit: SubmitWorkflow, effects: &mut Effects) -> Reply {
        let (submission, content) = (submit.work.submission, submit.work.content);
        let (workflow, notify) = self.add_steps(submit, effects);
        let Workflow { seq, owner, key, files, parent, .. } = &workflow;
        let (task, jobs) = (*seq, self.tasks.live(*seq).jobs);
        if !key.is_empty() {
            effects.rows.push(Row::index(rows::by_key(owner, key, task), true));
        }
        effects.rows.extend(files.iter().map(|name| Row::index(rows::by_blob(name, task), true)));
        effects.rows.extend(parent.iter().map(|parent| Row::index(rows::by_parent(parent.task, task), true)));
        self.change_usage(owner, |usage| usage.workflows += 1);
        self.add_workflow(workflow);
        if !notify.is_empty() {
            let mut notices = Notices { task, lasting: true, ..Notices::default() };
            notices.add(&notify);
            self.notices.insert(notices);
        }
        self.remember(submission, Known { task, jobs, content });
        Reply::Submitted { task, jobs, repeated: false }
    }

    /// Returns the record that ties the steps together, and the targets of its notifications.
    fn add_steps(&mut self, submit: SubmitWorkflow, effects: &mut Effects) -> (Workflow, Vec<Box<str>>) {
        let SubmitWorkflow { mut work, build, merge, watch, close, options } = submit;
        let WorkflowOptions {
            key,
            note,
            files,
            notify,
            merge: MergeOptions { batch: size, partial },
            watch_s,
            parent,
            registers,
            input,
            grows_to,
            ..
        } = options;
        let (seq, owner, body) = (self.next_seq, work.class.owner.clone(), fingerprint(&work.body));
        let work_room =
            room(seq, work.array.max(grows_to.div_ceil(2)).max(if watch.is_some() { WATCHED_JOBS } else { 0 }));
        let is_fed = work.plan.as_ref().is_some_and(|plan| plan.progress.feed.is_some());
        work.array = if parent.is_some() || is_fed { 0 } else { work.array };
        work.plan.iter_mut().filter(|_| watch.is_some()).for_each(|plan| plan.policy.goal = 0);
        self.add_step(work, (Role::Work, work_room), build.is_some(), &input, effects);
        let mut add = |step, array, role, room| {
            self.add_step(Submit { array, ..step }, (role, room), false, &Input::default(), effects)
        };
        let build = build.map(|build| add(build, 1, Role::Build, SMALL_ROOM));
        let merge = merge.map(|merge| {
            let batches = (1_u32 << work_room).checked_div(size).unwrap_or(0) + (1 << SMALL_ROOM);
            let room = (batches.next_power_of_two().ilog2() as u8).min(ROOM_MAX);
            Merge { seq: add(merge, 0, Role::Merge, room), batches: Batches::new(size), partial }
        });
        let watch = watch.map(|watch| add(watch, 0, Role::Watch, WATCH_ROOM));
        let watch = watch.map(|seq| Watch { seq, every_s: watch_s, open: true, ..Watch::default() });
        let close = close.map(|close| add(close, 0, Role::Close, SMALL_ROOM));
        let parent = parent.map(|ParentOptions { task, batch: size, any_end }| Parent {
            task,
            batches: Batches::new(size),
            any_end,
            open: true,
            ..Parent::default()
        });
        let (end, registration) = (self.next_seq, registers.then(Registration::default));
        let own = Workflow { seq, end, owner, key, note, files, body, ..Workflow::default() };
        (Workflow { build, merge, watch, close, parent, registration, ..own }, notify)
    }

    /// Returns the step's number.
    fn add_step(
        &mut self,
        mut step: Submit,
        (role, room): (Role, u8),
        blocked: bool,
        input: &Input,
        effects: &mut Effects,
    ) -> u64 {
        let plan = step.plan.get_or_insert_default();
        if blocked {
            plan.policy.after.clear();
        }
        // A goal is a part of all jobs, and a step that gets them one by one would reach it too early.
        if role != Role::Work || step.array == 0 && plan.progress.feed.is_none() {
            plan.policy.goal = 0;
        }
        let opens = plan.policy.after.is_empty() && !blocked;
        let seq = self.add_submitted(&step, Default::default(), room, effects);
        let task = self.tasks.edit(seq).expect("just added");
        task.role = Some(role);
        if let Some(plan) = task.plan.as_mut().filter(|_| blocked) {
            plan.progress.stage = Stage::Blocked;
        }
        self.prefer(seq, 0, &input.near, effects);
        self.await_input(seq, input);
        step.plan.iter().flat_map(|plan| &plan.policy.inputs).for_each(|inputs| self.add_inputs(seq, inputs, effects));
        if opens {
            self.open(seq, effects);
        }
        seq
    }

    pub(super) fn add_workflow(&mut self, workflow: Workflow) {
        let seq = workflow.seq;
        self.by_owner.insert((workflow.owner.clone(), seq));
        self.workflows.insert(workflow);
        self.touch(seq);
    }
}
