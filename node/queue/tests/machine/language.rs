//! The language of the golden scripts.
//!
//! Times count from the script's start: `10s`, `1500ms`, `2m`, `1h`. Jobs and tasks are given by sequence number.
//! Session, attempt, state and time default to the job's own.

use crate::scripts::START_MS;
use moso_proto::JobState;
use moso_queue::records::command::{self, Action, JobResult, Outcome, Submit, SubmitJob, Target};
use moso_queue::records::job::Report;
use moso_queue::records::origin::{Origin, UniqueKey};
use moso_queue::records::plan::{Step, Then};
use moso_queue::records::task::RetryPolicy;
use moso_queue::{ClassKey, Machine};
use std::collections::BTreeMap;
use std::error::Error;
use std::str::FromStr;

/// A duration, ms.
#[derive(Clone, Copy, Default)]
pub struct Span(u64);

impl FromStr for Span {
    type Err = String;
    fn from_str(text: &str) -> Result<Self, String> {
        let digits = text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len());
        let (number, unit) = text.split_at(digits);
        let unit = match unit {
            "ms" => 1,
            "s" => 1_000,
            "m" => 60_000,
            "h" => 3_600_000,
            _ => return Err(format!("{text:?} is not a duration: 10s, 500ms, 2m, 1h")),
        };
        Ok(Span(number.parse::<u64>().map_err(|e| e.to_string())? * unit))
    }
}

/// A time, Unix ms.
#[derive(Clone, Copy)]
pub struct Time(pub u64);

impl FromStr for Time {
    type Err = String;
    fn from_str(text: &str) -> Result<Self, String> {
        text.parse::<Span>().map(|span| Time(START_MS + span.0))
    }
}

/// A list: `1,2,3`.
#[derive(Clone, Default)]
pub struct List(pub Vec<String>);

impl FromStr for List {
    type Err = String;
    fn from_str(text: &str) -> Result<Self, String> {
        Ok(List(text.split(',').map(str::to_owned).collect()))
    }
}

