//! Schedules: their owner, and the leader that fires them.
//!
//! Once the faults have ended, the owner removes a schedule only after it has fired again, and a run ends only when no
//! schedule is left. So a schedule that a failover or a wrong clock has silenced fails the run.

use crate::Env;
use crate::objects::{QUEUE_NAMES, USUAL, WITH_BAN};
use crate::submitter::pick;
use crate::time::EPOCH_MS;
use crate::watch::Watch;
use moso_proto::v1;
use moso_queue::leader::admission::{Facts, Rejection};
use moso_queue::leader::rights::Principal;
use moso_queue::leader::schedules::{self, Decision, Firing};
use moso_queue::meta::MetaView;
use moso_queue::records::schedule::{Change, ScheduleKey};
use moso_queue::{Command, Fault, Machine};

/// Names and cron expressions.
const SCHEDULES: [(&str, &str); 2] = [("fast", "* * * * * *"), ("slow", "*/5 * * * * *")];

pub fn decide(env: &mut Env, watch: &mut Watch, shard: u16) -> Vec<Command> {
    let machine = watch.oracle(shard).machine();
    // The node that decides need not have the clock of the node that stamps the entry.
    let wall_ms = if env.once_in(2) { env.client_wall_ms() } else { machine.now_ms() + env.within((0, 2_000)) };
    let meta: &MetaView = if !env.calm && env.once_in(8) { &WITH_BAN } else { &USUAL };
    let advances = schedules::due(machine, wall_ms).map(|due| match due.decide() {
        Decision::Propose(command) => command,
        Decision::Fire(firing) => firing.command(admit(&firing, meta, wall_ms)),
    });
    advances.chain(if env.calm { wind_up(env, machine) } else { Vec::from_iter(steer(env, machine)) }).collect()
}

fn admit(firing: &Firing, meta: &MetaView, now_ms: u64) -> Result<Command, Fault> {
    let who = &schedules::submitter(&firing.schedule, meta, now_ms)?;
    schedules::admit_scheduled(firing.task()?, Facts { who, meta, now_ms }).map_err(|why| match why {
        Rejection::Unfit(fault) => fault,
        Rejection::Denied(denied) => denied.fault,
    })
}

fn steer(env: &mut Env, machine: &Machine) -> Option<Command> {
    let (name, cron) = *pick(env, &SCHEDULES);
    let key = ScheduleKey::new("ann", name);
    let change = match (machine.schedule(&key), env.within((0, 19))) {
        (None, _) | (_, 0..=1) => declare(env, name, cron),
        (Some(schedule), _) if schedule.paused => Change::Resume,
        (_, 2) => Change::Pause,
        (_, 3) => Change::Remove,
        _ => return None,
    };
    Some(schedules::command(key, change))
}

fn declare(env: &mut Env, name: &str, cron: &str) -> Change {
    let queue = (*pick(env, &QUEUE_NAMES)).into();
    let task = Some(v1::TaskSpec { queue, body_type: "text".into(), body: "array".into(), ..Default::default() });
    let work = Some(v1::SubmitRequest { task, array: 1, ..Default::default() });
    let spec = v1::ScheduleSpec {
        name: name.into(),
        cron: cron.into(),
        overlap: env.once_in(2).into(),
        missed: env.once_in(2).into(),
        task: work,
        ..Default::default()
    };
    let who = Principal { user: "ann".into(), submitter: true, ..Principal::default() };
    Change::Put(schedules::define(spec, &who, EPOCH_MS).expect("the schedule is valid").1)
}

fn wind_up(env: &Env, machine: &Machine) -> Vec<Command> {
    // Until the clocks are corrected, a period that fired during the faults may look like a later one.
    let since_calm = machine.now_ms().saturating_sub(env.now_ms.saturating_sub(env.plan.faulty_ms))..=machine.now_ms();
    let changes = machine.schedules().filter_map(|schedule| {
        let change = match schedule.paused {
            true => Change::Resume,
            false => since_calm.contains(&schedule.last_period_ms).then_some(Change::Remove)?,
        };
        Some(schedules::command(schedule.key.clone(), change))
    });
    changes.collect()
}
