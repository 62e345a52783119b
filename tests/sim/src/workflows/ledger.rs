//! What the tasks with steps of a shard were asked to do, what their jobs have read and written, and what the world
//! outside has heard. It takes only numbers, batches and verdicts from the machine, and checks the last two.

use crate::Env;
use crate::ensure_that;
use crate::state::Keyed;
use crate::violation::Check;
use moso_proto::step::Role;
use moso_proto::{JobState, TaskId};
use moso_queue::base::codec::decode_value;
use moso_queue::records::command::{Action, Amend, Command, Reply, SubmitWorkflow, Target, Update, WorkflowOptions};
use moso_queue::records::ended::EndedTask;
use moso_queue::records::job::EndedJob;
use moso_queue::records::rows;
use moso_queue::records::workflow::Workflow;
use moso_queue::records::workflow::slices::Slice;
use moso_queue::{Effects, Machine};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

#[derive(Debug, Default)]
struct Account {
    owner: Arc<str>,
    options: WorkflowOptions,
    /// Only for the numbers of its steps.
    numbers: Workflow,
    /// The finished jobs of each [`Role`].
    finished: [BTreeSet<u64>; Role::ALL.len()],
    /// What jobs were given with their last lease: jobs of the work step, or positions among the parent's outputs.
    reads: BTreeMap<u64, Vec<u64>>,
    /// The jobs whose outputs the catalogue has, and whether it has closed the datasets since.
    registered: BTreeSet<u64>,
    closed: bool,
    was_killed: bool,
    /// When each job was last leased, true time, and the numbers of the outputs that it got.
    leases: BTreeMap<u64, (u64, Range<u32>)>,
    /// When the job of each output last came back to remake it, by [`Role`].
    remade: [BTreeMap<u32, u64>; Role::ALL.len()],
    has_succeeded: bool,
    /// The requests for another build that were applied.
    build_requests: Vec<u64>,
    /// Whether its watch was told to stop, and the jobs of the watch that got their first lease since.
    ends_watch: bool,
    late_looks: BTreeSet<u64>,
    targets: BTreeSet<Box<str>>,
    /// The targets that have not heard of its end. `None`: it is live.
    untold: Option<BTreeSet<Box<str>>>,
    /// Those that have. One that is removed and added again need not hear of it twice.
    told: BTreeSet<Box<str>>,
    /// How many outputs it had at each of its ends.
    ends: Vec<u64>,
    /// When it succeeded, true time, and how many outputs of its parent it had read.
    successes: Vec<(u64, u64)>,
    forgotten_ms: Option<u64>,
}

#[derive(Default)]
pub struct Ledger {
    tasks: BTreeMap<u64, Account>,
    submissions: BTreeSet<[u8; 16]>,
}

impl Ledger {
    /// The tasks that are not forgotten.
    pub fn kept(&self) -> impl Iterator<Item = u64> {
        self.tasks.iter().filter(|(_, account)| account.forgotten_ms.is_none()).map(|(&task, _)| task)
    }

    /// Whether this is the number of such a task, or of one of its steps or jobs.
    pub fn has(&self, seq: u64) -> bool {
        let account = self.tasks.range(..=seq).next_back();
        account.is_some_and(|(_, account)| seq < account.numbers.end && account.forgotten_ms.is_none())
    }

    fn of(&mut self, seq: u64) -> Option<&mut Account> {
        self.tasks.range_mut(..=seq).next_back().map(|(_, account)| account).filter(|account| seq < account.numbers.end)
    }

    /// The catalogue has taken a job's outputs.
    pub fn register(&mut self, task: u64, job: u64) {
        self.of(task).into_iter().for_each(|account| account.closed &= !account.registered.insert(job));
    }

    /// The catalogue has closed a task's datasets.
    pub fn close(&mut self, task: u64) {
        self.of(task).into_iter().for_each(|account| account.closed = true);
    }

    /// A target has heard of a task's end.
    pub fn tell(&mut self, task: u64, address: &str) {
        let Some(account) = self.of(task) else { return };
        account.untold.as_mut().map(|untold| untold.remove(address));
        account.told.insert(address.into());
    }

