//! Runs one job, from its body to its outcome.

use crate::call;
use crate::environment;
use crate::host::{Event, Host, Stopping};
use crate::images::Image;
use crate::log::Log;
use crate::outage::{may_go_on, suspend_when_unconfirmed, while_confirmed};
use crate::outcome::{Attempt, ended_with_worker, outcome, with_usage};
use crate::process::account;
use crate::process::suspension::Suspension;
use crate::process::{Cause, Ended, Process, start_error};
use crate::sandbox::{Access, Sandbox};
use crate::shortage::{is_shortage, says_disk_is_full};
use crate::stage::{Stage, Streams, blocking, patience};
use moso_client::v1::Outcome;
use moso_client::{Code, Job, JobOutcome, Phase, Replaced, StagedCommand, StagedKind, Stop};
use moso_data::outputs::Outputs;
use moso_data::overwrite::{ClosedStream, replaced};
use moso_data::storage::rucio;
use moso_data::{Error, Extension, Location, LogStore};
use moso_proto::call::is_python;
use moso_proto::counts::{self, GPU};
use moso_proto::object::Queue;
use moso_proto::pilot::error::{NOT_RUN, STAGE_IN, STAGE_OUT};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::watch;

/// The result of a job with a handler for SIGTERM waits for this long, without its slot. A busy machine can leave many
/// milliseconds between the job's signal and the worker's.
const WITHHELD: Duration = Duration::from_secs(1);
/// Converting an image of many gigabytes takes a good part of this.
const PULL_TIMEOUT: Duration = Duration::from_secs(3_600);
/// Maximum time between two checks whether a task still reads obsolete outputs.
const READER_WAIT_MAX: Duration = Duration::from_secs(60);

pub(crate) async fn run(job: Job, host: Arc<Host>) -> JobOutcome {
    let ended = match is_python(&job.body_type) {
        true => call::run(&job, &host).await,
        false => job.with_lease(Box::pin(run_body(&job, &host))).await,
    };
    ended.map(naming_account).map_err(naming_account).unwrap_or_else(|failure| {
        let reason = failure.result().errors.first().map_or("", |error| &error.text);
        if says_disk_is_full(reason) {
            host.cache.free_space();
            host.images.free_space();
        }
        (host.listener)(match failure.outcome() {
            Outcome::Released => Event::NotStarted { job: &job, reason },
            _ => Event::Failed { job: &job, reason },
        });
        failure
    })
}

/// The owner of a job may not know that it runs under another account than theirs.
fn naming_account(outcome: JobOutcome) -> JobOutcome {
    let mut texts = outcome.result().errors.iter().map(|error| error.text.to_lowercase());
    match outcome.outcome() == Outcome::Failed && texts.any(|text| text.contains("permission denied")) {
        true => outcome.error("worker", 0, format!("the job ran under {}", account::described())),
        false => outcome,
    }
}

async fn run_body(job: &Job, host: &Host) -> Attempt {
    let staged = StagedCommand::decode(&job.body_type, &job.body)
        .map_err(|error| JobOutcome::failed("worker", NOT_RUN, error.to_string()))?;
    if !staged.removes.is_empty()
        && let Some(outcome) = Box::pin(remove_obsolete(job, host, &staged.removes)).await?
    {
        return Ok(outcome);
    }
    match staged.kind() {
        StagedKind::Remove(_) => Ok(JobOutcome::finished()),
        StagedKind::Close { dataset, others } => Box::pin(close(job, [&[dataset.to_owned()], others].concat())).await,
        StagedKind::Watch { unchanged_s } => Box::pin(look(job, host, unchanged_s)).await,
        StagedKind::Transfer { dataset, site } => Box::pin(bring(job, &host.cache.client, dataset, site)).await,
        _ => host.run_command(job, staged).await,
    }
}

