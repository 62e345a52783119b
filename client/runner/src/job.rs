//! Runs one job, from its body to its outcome.

use crate::cache::TaskCache;
use crate::container::Runtime;
use crate::environment;
use crate::log::Log;
use crate::machine::gpus::Gpus;
use crate::machine::scratch::Scratches;
use crate::process::memory::{Excess, Memory};
use crate::process::{Cause, Ended, Process};
use crate::stage::{Stage, Streams, blocking, patience};
use moso_client::v1::Outcome;
use moso_client::{Client, Code, Command, Job, JobOutcome, Leaving, Phase, StagedCommand, Stop};
use moso_data::outputs::Outputs;
use moso_data::storage::rucio;
use moso_data::{Error, Extension, Location, LogStore};
use moso_proto::counts::{self, GPU};
use moso_proto::object::Queue;
use moso_proto::pilot::error::{NOT_RUN, OUT_OF_MEMORY, STAGE_IN, STAGE_OUT, WALL_TIME};
use nix::sys::signal::Signal;
use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::watch;

/// When a signal ends a job, how long to wait for the same signal to reach the worker.
const SAME_SIGNAL: Duration = Duration::from_millis(500);
/// A job that has succeeded waits only for this part of its run time, because its slot is idle meanwhile.
const SAME_SIGNAL_PART: u32 = 200;
/// If it has a handler for SIGTERM, its result then waits for this long without the slot. A busy machine can leave many
/// milliseconds between the job's signal and the worker's.
const WITHHELD: Duration = Duration::from_secs(1);

/// What a [`Runner`](crate::Runner) tells its program.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub enum Event<'a> {
    /// A job's process has ended.
    #[non_exhaustive]
    Ended {
        /// The job.
        job: &'a Job,
        /// How it ended, and what it used.
        ended: &'a Ended,
    },
    /// A job has failed before its process started, or its output could not be published.
    #[non_exhaustive]
    Failed {
        /// The job.
        job: &'a Job,
        /// Why it failed.
        reason: &'a str,
    },
    /// The runner ends by itself.
    Leaving(Leaving),
}

/// How far a runner is with its end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Stopping {
    No,
    /// It was told to stop.
    Yes,
    /// It is about to be killed, and its jobs may have got SIGTERM already.
    Evicted,
}