    /// Records and checks a command. `rows` are those before it.
    pub fn applied(&mut self, env: &mut Env, state: (&Machine, &Keyed), command: &Command, reply: &Reply) -> Check {
        match (command, reply) {
            (Command::SubmitWorkflow(submit), &Reply::Submitted { task, repeated: false, .. }) => {
                self.submitted(submit, state.0.workflow_of(task).cloned().unwrap_or_default())?;
            }
            (Command::Lease { .. }, Reply::Leased(leased)) => {
                for &(job, attempt) in leased {
                    self.of(job).map_or(Ok(()), |account| account.leased(job, attempt, env.now_ms, state))?;
                }
            }
            (Command::Act { action: Action::Kill(_), targets, .. }, _) => {
                if let Some(Target::Whole(task)) = targets.first() {
                    self.of(*task).into_iter().for_each(|account| account.was_killed = true);
                }
            }
            (Command::Retry(retry), Reply::Acted { .. }) => {
                let Some(account) = self.of(retry.task) else { return Ok(()) };
                let outputs = retry.outputs.iter().flatten().map(|output| (output, env.now_ms));
                account.remade[account.role_of(retry.task + 1) as usize].extend(outputs);
                if let Some(amend) = &retry.amend {
                    account.amended(amend, !retry.jobs.is_empty())?;
                }
            }
            (Command::Extend(extend), Reply::Submitted { repeated: false, .. }) => {
                if let Some((job, attempt)) = extend.amend.as_ref().and_then(|amend| amend.by_watch) {
                    env.cover.count("workflows: extended by a watch");
                    let holds = state.0.job(job).is_some_and(|job| job.attempt == attempt && job.state.is_leased());
                    ensure_that!("only the running job of a watch adds work", holds, "job {job}, attempt {attempt}");
                }
            }
            (Command::Update(update), Reply::Done) => self.updated(env, update)?,
            _ => {}
        }
        Ok(())
    }

    fn submitted(&mut self, submit: &SubmitWorkflow, numbers: Workflow) -> Check {
        let (owner, options) = (submit.work.class.owner.clone(), submit.options.clone());
        let is_new = self.submissions.insert(submit.work.submission);
        ensure_that!("I2 one task per submission", is_new, "task {} is its second", numbers.seq);
        let has_key = |task: &u64| (&self.tasks[task].owner, &self.tasks[task].options.key) == (&owner, &options.key);
        let same = self.kept().find(has_key).filter(|_| !options.key.is_empty());
        ensure_that!("a key names one task", same.is_none(), "{same:?} and {} have {:?}", numbers.seq, options.key);
        let targets = options.notify.iter().cloned().collect();
        self.tasks.insert(numbers.seq, Account { owner, options, numbers, targets, ..Account::default() });
        Ok(())
    }

    fn updated(&mut self, env: &mut Env, update: &Update) -> Check {
        match update {
            Update::Notify { task, stop, add, .. } => {
                let Some(account) = self.of(*task) else { return Ok(()) };
                if *stop {
                    account.targets.clear();
                    account.untold.iter_mut().for_each(BTreeSet::clear);
                }
                for address in add.iter().filter(|&address| account.targets.insert(address.clone())) {
                    let untold = account.untold.as_mut().filter(|_| !account.told.contains(address));
                    untold.map(|untold| untold.insert(address.clone()));
                }
            }
            Update::Forget { ended, .. } => {
                for (workflow, _) in ended {
                    let Some(account) = self.of(workflow.seq) else { continue };
                    account.check_told()?;
                    account.forgotten_ms = Some(env.now_ms);
                    env.cover.count("workflows: forgotten");
                }
            }
            _ => {}
        }
        Ok(())
    }

