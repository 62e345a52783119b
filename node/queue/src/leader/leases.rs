//! Decides which of the jobs that were picked for a worker are leased, and sums up what leased jobs use.

use super::ready_jobs::{ready_records, unmade};
use crate::dispatch::caps::Capped;
use crate::dispatch::pick::{LeaseFilter, Preferences, Recipient, lease_ms};
use crate::dispatch::quotas::ShardQuotas;
use crate::dispatch::ready::Popped;
use crate::dispatch::usage::{Claimant, InUse, Usage};
use crate::meta::MetaView;
use crate::{ClassKey, Machine, Task};
use moso_proto::JobState;
use moso_proto::v1::Resources;
use std::collections::BTreeSet;

/// Grants those of the picked jobs that the recipient can run at the same time and that the shard's quotas allow.
pub fn grant(
    machine: &Machine,
    picked: Vec<Popped>,
    to: &Recipient,
    quotas: &mut ShardQuotas,
    meta: &MetaView,
    now_ms: u64,
) -> Grant {
    let (fitting, left) =
        if to.spare_only { with_spare_attempt(machine, picked) } else { within_total(machine, picked, to) };
    let mut grant = within_caps(machine, &fitting, to.queue, quotas, meta, now_ms);
    grant.over.extend(left);
    grant
}

/// The lease duration for these jobs, in a queue whose duration is `queues_ms`.
pub fn ttl_ms(machine: &Machine, popped: &[Popped], queues_ms: u32) -> u32 {
    let task = popped.first().and_then(|job| machine.task_of(job.seq));
    task.map_or(queues_ms, |task| lease_ms(&task.body_type, queues_ms))
}

/// Splits jobs into those that have another attempt if one fails without their fault, and the rest.
fn with_spare_attempt(machine: &Machine, popped: Vec<Popped>) -> (Vec<Popped>, Vec<Popped>) {
    popped.into_iter().partition(|job| {
        let Some(task) = machine.task_of(job.seq) else { return true };
        task.retry.max_attempts > 1 && machine.job(job.seq).is_none_or(|job| job.attempt + 1 < job.last_attempt)
    })
}

/// Splits jobs into those that the recipient can run at once, and the rest.
fn within_total(machine: &Machine, popped: Vec<Popped>, to: &Recipient) -> (Vec<Popped>, Vec<Popped>) {
    if to.total == Resources::default() && to.counts.is_empty() {
        return (popped, Vec::new());
    }
    let mut room = to.room();
    popped.into_iter().partition(|job| machine.classes().find(job.class).is_none_or(|class| room.take(&class.key)))
}

/// Jobs that were taken from the ready index.
#[derive(Default)]
pub struct Grant {
    pub allowed: Vec<Popped>,
    /// Jobs that must go back to the index.
    pub over: Vec<Popped>,
    /// What was charged to the shard's quotas.
    pub taken: Vec<(Capped, u64)>,
    /// A cap whose quota is used up.
    pub short: Option<Capped>,
}

