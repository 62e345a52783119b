//! Decides from the end of a job's process how the job has ended.

use crate::host::Stopping;
use crate::process::memory::Excess;
use crate::process::{Cause, Ended};
use bytes::Bytes;
use moso_client::limits::OUTPUT_BYTES_MAX;
use moso_client::{JobOutcome, Stop};
use moso_proto::pilot::error::{OUT_OF_MEMORY, STAGE_OUT, WALL_TIME};
use nix::sys::signal::Signal;
use std::time::Duration;
use tokio::sync::watch;

/// When a signal ends a job, how long to wait for the same signal to reach the worker.
const SAME_SIGNAL: Duration = Duration::from_millis(500);
/// A job that has succeeded waits only for this part of its run time, because its slot is idle meanwhile.
const SAME_SIGNAL_PART: u32 = 200;
const STDERR_SEPARATOR: &str = "\n[moso: the standard error ended as above; some output is omitted here]\n";

/// An outcome, or as `Err` a failure that is not the command's own.
pub(crate) type Attempt = Result<JobOutcome, JobOutcome>;

/// Whether the signal that stops the worker also ended the job, as when systemd stops a service. The job then runs
/// again elsewhere. `ran`: its run time, if a batch system may have sent the signal. The job may have caught it, and its
/// exit code then tells nothing.
pub(crate) async fn ended_with_worker(
    ended: &Ended,
    ran: Option<Duration>,
    mut stopping: watch::Receiver<Stopping>,
) -> bool {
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

pub(crate) fn outcome(ended: &Ended) -> JobOutcome {
    let outcome = match ended.cause {
        Cause::Exited | Cause::Stopped(Stop::SoftKilled) if ended.is_cut => {
            let left = ended.left.as_deref().unwrap_or_default();
            JobOutcome::failed("worker", STAGE_OUT, format!("an output may be truncated: {left}"))
        }
        // A job that was asked to end, and did so successfully, has done its work.
        Cause::Exited | Cause::Stopped(Stop::SoftKilled) if ended.exit_code == 0 => JobOutcome::finished(),
        Cause::Exited if ended.lacked_memory => JobOutcome::failed(
            "worker",
            OUT_OF_MEMORY,
            "killed for a lack of memory",
        )
        .error("exe", ended.exit_code, why(ended)),
        Cause::Exited => failure(ended),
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

pub(crate) fn with_usage(outcome: JobOutcome, ended: &Ended) -> JobOutcome {
    outcome.exit_code(ended.exit_code).output(kept_output(ended)).usage(ended.cpu, ended.memory_peak_kib)
}

fn failure(ended: &Ended) -> JobOutcome {
    let outcome = JobOutcome::failed("exe", ended.exit_code, why(ended));
    match (last_line(&ended.stderr), last_line(&ended.output)) {
        // Some programs warn on the standard error and then print the real cause to the standard output.
        (Some(error), Some(last)) if !last.ends_with(&error) => {
            outcome.error("exe", ended.exit_code, format!("{}: {last} (end of standard output)", ended.exit()))
        }
        _ => outcome,
    }
}

/// How the command ended and its last message, by which people and retry rules tell failures apart.
fn why(ended: &Ended) -> String {
    let last = last_line(&ended.stderr).or_else(|| last_line(&ended.output));
    last.map_or_else(|| ended.exit(), |last| format!("{}: {last}", ended.exit()))
}

fn last_line(output: &[u8]) -> Option<String> {
    String::from_utf8_lossy(output).lines().map(str::trim).rfind(|line| !line.is_empty()).map(str::to_owned)
}

/// The end of the output. If later output has displaced the standard error of a failed job, that is put in front.
fn kept_output(ended: &Ended) -> Bytes {
    let is_displaced = |line: String| !String::from_utf8_lossy(&ended.output).contains(&line);
    if ended.exit_code == 0
        || ended.output.len() < OUTPUT_BYTES_MAX
        || !last_line(&ended.stderr).is_some_and(is_displaced)
    {
        return ended.output.clone();
    }
    let front = [ended.stderr.trim_ascii_end(), STDERR_SEPARATOR.as_bytes()].concat();
    [&front, &ended.output[front.len()..]].concat().into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use moso_client::v1::Outcome;

    fn ended(cause: Cause, exit_code: i32) -> Ended {
        Ended {
            cause,
            exit_code,
            signal: (exit_code > 128).then_some(exit_code - 128),
            output: "printed\nno table\n\n".into(),
            stderr: Bytes::new(),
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

    #[test]
    fn the_standard_error_explains_a_failure_even_if_much_output_follows() {
        let output = "is fine\n".repeat(OUTPUT_BYTES_MAX / 8).into();
        let outcome = outcome(&Ended { output, stderr: "fit.pl:\nnegative mass\n".into(), ..ended(Cause::Exited, 1) });
        let texts: Vec<&str> = outcome.result().errors.iter().map(|error| error.text.as_str()).collect();
        assert_eq!(texts, ["exit code 1: negative mass", "exit code 1: is fine (end of standard output)"]);
        let output = &outcome.result().output;
        assert!(output.starts_with(b"fit.pl:\nnegative mass\n[moso") && output.ends_with(b"is fine\n"), "{output:?}");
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