/// Returns the job's outcome if it cannot go on now.
async fn remove_obsolete(job: &Job, host: &Host, all: &[Replaced]) -> Result<Option<JobOutcome>, JobOutcome> {
    let failed = |error: Error| match &error {
        Error::Cluster(cause) if cause.is_retryable() => JobOutcome::released(),
        _ => JobOutcome::failed("worker", STAGE_OUT, error.to_string()),
    };
    for old in all {
        if let Location::Path(directory) = old.folder.parse::<Location>().map_err(failed)? {
            host.view_of(job).iter().try_for_each(|view| view.check(&directory, Access::Write)).map_err(failed)?;
            if !directory.is_dir() {
                return Err(JobOutcome::unsuitable(format!("the output directory {} does not exist", old.folder)));
            }
        }
        let user = tokio::select! {
            user = while_confirmed(job, || replaced::remove(&host.cache.client, job.task, old)) => user.map_err(failed)?,
            _ = job.stopped() => return Ok(Some(JobOutcome::cancelled())),
        };
        if let Some(task) = user {
            let later = JobOutcome::retry_after(Duration::from_secs(job.attempt.into()).min(READER_WAIT_MAX));
            return Ok(Some(later.error("worker", 0, format!("task {task} still uses old outputs in {}", old.folder))));
        }
    }
    Ok(None)
}

async fn close(job: &Job, datasets: Vec<String>) -> Attempt {
    let patience = patience(job, Duration::MAX);
    for dataset in datasets {
        let close = || patience.retry(|| async { rucio::close(&dataset.parse::<Location>()?).await });
        let closed = tokio::select! {
            closed = while_confirmed(job, close) => closed,
            _ = job.stopped() => return Ok(JobOutcome::cancelled()),
        };
        closed.map_err(|error| JobOutcome::failed("worker", STAGE_OUT, format!("cannot close {dataset}: {error}")))?;
    }
    Ok(JobOutcome::finished())
}

async fn look(job: &Job, host: &Host, rest_s: u32) -> Attempt {
    let mut extension = Extension::new(&host.cache.client, job.task);
    if let Some(view) = host.view_of(job) {
        extension = extension.check_paths(move |path| view.check(path, Access::Read));
    }
    let added = tokio::select! {
        added = extension.look(job.id, job.attempt, Duration::from_secs(rest_s.into())) => added,
        _ = job.stopped() => return Ok(JobOutcome::cancelled()),
    };
    let added = added.map_err(|error| {
        let failure = JobOutcome::failed("worker", STAGE_IN, error.to_string());
        // An outage is waited out, but a refusal needs the task's owner.
        let is_refused = match &error {
            Error::Cluster(error) => {
                matches!(error.code(), Some(Code::WrongState | Code::TooLarge | Code::FileQuota | Code::Forbidden))
            }
            error => matches!(error, Error::Refused(_) | Error::Invalid(_) | Error::Damaged(_)),
        };
        if is_refused { failure.no_retry() } else { failure }
    })?;
    Ok(JobOutcome::finished().output(format!("{} new files\n", added.map_or(0, |added| added.files))))
}

/// Fails while files are on their way. The jobs that wait for it read what does not come from where it is.
async fn bring(job: &Job, client: &moso_client::Client, dataset: &str, site: &str) -> Attempt {
    let bring = || async {
        let queues = client.find_objects(moso_client::proto::object::kind::QUEUE).await?;
        rucio::bring_within(&dataset.parse::<Location>()?, site, &queues).await
    };
    let brought = tokio::select! {
        brought = while_confirmed(job, bring) => brought,
        _ = job.stopped_at_once() => return Ok(JobOutcome::cancelled()),
    };
    let missing = match brought {
        Ok(missing) => missing,
        Err(error) if job.attempt >= rucio::ARRIVAL_CHECKS_MAX => Some(error.to_string()),
        Err(error) => return Err(JobOutcome::failed("worker", STAGE_IN, error.to_string())),
    };
    let output = missing.map(|why| format!("{why}\njobs will read the remaining files from their current location\n"));
    Ok(JobOutcome::finished().output(output.unwrap_or_default()))
}