/// A line of a script.
#[derive(goldenscript::Command)]
pub enum Command {
    /// Sets the clock for the following commands: at 10s
    At {
        time: Time,
    },
    /// Lets the shard run until then, so that its time does not jump: until 25h
    Until {
        time: Time,
    },
    /// Prints all tables.
    Show,
    /// Submits `count` single jobs and kills each at once.
    Flood {
        count: u64,
    },
    /// submit jobs=3 depends="1<0,2<1" (job 1 waits for job 0, ...); submit array=10 attempts=5 scouts=2 after=7,8
    /// on=137:200 (after exit code 137, twice the memory) on=2:stop on=3:free on=4:elsewhere goal=950 pause=300
    /// pause_after=10 memory=2000 default_memory=true disk=100 expected=60 type=SCORE input=5000 larger=3:9000
    /// unique=KEY body_type=resize
    Submit(#[arg(key, many, optional)] BTreeMap<String, String>),
    /// lease 2 3 session=7 ttl=60s worker=w7
    Lease {
        jobs: Vec<u64>,
        #[arg(key, optional)]
        session: Option<u64>,
        #[arg(key, optional)]
        ttl: Option<Span>,
        #[arg(key, optional)]
        worker: Option<String>,
        #[arg(key, optional)]
        request: Option<u32>,
        #[arg(key, optional)]
        queue: u32,
    },
    /// unheld 2 3 session=7 attempt=1
    Unheld {
        jobs: Vec<u64>,
        #[arg(key, optional)]
        session: Option<u64>,
        #[arg(key, optional)]
        attempt: Option<u32>,
    },
    /// result finished 2 3; also failed, released, cancelled, failed_for_good, retry_after_30s
    Result {
        outcome: String,
        jobs: Vec<u64>,
        #[arg(key, optional)]
        attempt: Option<u32>,
        #[arg(key, optional)]
        session: Option<u64>,
        #[arg(key, optional)]
        exit: i32,
        /// What follows by the cluster's rules.
        #[arg(key, optional)]
        then: Option<String>,
        #[arg(key, optional)]
        memory: u64,
        #[arg(key, optional)]
        cpu: u64,
        #[arg(key, optional)]
        disk: u64,
        /// The pilot's error code.
        #[arg(key, optional)]
        pilot: Option<i32>,
        /// That of moso's worker.
        #[arg(key, optional)]
        worker: Option<i32>,
        #[arg(key, optional)]
        error: Option<String>,
    },
    /// progress 2 cpu=500 log=https://logs/2: what the leader has heard of a running attempt
    Progress {
        job: u64,
        #[arg(key, optional)]
        cpu: u64,
        #[arg(key, optional)]
        log: Option<String>,
    },
    /// expire 2 attempt=1
    Expire {
        jobs: Vec<u64>,
        #[arg(key, optional)]
        attempt: Option<u32>,
    },
    /// phase running 2; also starting
    Phase {
        phase: String,
        jobs: Vec<u64>,
        #[arg(key, optional)]
        attempt: Option<u32>,
    },
    /// wake 1 2: jobs, or tasks by their own number
    Wake {
        jobs: Vec<u64>,
    },
    /// timeout 2 code=51; timeout 2 fail=true code=102 state=sent since=5s
    Timeout {
        jobs: Vec<u64>,
        #[arg(key)]
        code: u8,
        #[arg(key, optional)]
        fail: bool,
        #[arg(key, optional)]
        state: Option<JobState>,
        #[arg(key, optional)]
        since: Option<Time>,
    },
    /// act kill 2 3 code=9; act hold rest=1; act release 2; act retry 2 attempts=2; act priority 2 to=7; act move 2
    /// to=3
    Act {
        action: String,
        #[arg(optional)]
        jobs: Vec<u64>,
        #[arg(key, optional)]
        rest: Option<u64>,
        #[arg(key, optional)]
        code: u8,
        #[arg(key, optional)]
        attempts: u32,
        #[arg(key, optional)]
        to: i32,
        #[arg(key, optional)]
        reason: String,
        #[arg(key, optional)]
        actor: Option<String>,
    },
    /// rerun 1: runs the jobs of task 1 again that ended without success; rerun 1 3 4 attempts=2 round=0: only these
    Rerun {
        task: u64,
        #[arg(optional)]
        jobs: Vec<u64>,
        #[arg(key, optional)]
        attempts: Option<u32>,
        #[arg(key, optional)]
        round: Option<u64>,
    },
    /// extend 1 jobs=5 from=10 number=2: the number of an earlier submission repeats it
    Extend {
        task: u64,
        #[arg(key)]
        jobs: u32,
        #[arg(key, optional)]
        from: u32,
        #[arg(key, optional)]
        number: Option<u64>,
    },
    /// plan met 1 7 8; plan go 1 memory=2000; plan stop 1
    Plan {
        step: String,
        task: u64,
        #[arg(optional)]
        after: Vec<u64>,
        #[arg(key, optional)]
        memory: u32,
    },
    /// A line about workflows, notifications or blobs: see [`crate::phrases`].
    Task {
        verb: String,
        #[arg(optional)]
        task: u64,
        #[arg(key, many, optional)]
        fields: BTreeMap<String, String>,
    },
    /// run finished 2 3: leases jobs and reports their results; also failed, which is for good
    Run {
        outcome: String,
        jobs: Vec<u64>,
    },
    /// From now on, a line prints its reply and all workflows instead of its effects.
    Brief,
    /// Prints all rows.
    Rows,
    /// The next command is made now, but applied only by `deliver`.
    Delay,
    Deliver,
    /// Loads the machine as from a backup.
    Restore,
    /// level 7: starts again with an empty shard of an earlier release
    Level {
        level: u32,
    },
    /// Logs the present level.
    Upgrade,
    /// prune below=10s
    Prune {
        #[arg(key)]
        below: Time,
    },
}

/// A submission id created at this time.
pub fn submission(picked_ms: u64, number: u64) -> [u8; 16] {
    let mut id = [0; 16];
    id[..6].copy_from_slice(&picked_ms.to_be_bytes()[2..]);
    id[8..].copy_from_slice(&number.to_be_bytes());
    id
}

pub struct Fields(pub BTreeMap<String, String>);

impl Fields {
    pub fn take<T: FromStr<Err: std::fmt::Display>>(&mut self, name: &str, default: T) -> Result<T, String> {
        match self.0.remove(name) {
            Some(text) => text.parse().map_err(|error| format!("{name}={text}: {error}")),
            None => Ok(default),
        }
    }