/// Admits jobs as far as the quotas of their caps allow. `queue`: where they will run; 0: in their own queue.
fn within_caps(
    machine: &Machine,
    popped: &[Popped],
    queue: u32,
    quotas: &mut ShardQuotas,
    meta: &MetaView,
    now_ms: u64,
) -> Grant {
    let mut grant = Grant::default();
    for jobs in popped.chunk_by(|a, b| a.class == b.class) {
        let mut count = jobs.len() as u64;
        let class = machine.classes().find(jobs[0].class).map(|class| &class.key);
        let at = |class: &ClassKey| if queue == 0 { class.queue } else { queue };
        let caps = class.map(|class| Capped::of(at(class), class, meta)).unwrap_or_default();
        let (width, mut short) = (|capped: &Capped| class.map_or(1, |class| capped.cost(class) as u32), None);
        for (capped, cap) in &caps {
            let free = match capped {
                Capped::Cores(_) | Capped::Gpus(_) => {
                    quotas.free_of_width((capped, *cap), width(capped), now_ms, || used_of(machine, capped))
                }
                _ => quotas.free(capped, *cap, now_ms, || used_of(machine, capped).0),
            };
            if free < count {
                (count, short) = (free, Some((capped, *cap)));
            }
        }
        if let Some(class) = class.filter(|_| count > 0) {
            caps.iter().for_each(|(capped, _)| quotas.take(capped, count, capped.cost(class), now_ms));
            grant.taken.extend(caps.iter().map(|(capped, _)| (capped.clone(), count * capped.cost(class))));
        }
        grant.short = short.map(|short| quotas.refused(short, width(short.0), now_ms)).or(grant.short.take());
        if count == 0 && grant.allowed.is_empty() {
            // The first job has its turn, so the caller tries to collect quota for it before any other job starts.
            return Grant { over: popped.to_vec(), ..grant };
        }
        let (allowed, over) = jobs.split_at(count as usize);
        grant.allowed.extend(allowed);
        grant.over.extend(over);
    }
    grant
}

/// How much of a cap the leased jobs use, and the widths of the ready ones that count towards it.
pub fn used_of(machine: &Machine, capped: &Capped) -> (u64, BTreeSet<u32>) {
    let (capped, mut used, mut ready) = (capped.split().0, 0, BTreeSet::new());
    for (_, class) in machine.classes().iter().filter(|(_, class)| capped.counts(&class.key)) {
        used += class.leased() * capped.cost(&class.key);
        ready.extend((class.ready() > 0).then(|| capped.cost(&class.key) as u32));
    }
    (used, ready)
}

/// Ready jobs of the wanted task that fit the worker, regardless of their order.
pub fn pick_from_task(
    machine: &Machine,
    filter: &LeaseFilter,
    preferences: &dyn Preferences,
    now_ms: u64,
) -> Vec<Popped> {
    let has_ready = |step: &Task| step.counts[JobState::Activated as usize] > 0;
    let task = filter.task.and_then(|task| machine.records_of(task).find(|step| has_ready(step)));
    let Some(task) = task.filter(|task| !filter.withheld.contains(task.seq)) else { return Vec::new() };
    let fits = |class, ready_ms: u64| {
        let class = &machine.classes().get(class).key;
        let has_waited = |wait_ms| now_ms.saturating_sub(ready_ms) >= wait_ms;
        let is_left = || filter.better(class, preferences).is_some_and(|better| !has_waited(better.wait_ms));
        filter.sources.contains(&class.queue) && filter.fits(class) && !is_left()
    };
    let records = ready_records(machine, &task).filter(|job| fits(job.class, job.ready_ms)).take(filter.max);
    let mut out: Vec<_> = records.map(|job| Popped::new(job.seq, job.class, job.priority)).collect();
    if task.rest_state == JobState::Activated {
        let fitting: Vec<bool> =
            task.classes().map(|class| fits(class, task.created_ms.max(task.not_before_ms))).collect();
        let positions = task.rest_from(0).filter(|(group, _)| fitting[*group]).flat_map(|(_, jobs)| jobs);
        out.extend(positions.take(filter.max - out.len()).map(|position| unmade(&task, position)));
    }
    out
}