pub(crate) type Listener = Arc<dyn Fn(Event<'_>) + Send + Sync>;

/// What the jobs of a runner share.
pub(crate) struct Host {
    pub cache: TaskCache,
    pub queues: BTreeMap<String, Queue>,
    pub stopping: watch::Receiver<Stopping>,
    /// A batch system may signal the jobs together with the runner.
    pub is_in_allocation: bool,
    pub gpus: Gpus,
    pub memory: Memory,
    pub runtime: Option<Runtime>,
    /// For jobs that have asked for disk space, and for the others.
    pub scratches: [Scratches; 2],
    pub listener: Listener,
}

pub(crate) async fn run(job: Job, host: Arc<Host>) -> JobOutcome {
    let ended = match StagedCommand::decode(&job.body_type, &job.body) {
        Ok(StagedCommand { closes: Some(dataset), also_closes, .. }) => {
            Box::pin(close(&job, [vec![dataset], also_closes].concat())).await
        }
        Ok(StagedCommand { watches: Some(rest_s), .. }) => Box::pin(look(&job, &host.cache.client, rest_s)).await,
        Ok(StagedCommand { brings: Some((dataset, site)), .. }) => {
            Box::pin(bring(&job, &host.cache.client, &dataset, &site)).await
        }
        Ok(staged) => host.run_command(&job, staged).await,
        Err(error) => Err(JobOutcome::failed("worker", NOT_RUN, error.to_string()).no_retry()),
    };
    ended.unwrap_or_else(|failure| {
        let reason = failure.result().errors.first().map_or("", |error| &error.text);
        (host.listener)(Event::Failed { job: &job, reason });
        failure
    })
}

/// An outcome, or as `Err` a failure that is not the command's own.
type Attempt = Result<JobOutcome, JobOutcome>;

async fn close(job: &Job, datasets: Vec<String>) -> Attempt {
    let patience = patience(job, Duration::MAX);
    for dataset in datasets {
        let closed = tokio::select! {
            closed = patience.retry(|| async { rucio::close(&dataset.parse::<Location>()?).await }) => closed,
            _ = job.stopped() => return Ok(JobOutcome::cancelled()),
        };
        closed.map_err(|error| JobOutcome::failed("worker", STAGE_OUT, format!("cannot close {dataset}: {error}")))?;
    }
    Ok(JobOutcome::finished())
}

async fn look(job: &Job, client: &Client, rest_s: u32) -> Attempt {
    let mut extension = Extension::new(client, job.task);
    let added = tokio::select! {
        added = extension.look(job.id, job.attempt, Duration::from_secs(rest_s.into())) => added,
        _ = job.stopped() => return Ok(JobOutcome::cancelled()),
    };
    let added = added.map_err(|error| {
        let failure = JobOutcome::failed("worker", STAGE_IN, error.to_string());
        // An outage is waited out, but a refusal needs the task's owner.
        let is_refused = match &error {
            Error::Cluster(error) => matches!(error.code(), Some(Code::WrongState | Code::TooLarge | Code::Forbidden)),
            error => matches!(error, Error::Refused(_) | Error::Invalid(_) | Error::Damaged(_)),
        };
        if is_refused { failure.no_retry() } else { failure }
    })?;
    Ok(JobOutcome::finished().output(format!("{} new files\n", added.map_or(0, |added| added.files))))
}

/// Fails while files are on their way. The jobs that wait for it read what does not come from where it is.
async fn bring(job: &Job, client: &moso_client::Client, dataset: &str, site: &str) -> Attempt {
    let brought = async {
        let queues = client.find_objects(moso_client::proto::object::kind::QUEUE).await?;
        rucio::bring_within(&dataset.parse::<Location>()?, site, &queues).await
    };
    let missing = match brought.await {
        Ok(missing) => missing,
        Err(error) if job.attempt >= rucio::ARRIVAL_CHECKS_MAX => Some(error.to_string()),
        Err(error) => return Err(JobOutcome::failed("worker", STAGE_IN, error.to_string())),
    };
    let output = missing.map(|why| format!("{why}\nthe jobs read the other files from where they are\n"));
    Ok(JobOutcome::finished().output(output.unwrap_or_default()))
}

impl Host {
    async fn run_command(&self, job: &Job, staged: StagedCommand) -> Attempt {
        job.set_phase(Phase::Starting);
        let stage = tokio::select! {
            stage = Box::pin(Stage::new(job, staged, &self.cache, self.queues.get(&job.queue).and_then(Queue::rse))) => stage?,
            _ = job.stopped() => return Ok(JobOutcome::cancelled()),
        };
        job.set_phase(Phase::Running);
        let attempt = self.run_staged(job, &stage).await;
        let has_succeeded = attempt.as_ref().is_ok_and(|outcome| outcome.outcome() == Outcome::Finished);
        let Some(kept) = (!has_succeeded).then(|| stage.rescue()).flatten() else { return attempt };
        tracing::warn!("job {}: {kept}", job.id);
        // Another attempt would miss the input, and its error would hide this one.
        let told = |outcome: JobOutcome| outcome.error("worker", STAGE_OUT, &*kept).no_retry();
        attempt.map(told).map_err(told)
    }

    async fn run_staged(&self, job: &Job, stage: &Stage<'_>) -> Attempt {
        let streams = stage.streams(job).await?;
        // Without a place for temporary files, most jobs still do their work.
        let scratch = self.scratches[usize::from(job.needs.disk_mib == 0)].take(&self.cache.guard);
        let lack = scratch.as_ref().err().map(|error| format!("had no scratch folder in {error}"));
        let scratch =
            scratch.inspect_err(|error| tracing::warn!("job {} has no scratch folder in {error}", job.id)).ok();
        let (path, started) = (scratch.as_ref().map(|scratch| &*scratch.path), Instant::now());
        let (mut ended, disk_kib) =
            stage.measure(path, Box::pin(self.run_process(job, stage, path, streams.as_ref()))).await;
        let mut closed = Ok(());
        if let Some(streams) = streams {
            closed = Box::pin(close_streams(streams, ended.as_mut().ok())).await;
        }
        let ended = ended.map_err(|error| {
            let Command { argv, cwd, .. } = &stage.command;
            let folder = cwd.as_ref().map(|folder| format!(" in {folder}")).unwrap_or_default();
            JobOutcome::failed("worker", NOT_RUN, format!("cannot start {}{folder}: {error}", argv[0]))
        })?;
        (self.listener)(Event::Ended { job, ended: &ended });
        let ran = self.is_in_allocation.then(|| started.elapsed());
        if ended_with_worker(&ended, ran, self.stopping.clone()).await {
            return Ok(with_usage(JobOutcome::released(), &ended));
        }
        let mut attempt = self.conclude(job, stage, &ended, closed, disk_kib).await;
        if ended.cause == Cause::Exited && ended.catches_sigterm {
            // It may have exited with 0 at the batch system's signal, and an output may be missing for that reason.
            let withhold = |outcome: JobOutcome| outcome.unless_evicted_within(WITHHELD);
            attempt = attempt.map(withhold).map_err(withhold);
        }
        // Only now, because an output may be a link to a file there.
        if let Some(scratch) = scratch {
            scratch.end().await;
        }
        let told = |outcome: JobOutcome| match lack.as_ref().filter(|_| outcome.outcome() == Outcome::Failed) {
            Some(lack) => outcome.error("scratch", 0, lack),
            None => outcome,
        };
        attempt.map(told).map_err(told)
    }

    /// Publishes the outputs of a job that has succeeded. `closed`: whether all that it printed was written.
    async fn conclude(
        &self,
        job: &Job,
        stage: &Stage<'_>,
        ended: &Ended,
        closed: moso_data::Result<()>,
        disk_kib: u64,
    ) -> Attempt {
        let outcome = outcome(ended).disk_peak(disk_kib);
        if outcome.outcome() != Outcome::Finished {
            // A full disk ends the job by SIGPIPE, which alone would not tell why.
            let told = closed.err().map(|error| error.to_string());
            return Ok(told.into_iter().fold(outcome, |outcome, why| outcome.error("worker", STAGE_OUT, why)));
        }
        closed.map_err(|error| with_usage(JobOutcome::failed("worker", STAGE_OUT, error.to_string()), ended))?;
        tokio::select! {
            published = Box::pin(stage.publish(job)) => match published {
                Ok(mut outputs) => {
                    outputs.notes.extend(ended.left.clone());
                    Ok(if outputs == Outputs::default() { outcome } else { outcome.details(outputs.encode()) })
                }
                Err(failure) => Err(with_usage(failure, ended).disk_peak(disk_kib)),
            },
            _ = job.stopped_at_once() => Ok(JobOutcome::cancelled()),
        }
    }

    async fn run_process(
        &self,
        job: &Job,
        stage: &Stage<'_>,
        scratch: Option<&Path>,
        streams: Option<&Streams>,
    ) -> io::Result<Ended> {
        let gpus =
            self.gpus.take(counts::get(&job.counts, GPU)).ok_or_else(|| io::Error::other("too few GPUs are free"))?;
        let mut command = stage.command.clone();
        environment::add_to(&mut command, job, stage.index(job), scratch, gpus.variables());
        if let Some(image) = &stage.image {
            let runtime =
                self.runtime.as_ref().ok_or_else(|| io::Error::other("this worker has no Apptainer on its PATH"))?;
            let folders = stage.folders_used().into_iter().chain(scratch.map(Path::to_owned));
            command = runtime.wrap(&command, image, folders.collect(), gpus.container_option());
        }
        let [stdout, stderr] = streams.map_or([None; 2], |streams| streams.files.each_ref().map(Option::as_ref));
        let is_evicted = || *self.stopping.borrow() == Stopping::Evicted;
        let mut process = stage
            .output_folders()
            .fold(Process::new(&command), Process::writes_to)
            .prints_to(stdout, stderr)
            .on_wait(|why| job.set_waits(why))
            .guard(&self.cache.guard)
            .memory(self.memory.watch(job.needs.memory_mib, &self.cache.guard))
            .hurries_if(&is_evicted)
            .notes_handler(self.is_in_allocation)
            .on_usage(|cpu, kib| job.set_usage(cpu, kib));
        if let Some(time) = job.wall_time {
            process = process.wall_time(time);
        }
        let Some(store) = self.queues.get(&job.queue).and_then(LogStore::of_queue) else {
            return process.run(job.stopped()).await;
        };
        match Log::create(&store, job, &self.cache).await {
            Ok((log, file)) => {
                let ended = process.log(file).run(job.stopped()).await;
                log.finish(job).await;
                ended
            }
            Err(error) => {
                tracing::warn!("job {} runs without a log: {error}", job.id);
                process.run(job.stopped()).await
            }
        }
    }
}

/// Closes the files with what a job has printed, and adds their ends to its output.
async fn close_streams(streams: Streams, ended: Option<&mut Ended>) -> moso_data::Result<()> {
    let others = ended.as_ref().map(|ended| ended.output.clone()).unwrap_or_default();
    let (output, closed) = blocking(move || Ok(streams.close(&others))).await?;
    ended.into_iter().for_each(|ended| ended.output = output.clone());
    closed
}

/// Whether the signal that stops the worker also ended the job, as when systemd stops a service. The job then runs
/// again elsewhere. `ran`: its run time, if a batch system may have sent the signal. The job may have caught it, and its
/// exit code then tells nothing.
async fn ended_with_worker(ended: &Ended, ran: Option<Duration>, mut stopping: watch::Receiver<Stopping>) -> bool {
    // A shell exits with this code when the signal has ended its command.
    let by_signal = [Signal::SIGTERM, Signal::SIGINT].iter().any(|signal| ended.exit_code == 128 + *signal as i32);
    let (wait, least) = match ran {
        _ if ended.cause != Cause::Exited => return false,
        _ if by_signal => (SAME_SIGNAL, Stopping::Yes),
        Some(ran) if ended.exit_code == 0 => (SAME_SIGNAL.min(ran / SAME_SIGNAL_PART), Stopping::Evicted),
        Some(_) => (SAME_SIGNAL, Stopping::Evicted),
        None => return false,
    };
    if wait < Duration::from_millis(1) {
        return *stopping.borrow() >= least;
    }
    tokio::time::timeout(wait, stopping.wait_for(|stops| *stops >= least)).await.is_ok_and(|told| told.is_ok())
}

fn outcome(ended: &Ended) -> JobOutcome {
    let outcome = match ended.cause {
        Cause::Exited | Cause::Stopped(Stop::SoftKilled) if ended.is_cut => {
            let left = ended.left.as_deref().unwrap_or_default();
            JobOutcome::failed("worker", STAGE_OUT, format!("an output may be cut short: {left}"))
        }
        // A job that was asked to end, and did so successfully, has done its work.
        Cause::Exited | Cause::Stopped(Stop::SoftKilled) if ended.exit_code == 0 => JobOutcome::finished(),
        Cause::Exited if ended.lacked_memory => JobOutcome::failed(
            "worker",
            OUT_OF_MEMORY,
            "killed for a lack of memory",
        )
        .error("exe", ended.exit_code, why(ended)),
        Cause::Exited => JobOutcome::failed("exe", ended.exit_code, why(ended)),
        Cause::WallTime => JobOutcome::failed("worker", WALL_TIME, "exceeded its wall time").error(
            "exe",
            ended.exit_code,
            ended.exit(),
        ),
        Cause::Memory(excess) => {
            let text = match excess {
                Excess::Own(mib) => format!("exceeded its memory of {mib} MiB"),
                Excess::Workers(mib) => {
                    format!("asked for no memory, and took the most when the worker's {mib} MiB ran out")
                }
            };
            JobOutcome::failed("worker", OUT_OF_MEMORY, text).error("exe", ended.exit_code, why(ended))
        }
        Cause::Stopped(_) => JobOutcome::cancelled(),
    };
    with_usage(outcome, ended)
}

fn with_usage(outcome: JobOutcome, ended: &Ended) -> JobOutcome {
    outcome.exit_code(ended.exit_code).output(ended.output.clone()).usage(ended.cpu, ended.memory_peak_kib)
}

/// How the command ended and its last line, by which people and retry rules tell failures apart.
fn why(ended: &Ended) -> String {
    let output = String::from_utf8_lossy(&ended.output);
    let last = output.lines().map(str::trim).rfind(|line| !line.is_empty());
    last.map_or_else(|| ended.exit(), |last| format!("{}: {last}", ended.exit()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ended(cause: Cause, exit_code: i32) -> Ended {
        Ended {
            cause,
            exit_code,
            signal: (exit_code > 128).then_some(exit_code - 128),
            output: "printed\nno table\n\n".into(),
            cpu: Duration::from_millis(1_500),
            memory_peak_kib: 2_048,
            left: None,
            is_cut: false,
            lacked_memory: false,
            catches_sigterm: false,
        }
    }

    #[test]
    fn a_nonzero_exit_code_is_a_failure() {
        let outcome = outcome(&ended(Cause::Exited, 3));
        let result = outcome.result();
        assert_eq!(result.outcome(), Outcome::Failed);
        assert_eq!((result.exit_code, result.cpu_ms, result.memory_peak_kib), (3, 1_500, 2_048));
        let error = &result.errors[0];
        assert_eq!((error.source.as_str(), error.code, error.text.as_str()), ("exe", 3, "exit code 3: no table"));
        assert_eq!(result.output, "printed\nno table\n\n");
    }

    #[tokio::test]
    async fn a_job_that_the_workers_own_signal_ended_is_given_back() {
        let (stopping, stopped) = watch::channel(Stopping::No);
        let goes_back = async |cause, code, ran| ended_with_worker(&ended(cause, code), ran, stopped.clone()).await;
        assert!(!goes_back(Cause::Exited, 143, None).await);
        stopping.send_replace(Stopping::Yes);
        assert!(goes_back(Cause::Exited, 143, None).await);
        assert!(!goes_back(Cause::Exited, 1, None).await);
        assert!(!goes_back(Cause::WallTime, 143, None).await);
        let in_allocation = Some(Duration::from_secs(1));
        assert!(!goes_back(Cause::Exited, 0, in_allocation).await);
        stopping.send_replace(Stopping::Evicted);
        assert!(goes_back(Cause::Exited, 0, in_allocation).await && goes_back(Cause::Exited, 1, in_allocation).await);
    }

    #[test]
    fn the_cause_of_the_end_decides_the_outcome() {
        let of = |cause, code| outcome(&ended(cause, code)).outcome();
        assert_eq!(of(Cause::Exited, 0), Outcome::Finished);
        assert_eq!(of(Cause::Stopped(Stop::SoftKilled), 0), Outcome::Finished);
        assert_eq!(of(Cause::Stopped(Stop::SoftKilled), 143), Outcome::Cancelled);
        assert_eq!(of(Cause::Stopped(Stop::Killed), 0), Outcome::Cancelled);
        assert_eq!(of(Cause::WallTime, 0), Outcome::Failed);
        let killed = outcome(&Ended { lacked_memory: true, ..ended(Cause::Exited, 137) });
        assert_eq!(killed.result().errors.iter().map(|error| error.code).collect::<Vec<_>>(), [OUT_OF_MEMORY, 137]);
        let late = outcome(&ended(Cause::WallTime, 143));
        assert_eq!(late.result().errors[0].code, WALL_TIME);
        assert_eq!(late.result().errors[1].text, "killed by SIGTERM");
    }
}