    /// Records and checks the ends that a command has caused or undone.
    pub fn ended(&mut self, env: &mut Env, effects: &Effects) -> Check {
        for (job, _, record) in &effects.ended_jobs {
            let Some(account) = self.of(*job) else { continue };
            if EndedJob::decode(*job, record.clone()).is_ok_and(|ended| ended.job.state == JobState::Finished) {
                account.finished[account.role_of(*job) as usize].insert(*job);
            }
        }
        for (task, _, record) in &effects.ended_tasks {
            let Some(account) = self.of(*task) else { continue };
            ensure_that!("nothing of a forgotten task is left", account.forgotten_ms.is_none(), "{task} is back");
            match EndedTask::decode(*task, record.clone()) {
                Ok(ended) => account.ended(env, &ended)?,
                Err(_) => {
                    env.cover.count("workflows: reopened");
                    account.untold = None;
                }
            }
        }
        Ok(())
    }

    /// Once no notification is due any more.
    pub fn check_told(&self) -> Check {
        self.tasks.values().try_for_each(Account::check_told)
    }
}

impl Account {
    fn role_of(&self, job: u64) -> Role {
        let before = |role: &Role| self.numbers.step(*role).filter(|&step| step < job);
        Role::ALL.iter().copied().max_by_key(before).unwrap_or(Role::Work)
    }

    /// `has_jobs`: the command also retries jobs, which a repeat may do.
    fn amended(&mut self, amend: &Amend, has_jobs: bool) -> Check {
        self.ends_watch |= amend.ends_watch;
        if let Some(request) = amend.build_request.filter(|_| amend.steps.iter().any(|change| change.again)) {
            let is_new = !self.build_requests.iter().rev().take(16).any(|known| *known == request);
            ensure_that!("a request builds once", is_new || has_jobs, "request {request}, {self:?}");
            self.build_requests.extend(is_new.then_some(request));
        }
        Ok(())
    }

    fn leased(&mut self, job: u64, attempt: u32, now_ms: u64, (machine, rows): (&Machine, &Keyed)) -> Check {
        let (role, task) = (self.role_of(job), self.numbers.seq);
        let is_built = self.numbers.build.is_none() || !self.finished[Role::Build as usize].is_empty();
        let may_run = matches!(role, Role::Build | Role::Watch) || is_built;
        ensure_that!("no work before its build", may_run, "job {job} of task {task}");
        if role == Role::Watch && attempt == 1 && self.ends_watch {
            self.late_looks.insert(job);
        }
        let Some(batches) = machine.workflow_of(job).and_then(|workflow| workflow.batches(role)) else { return Ok(()) };
        let batch = match rows.get(&rows::slice(job)) {
            Some(row) => decode_value::<Slice>(row, "slice").expect("it was written by a machine").outputs(),
            None => batches.of((job - self.numbers.step(role).unwrap_or(task) - 1) as u32),
        };
        self.leases.insert(job, (now_ms, batch.clone()));
        let output = |n| match role {
            Role::Merge => rows.get(&rows::finished(task, n)).map_or(0, |row| rows::last_number(row)),
            _ => u64::from(n),
        };
        let reads: Vec<u64> = batch.map(output).collect();
        let is_early = role == Role::Merge && self.options.registers;
        let early = reads.iter().find(|output| is_early && !self.registered.contains(output));
        ensure_that!("outputs are registered before they are read", early.is_none(), "job {job} reads {early:?}");
        self.reads.insert(job, reads);
        Ok(())
    }

    /// What the finished jobs of a step have read, in order. If each reads all there is, the most that one has read.
    fn read_by(&self, role: Role, size: u32) -> Vec<u64> {
        let reads = self.finished[role as usize].iter().filter_map(|job| self.reads.get(job));
        let mut all: Vec<u64> = match size {
            0 => reads.max_by_key(|reads| reads.len()).cloned().unwrap_or_default(),
            _ => reads.flatten().copied().collect(),
        };
        all.sort_unstable();
        all
    }

