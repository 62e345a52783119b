//! Runs a job that calls a Python function.

use crate::environment;
use crate::host::{Host, Stopping};
use crate::log::Log;
use crate::machine::gpus::Taken;
use crate::outage::{may_go_on, suspend_when_unconfirmed};
use crate::outcome::{Attempt, ended_with_worker, outcome, with_usage};
use crate::process::account::Umask;
use crate::process::pipes::{Pipes, Stream};
use crate::process::printed::Printed;
use crate::process::suspension::Suspension;
use crate::process::{Cause, Ended, Process};
use crate::python::interpreter::{Interpreter, Line, Purpose, Reply, Usage};
use crate::python::setup::Setup;
use crate::shortage::cannot_start;
use crate::stage::store_kept;
use bytes::Bytes;
use moso_client::v1::Outcome;
use moso_client::{Command, Job, JobOutcome, Stop};
use moso_data::LogStore;
use moso_proto::counts::{self, GPU};
use moso_proto::pilot::error::{NOT_RUN, STAGE_IN, STAGE_OUT};
use std::fs::File;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tokio::time::Instant;

/// How often a running call reports what it uses.
const REPORT_EVERY: Duration = Duration::from_secs(1);
/// How long an interpreter may live on after its socket has broken or was closed.
const END_WAIT: Duration = Duration::from_secs(5);

fn not_run(why: impl ToString) -> JobOutcome {
    JobOutcome::failed("worker", NOT_RUN, why.to_string())
}

pub(crate) async fn run(job: &Job, host: &Arc<Host>) -> Attempt {
    let (function, arguments) = tokio::select! {
        biased;
        read = host.calls.read(job) => read.map_err(|error| {
            let text = format!("cannot load the Python function call: {error}");
            if error.is_retryable() {
                return JobOutcome::released().error("worker", STAGE_IN, text);
            }
            JobOutcome::failed("worker", STAGE_IN, text)
        })?,
        _ = job.stopped() => return Ok(JobOutcome::cancelled()),
    };
    let line_end = function.iter().position(|&byte| byte == b'\n');
    let setup = function.slice(..line_end.ok_or_else(|| not_run("the job is not a Python function call"))?);
    let gpus = host.gpus.take(counts::get(&job.counts, GPU)).ok_or_else(|| not_run("too few GPUs are free"))?;
    let (owner, queue, counts) = (job.owner.clone(), job.queue.clone(), job.counts.clone());
    let purpose = Purpose { owner, queue, needs: job.needs, counts, gpus: gpus.devices().to_vec(), setup };
    loop {
        if !may_go_on(job).await {
            return Ok(JobOutcome::cancelled());
        }
        let mut interpreter = match host.interpreters.take(&purpose) {
            Some(interpreter) => interpreter,
            None => {
                host.interpreters.make_room(&purpose.gpus).await;
                // A copy, so that the interpreter does not keep the whole function in memory.
                start(job, host, Purpose { setup: Bytes::copy_from_slice(&purpose.setup), ..purpose.clone() }, &gpus)?
            }
        };
        let log = open_log(job, host, &mut interpreter).await;
        interpreter.printed.copy_to(Some(job.live_output()));
        let answer = converse(job, &mut interpreter, &function, &arguments).await;
        // The reply may have been on its way when the interpreter was suspended.
        interpreter.suspension.set(false);
        let output = interpreter.printed.take_so_far(None);
        if let Some(log) = log {
            Box::pin(log.finish(job)).await;
        }
        match answer {
            Ok(Reply::Outdated) => interpreter.process.shutdown().await,
            Ok(Reply::Unsuitable(why)) => {
                host.interpreters.put(interpreter);
                return Err(JobOutcome::not_started(why));
            }
            Ok(Reply::Ended { value, files, error, cpu, has_children }) => {
                // An exception would come again, and is the call's result.
                let ended = error.map_or_else(JobOutcome::finished, |text| {
                    JobOutcome::failed("exe", 1, text).exit_code(1).no_retry()
                });
                let ended = ended.output(output).usage(cpu, interpreter.memory_peak_kib());
                // Modules may count on their processes, so these end together with the interpreter.
                match has_children {
                    true => interpreter.end(END_WAIT).await,
                    false => host.interpreters.put(interpreter),
                }
                if files.is_empty() {
                    return returned(job, host, ended, value).await;
                }
                let kept = tokio::select! {
                    biased;
                    kept = Box::pin(job.with_lease(store_kept(&host.cache.client, job, files))) => kept,
                    _ = job.stopped_at_once() => return Ok(JobOutcome::cancelled()),
                };
                let kept =
                    kept.map_err(|error| JobOutcome::failed("worker", STAGE_OUT, error.to_string()).no_retry())?;
                return returned(job, host, ended.details(kept.encode()), value).await;
            }
            Err(Ok(ended)) => return broken(host, Ended { output, ..ended }).await,
            Err(Err(error)) => return Err(Setup::parse(&purpose.setup)?.cannot_start(&error)),
        }
    }
}