    pub fn end(self) -> Result<(), String> {
        match self.0.into_keys().next() {
            Some(name) => Err(format!("there is no field {name}")),
            None => Ok(()),
        }
    }
}

impl Command {
    /// The replicated command for a line. `number` is the submission's number if the line does not give one.
    pub fn build(&self, machine: &Machine, now_ms: u64, number: u64) -> Result<command::Command, Box<dyn Error>> {
        Ok(match self {
            Command::Submit(fields) => {
                command::Command::Submit(Box::new(submit(Fields(fields.clone()), now_ms, number)?))
            }
            Command::Lease { jobs, session, ttl, worker, request, queue } => {
                let session = session.unwrap_or(7);
                command::Command::Lease {
                    session,
                    worker: worker.clone().unwrap_or_else(|| format!("w{session}")).into(),
                    ttl_ms: ttl.map_or(60_000, |span| span.0 as u32),
                    request: request.unwrap_or(1),
                    queue: *queue,
                    jobs: jobs.clone(),
                }
            }
            Command::Result { .. } => self.results(machine)?,
            Command::Unheld { jobs, session, attempt } => {
                let jobs = jobs.iter().map(|&seq| (seq, attempt_of(machine, seq, *attempt))).collect();
                command::Command::Unheld { session: session.unwrap_or(7), jobs }
            }
            Command::Progress { job, cpu, log } => {
                command::Command::Progress(vec![moso_queue::records::job::Progress {
                    seq: *job,
                    attempt: attempt_of(machine, *job, None),
                    used: moso_queue::records::job::Used { cpu_ms: *cpu, memory_peak_kib: 0 },
                    heartbeat_ms: now_ms,
                    log_url: log.clone().unwrap_or_default().into(),
                }])
            }
            Command::Expire { jobs, attempt } => {
                let jobs = jobs.iter().map(|&seq| (seq, attempt_of(machine, seq, *attempt))).collect();
                command::Command::Expire { jobs }
            }
            Command::Phase { phase, jobs, attempt } => {
                let phase = match phase.as_str() {
                    "starting" => 1,
                    "running" => 2,
                    other => return Err(format!("no phase {other}").into()),
                };
                let jobs = jobs.iter().map(|&seq| (seq, attempt_of(machine, seq, *attempt), phase)).collect();
                command::Command::Phase { jobs }
            }
            Command::Wake { jobs } => command::Command::Wake { jobs: jobs.clone() },
            Command::Timeout { jobs, code, fail, state, since } => {
                let meant = |&seq: &u64| {
                    let job = machine.job(seq);
                    let state = state.or(job.map(|j| j.state)).unwrap_or(JobState::Activated);
                    (seq, state, since.map(|t| t.0).or(job.map(|j| j.changed_ms)).unwrap_or(0))
                };
                command::Command::TimeOut { jobs: jobs.iter().map(meant).collect(), fail: *fail, code: *code }
            }
            Command::Act { .. } => self.act()?,
            Command::Prune { below } => command::Command::Prune { below_ms: below.0 },
            Command::Plan { step, task, after, memory } => {
                let step = match step.as_str() {
                    "met" => Step::Met(after.clone()),
                    "seen" => Step::Seen(after.clone()),
                    "go" => Step::Go { memory_mib: *memory, verdict: "good".into() },
                    "stop" => Step::Stop { verdict: "bad".into() },
                    other => return Err(format!("no step {other}").into()),
                };
                command::Command::Plan { task: *task, step }
            }
            Command::Upgrade => command::Command::Level(moso_proto::level::LEVEL),
            _ => return Err("not a command of the machine".into()),
        })
    }

    fn results(&self, machine: &Machine) -> Result<command::Command, Box<dyn Error>> {
        let Command::Result { outcome, jobs, attempt, session, exit, then, error, memory, cpu, disk, pilot, worker } =
            self
        else {
            unreachable!()
        };
        let outcome = match outcome.as_str() {
            "finished" => Outcome::Finished,
            "failed" => Outcome::Failed,
            "released" => Outcome::Released,
            "declined" => Outcome::Declined,
            "not_started" => Outcome::NotStarted,
            "cancelled" => Outcome::Cancelled,
            "failed_for_good" => Outcome::FailedForGood,
            other if let Some(delay) = other.strip_prefix("retry_after_") => {
                Outcome::Postponed { delay_ms: delay.parse::<Span>()?.0.try_into()? }
            }
            other => return Err(format!("no outcome {other}").into()),
        };
        let held_by = jobs.first().and_then(|&seq| machine.job(seq)).map_or(7, |job| job.session);
        let others = [("pilot", pilot), ("worker", worker)].into_iter();
        let others = others.filter_map(|(source, code)| Some((source.into(), (*code)?, "".into())));
        let report = Report {
            exit_code: *exit,
            errors: error.iter().map(|text| ("exe".into(), *exit, text.as_str().into())).chain(others).collect(),
            memory_peak_kib: memory * 1024,
            cpu_ms: *cpu,
            disk_peak_kib: disk * 1024,
            ..Report::default()
        };
        let report = (report != Report::default()).then(|| Box::new(report));
        let then = then.as_deref().map(read_then).transpose()?;
        let results = jobs.iter().map(|&seq| JobResult {
            seq,
            attempt: attempt_of(machine, seq, *attempt),
            outcome,
            report: report.clone(),
            then,
        });
        Ok(command::Command::Results { session: session.unwrap_or(held_by), results: results.collect() })
    }