    fn ended(&mut self, env: &mut Env, ended: &EndedTask) -> Check {
        env.cover.count(&format!("workflows: {}", ended.state().name()));
        (self.untold, self.told) = (Some(self.targets.clone()), BTreeSet::new());
        let is_registered = self.closed && self.finished.iter().all(|jobs| jobs.is_subset(&self.registered));
        // Only a kill ends a task whose catalogue refuses.
        let may_end = !self.options.registers || is_registered || self.was_killed && !ended.has_succeeded();
        ensure_that!("a task ends after its registration", may_end, "{self:?}");
        let last = if self.numbers.merge.is_some() { Role::Merge } else { Role::Work };
        self.ends.push(self.finished[last as usize].len() as u64);
        self.has_succeeded = ended.has_succeeded();
        if !self.has_succeeded {
            return Ok(());
        }
        if self.numbers.watch.is_some() {
            env.cover.count("workflows: watches checked");
            let has_looked = !self.late_looks.is_disjoint(&self.finished[Role::Watch as usize]);
            ensure_that!("a watch looks once more after its end was asked for", has_looked, "{self:?}");
        }
        let is_closed = self.numbers.close.is_none() || !self.finished[Role::Close as usize].is_empty();
        ensure_that!("a task succeeds after its closing job", is_closed, "{self:?}");
        if last == Role::Merge {
            env.cover.count("workflows: merges checked");
            self.check_fresh(Role::Merge, &self.remade[Role::Work as usize])?;
            let merged = self.read_by(Role::Merge, self.options.merge.batch);
            ensure_that!(
                "each output is merged once",
                merged.iter().eq(&self.finished[Role::Work as usize]),
                "{self:?}"
            );
        }
        if let Some(parent) = self.options.parent {
            env.cover.count("workflows: followers checked");
            let read = self.read_by(Role::Work, parent.batch);
            let count = read.len() as u64;
            ensure_that!("each output of a parent is read once", read.into_iter().eq(0..count), "{self:?}");
            self.successes.push((env.now_ms, count));
        }
        Ok(())
    }

    /// Checks that a step which has read one of these outputs has also read it after it was remade.
    fn check_fresh(&self, role: Role, remade: &BTreeMap<u32, u64>) -> Check {
        for (output, remade_ms) in remade {
            let leases = self.finished[role as usize].iter().filter_map(|job| self.leases.get(job));
            let read_ms = leases.filter(|(_, batch)| batch.contains(output)).map(|(time_ms, _)| time_ms).max();
            ensure_that!("no success on stale input", read_ms.is_none_or(|ms| ms >= remade_ms), "{output}, {self:?}");
        }
        Ok(())
    }

    fn check_told(&self) -> Check {
        ensure_that!("each end is notified", self.untold.as_ref().is_some_and(BTreeSet::is_empty), "{self:?}");
        Ok(())
    }
}

/// A follower that succeeded has read as many outputs as its parent had at one of its ends.
pub fn check_followers(ledgers: &BTreeMap<u16, &Ledger>) -> Check {
    for follower in ledgers.values().flat_map(|ledger| ledger.tasks.values()) {
        let Some((id, shard)) =
            follower.options.parent.map(|parent| TaskId(parent.task)).and_then(|id| Some((id, id.shard()?)))
        else {
            continue;
        };
        let parent = &ledgers[&shard.0].tasks[&id.seq()];
        let Workflow { registration, close, note, .. } = &follower.numbers;
        let can_remake = registration.is_none() && close.is_none() && note.is_empty();
        if follower.has_succeeded && can_remake && follower.forgotten_ms.is_none() {
            let last = if parent.numbers.merge.is_some() { Role::Merge } else { Role::Work };
            follower.check_fresh(Role::Work, &parent.remade[last as usize])?;
        }
        for &(time_ms, read) in &follower.successes {
            // Outputs that were never registered, or are forgotten, cannot be read.
            let are_lost =
                parent.was_killed && parent.options.registers || parent.forgotten_ms.is_some_and(|ms| ms <= time_ms);
            let is_all = parent.ends.iter().any(|&outputs| read == outputs || are_lost && read < outputs);
            ensure_that!("each output of a parent is read once", is_all, "{follower:?} follows {parent:?}");
        }
    }
    Ok(())
}