async fn open_log(job: &Job, host: &Host, interpreter: &mut Interpreter) -> Option<Log> {
    let store = host.queues.get(&job.queue).and_then(LogStore::of_queue)?;
    let created = Box::pin(Log::create(&store, job, &host.cache)).await;
    let (log, file) =
        created.inspect_err(|error| tracing::warn!("job {} is running without a log file: {error}", job.id)).ok()?;
    interpreter.printed.take_so_far(Some(file));
    Some(log)
}

async fn returned(job: &Job, host: &Host, ended: JobOutcome, value: Bytes) -> Attempt {
    let stored = tokio::select! {
        biased;
        stored = host.cache.client.store_value(job, value) => stored,
        _ = job.stopped_at_once() => return Ok(JobOutcome::cancelled()),
    };
    let cannot = |error| JobOutcome::failed("worker", STAGE_OUT, format!("cannot store the return value: {error}"));
    let ended = ended.value(stored.map_err(|error| cannot(error).no_retry())?);
    if ended.outcome() == Outcome::Finished { Ok(ended) } else { Err(ended) }
}

/// The outcome of a call during which its interpreter has ended.
async fn broken(host: &Host, ended: Ended) -> Attempt {
    if ended_with_worker(&ended, host.is_in_allocation.then_some(Duration::MAX), host.stopping.clone()).await {
        return Ok(with_usage(JobOutcome::released(), &ended));
    }
    let outcome = match outcome(&ended) {
        outcome if outcome.outcome() != Outcome::Finished => outcome,
        _ if ended.cause != Cause::Exited => JobOutcome::cancelled(),
        _ => with_usage(JobOutcome::failed("worker", NOT_RUN, "Python exited with code 0 during the call"), &ended)
            .output(ended.output),
    };
    if outcome.outcome() == Outcome::Failed { Err(outcome) } else { Ok(outcome) }
}

/// Makes the call. `Err`: how the interpreter has ended instead.
#[expect(clippy::result_large_err, reason = "a call returns once, after a round trip to another process")]
async fn converse(
    job: &Job,
    interpreter: &mut Interpreter,
    function: &Bytes,
    arguments: &Bytes,
) -> Result<Reply, io::Result<Ended>> {
    let Interpreter { line, printed, usage, suspension, stop, process, .. } = interpreter;
    let (began, cpu_before_ms) = (Instant::now(), usage.0.load(Relaxed));
    let cpu = || Duration::from_millis(usage.0.load(Relaxed) - cpu_before_ms);
    let (mut look_at, mut broken_at, mut is_late) = (began + REPORT_EVERY, None, false);
    let (suspension, suspended_before) = (&*suspension, suspension.total());
    let ran = || (began.elapsed() + suspended_before).saturating_sub(suspension.total());
    let mut suspending = std::pin::pin!(suspend_when_unconfirmed(job, suspension));
    let mut call = std::pin::pin!(line.call(job, function, arguments));
    loop {
        let mut why = None;
        tokio::select! {
            biased;
            never = &mut suspending => match never {},
            reply = &mut call, if broken_at.is_none() && stop.is_some() => match reply {
                Ok(reply) => return Ok(reply),
                Err(_) => broken_at = Some(Instant::now()),
            },
            Some(ended) = process.join_next() => {
                let ended = ended.map_err(|error| Err(io::Error::other(error)))?;
                let cause = |own| match own {
                    _ if is_late => Cause::WallTime,
                    Cause::Stopped(_) if job.stop().is_none() => Cause::Exited,
                    own => own,
                };
                return Err(ended.map(|ended| Ended { cause: cause(ended.cause), cpu: cpu(), ..ended }));
            }
            told = job.stopped(), if stop.is_some() => why = Some(told),
            () = tokio::time::sleep_until(look_at) => {
                look_at += REPORT_EVERY;
                job.set_usage(cpu(), usage.1.load(Relaxed));
                is_late |= stop.is_some() && job.wall_time.is_some_and(|time| ran() >= time);
                why = (is_late || broken_at.is_some_and(|at| at.elapsed() >= END_WAIT)).then_some(Stop::Killed);
            }
            () = printed.read(), if printed.is_open() => {}
        }
        if let Some((why, stop)) = why.and_then(|why| Some((why, stop.take()?))) {
            // It may have ended just now.
            let _ = stop.send(why);
        }
    }
}

