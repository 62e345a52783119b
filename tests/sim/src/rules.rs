//! The state changes that each command may make: the life cycle of a job, specified independently of the machine.

use moso_proto::JobState::{self, *};
use moso_queue::records::command::{Action, Command};

/// Whether the command may change a job's state like this. `from` is `None` for a new job.
pub fn allowed(command: &Command, from: Option<JobState>, to: JobState) -> bool {
    if from.is_some_and(JobState::is_final) {
        let retry = matches!(command, Command::Retry(_) | Command::RetryAll { .. })
            && (from != Some(Finished) || remakes(command));
        return retry && matches!(to, Waiting | Defined | Activated);
    }
    let leased = from.is_some_and(JobState::is_leased);
    let parked = matches!(from, Some(Waiting | Defined | Throttled | Activated));
    let consequence = is_consequence(from, to);
    match command {
        Command::Submit(_) | Command::SubmitUnlessWaiting(_) | Command::SubmitAtHome(_) | Command::SubmitAll(_) => {
            from.is_none() && matches!(to, Waiting | Defined | Activated)
        }
        Command::Lease { .. } => matches!(from, None | Some(Activated)) && to == Sent,
        Command::Phase { .. } => matches!((from, to), (Some(Sent), Starting) | (Some(Sent | Starting), Running)),
        Command::Results { .. } => {
            consequence
                || (leased && (lost(to) || to == Finished))
                || (parked && from != Some(Waiting) && to == Finished)
        }
        Command::Expire { .. } | Command::Unheld { .. } => consequence || (leased && lost(to)),
        Command::Wake { .. } => consequence || matches!((from, to), (Some(Defined), Activated)),
        Command::TimeOut { fail, .. } => {
            consequence
                || (*fail && leased && lost(to))
                || (!*fail && (leased || parked || from.is_none()) && matches!(to, Closed | Cancelled))
        }
        Command::Act { action, .. } => consequence || acted(action, from, to) || (from.is_none() && !to.is_final()),
        // Array jobs that ended without a record get one.
        Command::Retry(_) | Command::RetryAll { .. } => from.is_none() && matches!(to, Waiting | Defined | Activated),
        Command::Plan { .. } => {
            consequence || (from.is_none() && matches!(to, Waiting | Defined | Throttled | Activated))
        }
        Command::Retention(_) | Command::Home(_) => false,
        Command::Prune { .. } | Command::Progress(_) | Command::Level(_) | Command::Extend(_) => false,
        Command::SubmitWorkflow(_) | Command::Update(_) | Command::Blobs(_) | Command::Schedule(_) => false,
    }
}

/// Whether the command asks for finished jobs of a step to run again.
pub fn remakes(command: &Command) -> bool {
    matches!(command, Command::Retry(retry) if !retry.outputs.is_empty())
}

fn is_revision(command: &Command) -> bool {
    matches!(command, Command::Retry(retry) if retry.amend.as_ref().is_some_and(|amend| amend.revision.is_some()))
}

/// The end of a job may release, hold or close others of its task.
fn is_consequence(from: Option<JobState>, to: JobState) -> bool {
    matches!(
        (from, to),
        (Some(Waiting), Defined | Activated)
            | (Some(Waiting | Defined | Activated), Throttled)
            | (Some(Waiting | Defined | Throttled | Activated), Closed)
    )
}

/// What may happen to the job of a step besides, because any command can end or open a step: scouts get their records,
/// and a job that runs again is closed at once if an earlier step has failed.
pub fn allowed_in_step(command: &Command, from: Option<JobState>, to: JobState) -> bool {
    match from {
        None => matches!(to, Waiting | Defined | Throttled | Activated | Closed),
        Some(Failed | Cancelled | Closed) => {
            matches!(command, Command::Retry(_) | Command::RetryAll { .. }) && to == Closed
        }
        Some(Finished) => remakes(command) && to == Closed,
        // No job starts while the build runs again, neither one that was ready nor one that has lost its attempt.
        Some(Defined | Activated) if to == Waiting => is_revision(command),
        Some(from) if from.is_leased() && to == Waiting => allowed(command, Some(from), Activated),
        // A watch that is told to stop looks at once.
        Some(Defined) if matches!(command, Command::Retry(retry) if retry.amend.as_ref().is_some_and(|amend| amend.ends_watch)) => {
            to == Activated || is_consequence(from, to)
        }
        _ => is_consequence(from, to),
    }
}

/// Whether a lost attempt may lead to this state; closed only if the task has failed or was finished in the meantime.
fn lost(to: JobState) -> bool {
    matches!(to, Activated | Defined | Throttled | Failed | Cancelled | Closed)
}

fn acted(action: &Action, from: Option<JobState>, to: JobState) -> bool {
    let leased = from.is_some_and(JobState::is_leased);
    match action {
        Action::Kill(_) if leased => to == Cancelled,
        Action::Kill(_) | Action::Finish(_) => !leased && matches!(to, Cancelled | Closed),
        Action::Hold(_) => matches!(from, None | Some(Waiting | Defined | Activated)) && to == Throttled,
        Action::Release | Action::StartNow => {
            matches!(from, None | Some(Waiting | Throttled | Defined)) && matches!(to, Waiting | Defined | Activated)
        }
        Action::ReleaseHeld | Action::Resume => {
            matches!(from, None | Some(Throttled)) && matches!(to, Waiting | Defined | Activated)
        }
        Action::Reschedule(_) => matches!(from, None | Some(Defined | Activated)) && matches!(to, Defined | Activated),
        Action::Retry(_) => matches!((from, to), (Some(Defined), Activated)),
        Action::Priority(_) | Action::Move(_) => false,
    }
}