impl Host {
    async fn run_command(&self, job: &Job, mut staged: StagedCommand) -> Attempt {
        job.set_phase(Phase::Starting);
        self.check_space(job).map_err(JobOutcome::not_started)?;
        let image = tokio::select! {
            biased;
            image = self.localise_image(job, &mut staged) => image?,
            _ = job.stopped() => return Ok(JobOutcome::cancelled()),
        };
        let (site, mut view) = (self.queues.get(&job.queue).and_then(Queue::rse), self.view_of(job));
        if let (Some(view), Some(image)) = (&mut view, &image) {
            view.add(image, Access::Read).map_err(JobOutcome::not_started)?;
        }
        let stage = tokio::select! {
            stage = Box::pin(Stage::new(job, staged, &self.cache, site, view)) => stage?,
            _ = job.stopped() => return Ok(JobOutcome::cancelled()),
        };
        if !may_go_on(job).await {
            return Ok(JobOutcome::cancelled());
        }
        let _descriptors = stage.reserve_descriptors().map_err(JobOutcome::not_started)?;
        job.set_phase(Phase::Running);
        let attempt = self.run_staged(job, &stage).await;
        let has_succeeded = attempt.as_ref().is_ok_and(|outcome| outcome.outcome() == Outcome::Finished);
        let Some(kept) = (!has_succeeded).then(|| stage.rescue()).flatten() else { return attempt };
        tracing::warn!("job {}: {kept}", job.id);
        // Another attempt would miss the input, and its error would hide this one.
        let told = |outcome: JobOutcome| outcome.error("worker", STAGE_OUT, &*kept).no_retry();
        attempt.map(told).map_err(told)
    }

    /// Replaces the address of an image with the path of a copy, which exists as long as the result does.
    async fn localise_image(&self, job: &Job, staged: &mut StagedCommand) -> Result<Option<Image>, JobOutcome> {
        let (Some(address), Some(runtime)) = (&mut staged.image, &self.runtime) else { return Ok(None) };
        let (source, guard) = (address.as_str(), &self.cache.guard);
        let pull = |file: PathBuf| async move {
            let (command, scratch) = (runtime.pull(source, &file), self.scratches_of(job).take(guard));
            let process =
                Process::new(&command).guard(guard).memory(self.memory.watch(0, guard)).wall_time(PULL_TIMEOUT);
            let process =
                scratch.iter().fold(process, |process, scratch| process.env("TMPDIR", scratch.path.display()));
            job.set_waits(Some(&format!("pulling the image {source}")));
            let pulled = process.run(std::future::pending()).await;
            job.set_waits(None);
            pulled
        };
        let image = Box::pin(self.images.get(job.task, source, &self.cache, pull)).await;
        let image = image.map_err(|error| JobOutcome::not_started(error.to_string()))?;
        Ok(image.inspect(|file| *address = file.to_string_lossy().into_owned()))
    }