/// Resources used by a shard's leased jobs, and the number of live jobs of each user and group with a cap on them.
pub fn usage(machine: &Machine, meta: &MetaView) -> Usage {
    let mut sum = Usage::default();
    let counts_live = meta.caps_live_jobs();
    for (_, class) in machine.classes().iter() {
        let leased = class.leased();
        let group = (leased > 0 || counts_live).then(|| meta.group_name(&class.key.group)).flatten();
        let people = || [&*class.key.owner].into_iter().chain(group.as_deref());
        if leased > 0 {
            *sum.queue_leased.entry(class.key.queue).or_default() += leased;
            let used = InUse::of(&class.key, leased);
            *sum.share_cores.entry(class.key.share).or_default() += used.cost(meta);
            *sum.claims.entry((class.key.queue, Claimant::of(&class.key))).or_default() += used.cost(meta);
            people().for_each(|name| sum.add_leased(name, used));
            class.key.requirements().limit_keys().for_each(|key| sum.add_leased(key, used));
        }
        for name in people().filter(|name| counts_live && meta.user(name).max_live > 0) {
            let live: u64 = class.counts.iter().map(|&jobs| u64::from(jobs)).sum();
            *sum.user_live.entry(name.to_owned()).or_default() += live;
        }
    }
    sum
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Effects;
    use crate::dispatch::caps::QuotaCall;
    use crate::meta::example::view;
    use crate::records::command::{Command, EntryBuilder, Submit, SubmitJob};
    use moso_proto::ShardId;

    /// Ten jobs of each owner, all ready.
    fn submitted(owners: &[&str], body_type: &str) -> (Machine, Vec<Popped>) {
        let mut machine = Machine::new(ShardId(1));
        for (n, &owner) in owners.iter().enumerate() {
            let class = ClassKey { queue: 1, cores: 2, owner: owner.into(), ..ClassKey::default() };
            let mut submission = [n as u8; 16];
            submission[..6].fill(0);
            let (jobs, body_type) = (vec![SubmitJob::default(); 10], body_type.into());
            let mut entry = EntryBuilder::default();
            entry.push_command(&Command::Submit(Box::new(Submit {
                submission,
                class,
                jobs,
                body_type,
                ..Submit::default()
            })));
            machine.apply(entry.finish(1), &mut Effects::default(), &mut Vec::new()).unwrap();
        }
        let popped = machine.jobs().from(0).map(|j| Popped::new(j.seq, j.class, j.priority));
        let popped = popped.collect();
        (machine, popped)
    }

    #[test]
    fn pilots_have_long_leases_unless_the_queue_says_otherwise() {
        for (body_type, queues, expected) in
            [("panda", 60_000, moso_proto::pilot::LEASE_MS), ("panda", 300_000, 300_000), ("shell", 60_000, 60_000)]
        {
            let (machine, popped) = submitted(&["ann"], body_type);
            assert_eq!(ttl_ms(&machine, &popped, queues), expected, "{body_type} {queues}");
            assert_eq!(ttl_ms(&machine, &[], queues), queues);
        }
    }

    #[test]
    fn one_request_gets_no_more_than_caps_and_worker_allow_together() {
        let (machine, popped) = submitted(&["ann", "bob"], "");
        assert_eq!(popped.len(), 20);
        let (meta, ann) = (view(1, &[("user", "ann", r#"{"max_running":5}"#)]), Capped::User("ann".to_owned()));
        let mut quotas = ShardQuotas::default();
        for size in [None, Some(2)] {
            quotas.collect(&QuotaCall { capped: ann.clone(), cap: 5, ticket: (1, 1), size }, 0, Default::default());
        }
        let grant = within_caps(&machine, &popped, 0, &mut quotas, &meta, 1);
        let of = |jobs: &[Popped], owner: &str| {
            jobs.iter().filter(|j| *machine.classes().get(j.class).key.owner == *owner).count()
        };
        assert_eq!((of(&grant.allowed, "ann"), of(&grant.allowed, "bob")), (2, 10));
        assert_eq!((of(&grant.over, "ann"), grant.over.len()), (8, 8));
        assert_eq!((grant.taken, grant.short), (vec![(ann.clone(), 2)], Some(ann)));

        let total = Resources { cores: 5, ..Resources::default() };
        let (fitting, rest) = within_total(&machine, popped, &Recipient { total, ..Recipient::default() });
        assert_eq!((fitting.len(), rest.len()), (2, 18));
    }
}