    fn act(&self) -> Result<command::Command, Box<dyn Error>> {
        let Command::Act { action, jobs, rest, code, attempts, to, reason, actor } = self else { unreachable!() };
        let action = match action.as_str() {
            "kill" => Action::Kill(*code),
            "finish" => Action::Finish(*code),
            "hold" => Action::Hold(reason.as_str().into()),
            "release" => Action::Release,
            "retry" => Action::Retry(*attempts),
            "priority" => Action::Priority(*to),
            "move" => Action::Move(*to as u32),
            other => return Err(format!("no action {other}").into()),
        };
        let targets = jobs.iter().map(|&seq| Target::Job(seq)).chain(rest.map(Target::Rest)).collect();
        Ok(command::Command::Act { action, targets, actor: actor.as_deref().unwrap_or("ann").into() })
    }
}

fn attempt_of(machine: &Machine, seq: u64, said: Option<u32>) -> u32 {
    said.or(machine.job(seq).map(|job| job.attempt)).unwrap_or(1)
}

pub fn read_then(text: &str) -> Result<Then, Box<dyn Error>> {
    Ok(match text {
        "stop" => Then::Stop,
        "free" => Then::Free,
        "elsewhere" => Then::Elsewhere,
        percent => Then::Memory { percent: percent.parse()?, most_mib: 0 },
    })
}

pub fn submit(mut fields: Fields, now_ms: u64, number: u64) -> Result<Submit, Box<dyn Error>> {
    let base = RetryPolicy::default();
    let mut submit = Submit {
        submission: submission(fields.take("picked", Time(now_ms))?.0, fields.take("id", number)?),
        content: fields.take("content", 0)?,
        name: fields.take("name", String::new())?.into(),
        class: ClassKey {
            queue: fields.take("queue", 1)?,
            owner: fields.take("owner", "ann".to_owned())?.into(),
            label: fields.take("label", "managed".to_owned())?.into(),
            cores: 1,
            memory_mib: fields.take("memory", 0)?,
            disk_mib: fields.take("disk", 0)?,
            expected_s: fields.take("expected", 0)?,
            resource_type: fields.take("type", String::new())?.into(),
            ..ClassKey::default()
        },
        priority: fields.take("priority", 0)?,
        retry: RetryPolicy {
            max_attempts: fields.take("attempts", base.max_attempts)?,
            backoff_initial_ms: fields.take("backoff", Span(0))?.0 as u32,
            backoff_factor_milli: fields.take("factor", base.backoff_factor_milli)?,
            backoff_ceiling_ms: fields.take("ceiling", Span(3_600_000))?.0 as u32,
        },
        not_before_ms: fields.take("not_before", Time(0))?.0,
        expires_at_ms: fields.take("expires", Time(0))?.0,
        run_dependents: fields.take("run_dependents", false)?,
        max_running: fields.take("max_running", 0)?,
        max_failed: fields.take("max_failed", 0)?,
        body_type: fields.take("body_type", String::new())?.into(),
        plan: crate::policy::parse(&mut fields)?,
        array: fields.take("array", 0)?,
        jobs: vec![SubmitJob::default(); fields.take("jobs", 0)?],
        ..Submit::default()
    };
    let unique_key = fields.0.remove("unique").map(|key| UniqueKey {
        key: key.into(),
        owner: submit.class.owner.clone(),
        queue: submit.class.queue.to_string().into(),
        body_type: (*submit.body_type).into(),
    });
    submit.origin = Origin::new(unique_key, None);
    for edge in fields.take("depends", List::default())?.0 {
        let (child, parent) = edge.split_once('<').ok_or("depends=child<parent,...")?;
        let child = submit.jobs.get_mut(child.parse::<usize>()?).ok_or("no such job")?;
        child.depends_on.push(parent.parse()?);
    }
    for (job, priority) in submit.jobs.iter_mut().zip(fields.take("priorities", List::default())?.0) {
        job.priority = Some(priority.parse()?);
    }
    for (job, cores) in submit.jobs.iter_mut().zip(fields.take("cores", List::default())?.0) {
        job.class = Some(Box::new(ClassKey { cores: cores.parse()?, ..submit.class.clone() }));
    }
    fields.end()?;
    Ok(submit)
}