    async fn run_staged(&self, job: &Job, stage: &Stage<'_>) -> Attempt {
        let scratch = self.scratches_of(job).take(&self.cache.guard);
        let not_started = |error: &io::Error| JobOutcome::not_started(error.to_string());
        let mut sandbox = match &scratch {
            Ok(scratch) => self.sandbox(stage.view.clone(), &scratch.path).map_err(|error| not_started(&error))?,
            Err(error) if is_shortage(error) || self.sandboxes.is_some() => return Err(not_started(error)),
            Err(_) => None,
        };
        if let Some(sandbox) = sandbox.as_mut().filter(|_| stage.command.cwd.is_none()) {
            sandbox.add_work().map_err(|error| not_started(&error))?;
        }
        let streams = stage.streams(job).await?;
        // On a machine that has no place for temporary files at all, most jobs still do their work.
        let lack = scratch.as_ref().err().map(|error| format!("could not create a scratch directory in {error}"));
        let scratch = scratch
            .inspect_err(|error| tracing::warn!("job {}: cannot create a scratch directory in {error}", job.id))
            .ok();
        let (path, started) = (scratch.as_ref().map(|scratch| &*scratch.path), Instant::now());
        let (mut ended, disk_kib) =
            stage.measure(path, Box::pin(self.run_process(job, stage, path, sandbox.as_ref(), streams.as_ref()))).await;
        let (mut closed, mut printed) = (Ok(()), Vec::new());
        if let Some(streams) = streams {
            closed = Box::pin(close_streams(streams, ended.as_mut().ok())).await.map(|files| printed = files);
        }
        let ended = ended.map_err(|error| start_error::outcome(&stage.command, &error))?;
        (self.listener)(Event::Ended { job, ended: &ended });
        let ran = self.is_in_allocation.then(|| started.elapsed());
        if ended_with_worker(&ended, ran, self.stopping.clone()).await {
            return Ok(with_usage(JobOutcome::released(), &ended));
        }
        if job.stop().is_none() && stage.may_have_run_other_script().await {
            let why = "the script was edited while the job was reading it, so the job starts again";
            return Ok(with_usage(JobOutcome::released().error("worker", 0, why), &ended));
        }
        if let Some(sandbox) = sandbox.as_ref().filter(|_| ended.exit_code == 0 && closed.is_ok()) {
            closed = Box::pin(stage.check_results(&sandbox.view)).await;
        }
        let private = sandbox.as_ref().and_then(|sandbox| sandbox.work.as_deref());
        let mut attempt = self.conclude(job, stage, (path, private), &ended, closed, disk_kib).await;
        let may_be_cut_short = ended.cause == Cause::Exited && ended.catches_sigterm;
        if !printed.is_empty()
            && attempt.as_ref().is_ok_and(|outcome| outcome.outcome() == Outcome::Finished)
            && !confirm_streams(printed, may_be_cut_short, self.stopping.clone()).await
        {
            attempt = Ok(with_usage(JobOutcome::released(), &ended));
        } else if may_be_cut_short {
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

    /// Publishes the outputs of a job that has succeeded. `closed`: whether its files are fit to be published.
    async fn conclude(
        &self,
        job: &Job,
        stage: &Stage<'_>,
        (scratch, private): (Option<&Path>, Option<&Path>),
        ended: &Ended,
        closed: moso_data::Result<()>,
        disk_kib: u64,
    ) -> Attempt {
        let outcome = outcome(ended).disk_peak(disk_kib);
        if outcome.outcome() != Outcome::Finished {
            let outcome = stage.notes().iter().fold(outcome, |outcome, note| outcome.error("worker", 0, note));
            let outcome =
                stage.script_advice(job).into_iter().fold(outcome, |outcome, text| outcome.error("worker", 0, text));
            // A full disk ends the job by SIGPIPE, which alone would not tell why.
            let told = closed.err().map(|error| error.to_string());
            return Ok(told.into_iter().fold(outcome, |outcome, why| outcome.error("worker", STAGE_OUT, why)));
        }
        closed.map_err(|error| with_usage(JobOutcome::failed("worker", STAGE_OUT, error.to_string()), ended))?;
        tokio::select! {
            published = Box::pin(stage.publish(job, scratch, private)) => match published {
                Ok(mut outputs) => {
                    outputs.notes.extend(stage.notes().iter().chain(&ended.left).cloned());
                    Ok(if outputs == Outputs::default() { outcome } else { outcome.details(outputs.encode()) })
                }
                Err(_) if job.stop().is_some_and(|stop| stop != Stop::SoftKilled) => Ok(JobOutcome::cancelled()),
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
        sandbox: Option<&Sandbox<'_>>,
        streams: Option<&Streams>,
    ) -> io::Result<Ended> {
        let gpus =
            self.gpus.take(counts::get(&job.counts, GPU)).ok_or_else(|| io::Error::other("too few GPUs are free"))?;
        self.interpreters.make_room(gpus.devices()).await;
        let mut command = stage.command.clone();
        let scratch = sandbox.map(|sandbox| &*sandbox.scratch).or(scratch);
        command.cwd = command.cwd.or_else(|| Some(sandbox?.work.as_ref()?.to_string_lossy().into_owned()));
        environment::add_to(&mut command, job, stage.index(job), scratch, gpus.variables());
        if let Some(image) = &stage.image {
            let runtime =
                self.runtime.as_ref().ok_or_else(|| io::Error::other("this worker has no Apptainer on its PATH"))?;
            let folders = stage.folders_used().into_iter().chain(scratch.map(Path::to_owned));
            command = runtime.wrap(&command, image, folders.collect(), gpus.container_option());
        }
        command.argv.splice(..0, stage.launcher.iter().cloned());
        let [stdout, stderr] = streams.map_or([None; 2], |streams| streams.files.each_ref().map(Option::as_ref));
        let is_evicted = || *self.stopping.borrow() == Stopping::Evicted;
        let mut process = stage
            .output_folders()
            .fold(Process::new(&command), Process::writes_to)
            .replaces_environment(stage.inherits)
            .umask(stage.umask)
            .sandbox(sandbox)
            .prints_to(stdout, stderr)
            .live_output(job.live_output())
            .on_wait(|why| job.set_waits(why))
            .guard(&self.cache.guard)
            .memory(self.memory.watch(job.memory_limit_mib(), &self.cache.guard))
            .hurries_if(&is_evicted)
            .notes_handler(self.is_in_allocation)
            .on_usage(|cpu, kib| job.set_usage(cpu, kib));
        if let Some(time) = job.wall_time {
            process = process.wall_time(time);
        }
        let Some(store) = self.queues.get(&job.queue).and_then(LogStore::of_queue) else {
            return run_leased(process, job, stage).await;
        };
        match Log::create(&store, job, &self.cache).await {
            Ok((log, file)) => {
                let ended = run_leased(process.log(file), job, stage).await;
                log.finish(job).await;
                ended
            }
            Err(error) => {
                tracing::warn!("job {} is running without a log file: {error}", job.id);
                run_leased(process, job, stage).await
            }
        }
    }
}

async fn run_leased(process: Process<'_>, job: &Job, stage: &Stage<'_>) -> io::Result<Ended> {
    let suspension = Suspension::default();
    let stopped = async {
        tokio::select! {
            stop = job.stopped() => stop,
            () = stage.script_replaced() => Stop::Killed,
        }
    };
    tokio::select! {
        biased;
        never = suspend_when_unconfirmed(job, &suspension) => match never {},
        ended = process.suspended_by(suspension.clone()).run(stopped) => ended,
    }
}

/// Closes the files with what a job has printed, and adds their ends to its output.
async fn close_streams(streams: Streams, ended: Option<&mut Ended>) -> moso_data::Result<Vec<ClosedStream>> {
    let others = ended.as_ref().map(|ended| ended.output.clone()).unwrap_or_default();
    let (output, closed) = blocking(move || Ok(streams.close(&others))).await?;
    ended.into_iter().for_each(|ended| ended.output = output.clone());
    closed
}

/// Marks the files of a job that has exited with 0 as its result. Returns `false` if an eviction shows that it was cut
/// short. The job keeps its slot to wait for that only if an earlier result is at stake.
async fn confirm_streams(
    files: Vec<ClosedStream>,
    may_be_cut_short: bool,
    mut stopping: watch::Receiver<Stopping>,
) -> bool {
    let inspect = move || Ok((may_be_cut_short && files.iter().any(ClosedStream::has_previous), files));
    let Ok((must_wait, files)) = blocking(inspect).await else { return false };
    let evicted = stopping.wait_for(|stopping| *stopping == Stopping::Evicted);
    if must_wait && tokio::time::timeout(WITHHELD, evicted).await.is_ok_and(|told| told.is_ok()) {
        return false;
    }
    let _ = tokio::task::spawn_blocking(move || files.into_iter().for_each(ClosedStream::confirm)).await;
    true
}

#[cfg(test)]
mod tests {
    use super::*;
    use moso_data::overwrite::{StreamFile, Writer};

    #[tokio::test]
    async fn an_evicted_rerun_leaves_the_earlier_result() {
        let directory = tempfile::tempdir().unwrap();
        let attempt = || StreamFile::create(&directory.path().join("fit"), &[], Writer::ANYBODY, 7, || true).unwrap();
        attempt().close().unwrap();
        for (stopping, succeeds) in [(Stopping::Evicted, false), (Stopping::Yes, true)] {
            let ((_worker, stopping), files) = (watch::channel(stopping), vec![attempt().close_unconfirmed().unwrap()]);
            assert_eq!(confirm_streams(files, true, stopping).await, succeeds);
            assert_eq!(directory.path().join("fit.previous").exists(), !succeeds);
        }
    }
}