fn start(job: &Job, host: &Arc<Host>, purpose: Purpose, gpus: &Taken<'_>) -> Result<Interpreter, JobOutcome> {
    let setup = Setup::parse(&purpose.setup)?;
    let (inherits, umask, command) = (setup.inherits, Umask::of(setup.account), setup.command(&host.pythons)?);
    host.check_space(job).map_err(JobOutcome::not_started)?;
    let started = || {
        let ((socket, its_socket), mut pipes) = (UnixStream::pair()?, Pipes::new()?);
        let its_output = pipes.open(Stream::Stdout)?;
        socket.set_nonblocking(true)?;
        let line = Line::new(tokio::net::UnixStream::from_std(socket)?);
        let printed = Printed::new(pipes, None);
        let ((stop, stopped), usage, mut process) = (oneshot::channel(), Arc::<Usage>::default(), JoinSet::new());
        let suspension = Suspension::default();
        let start = Start {
            suspension: suspension.clone(),
            command,
            inherits,
            umask,
            job: job.clone(),
            gpus: gpus.variables(),
            socket: its_socket.into(),
            output: OwnedFd::from(its_output).into(),
        };
        process.spawn(start.watch(host.clone(), usage.clone(), stopped));
        Ok(Interpreter { purpose, line, printed, usage, suspension, stop: Some(stop), process })
    };
    started().map_err(|error: io::Error| cannot_start("Python", &error))
}

/// The command, devices and files of a new interpreter.
struct Start {
    command: Command,
    inherits: bool,
    umask: Umask,
    /// Its first one.
    job: Job,
    gpus: Vec<(&'static str, String)>,
    socket: OwnedFd,
    output: File,
    suspension: Suspension,
}

impl Start {
    async fn watch(self, host: Arc<Host>, usage: Arc<Usage>, stopped: oneshot::Receiver<Stop>) -> io::Result<Ended> {
        let Start { mut command, inherits, umask, job, gpus, socket, output, suspension } = self;
        let guard = &host.cache.guard;
        let scratch = host.scratches_of(&job).take(guard)?;
        let sandbox = host.sandbox(host.view_of(&job), &scratch.path)?;
        let directory = sandbox.as_ref().map_or(&*scratch.path, |sandbox| &sandbox.scratch);
        environment::add_to(&mut command, &job, job.index.to_string(), Some(directory), gpus);
        command.cwd = Some(directory.to_string_lossy().into_owned());
        let is_evicted = || *host.stopping.borrow() == Stopping::Evicted;
        let process = Process::new(&command).replaces_environment(inherits).umask(umask);
        let process = process.reads(socket).prints_to(Some(&output), Some(&output)).guard(guard);
        let process = process.memory(host.memory.watch(job.memory_limit_mib(), guard)).hurries_if(&is_evicted);
        let process = process.suspended_by(suspension).idle_max(Duration::ZERO).on_usage(|cpu, kib| {
            usage.0.store(cpu.as_millis() as u64, Relaxed);
            usage.1.store(kib, Relaxed);
        });
        Box::pin(process.sandbox(sandbox.as_ref()).run(async { stopped.await.unwrap_or(Stop::Shutdown) })).await
    }
}
