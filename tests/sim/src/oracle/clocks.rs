//! What must hold in spite of wrong wall clocks (L2).

use crate::Env;
use crate::ensure_that;
use crate::time::{EPOCH_MS, FAR_CODE, FAR_MS};
use crate::violation::Check;
use moso_proto::{Code, JobState, level};
use moso_queue::Machine;
use moso_queue::base::limits::JUMP_MS;
use moso_queue::machine::submission_time_ms;
use moso_queue::records::command::{Command, Reply};

/// Checks the time of an entry, which `machine` is about to apply.
pub fn check_time(env: &mut Env, machine: &Machine, time_ms: u64) -> Check {
    let before_ms = machine.now_ms();
    let jumps = machine.level() == level::LEVEL && time_ms.abs_diff(before_ms) > JUMP_MS;
    ensure_that!("time goes back only by a jump", time_ms >= before_ms || jumps, "{time_ms} after {before_ms}");
    match (jumps, time_ms < before_ms) {
        (true, true) => env.cover.count("clocks: set back"),
        (true, false) => env.cover.count("clocks: leaps"),
        _ => {}
    }
    Ok(())
}

/// The tasks that this command wakes long before their expiry date, with their numbers of closed jobs.
pub fn unexpired(env: &Env, machine: &Machine, command: &Command) -> Vec<(u64, u32)> {
    let Command::Wake { jobs } = command else { return Vec::new() };
    let tasks = jobs.iter().filter_map(|&seq| machine.task(seq));
    let far = tasks.filter(|task| task.expires_at_ms > env.client_wall_ms() + FAR_MS / 2);
    far.map(|task| (task.seq, task.counts[JobState::Closed as usize])).collect()
}

/// Checks a command that `machine` has applied.
pub fn check(env: &Env, machine: &Machine, command: &Command, reply: &Reply, unexpired: &[(u64, u32)]) -> Check {
    if !env.plan.wrong_clocks {
        return Ok(());
    }
    ensure_that!("L2 nothing is deleted early", machine.before_ms(FAR_MS) < EPOCH_MS, "{:?}", machine.jumps());
    for &(seq, closed) in unexpired {
        let now = machine.task(seq).map(|task| task.counts[JobState::Closed as usize]);
        ensure_that!("L2 no task expires early", now == Some(closed), "task {seq}");
    }
    match (command, reply) {
        (Command::TimeOut { code, .. }, _) => ensure_that!("L2 no job times out early", *code != FAR_CODE, ""),
        (Command::Submit(submit), Reply::Refused(refusal)) if refusal.code == Code::SubmissionExpired => {
            let (picked_ms, now_ms) = (submission_time_ms(&submit.submission), env.client_wall_ms());
            let is_fresh = picked_ms > EPOCH_MS + env.plan.faulty_ms && picked_ms + 60_000 > now_ms;
            ensure_that!("L2 right clocks can submit", !is_fresh, "{refusal:?}");
        }
        _ => {}
    }
    Ok(())
}
