//! A shard's leader. Its commands are committed at once.

use moso_proto::ShardId;
use moso_queue::dispatch::caps::{Capped, QuotaCall, ShardQuota};
use moso_queue::dispatch::facts::Facts;
use moso_queue::dispatch::hints::QueueHint;
use moso_queue::dispatch::pick::{LeaseFilter, Preferences};
use moso_queue::dispatch::query::{Findings, LeaseQuery};
use moso_queue::dispatch::quotas::ShardQuotas;
use moso_queue::dispatch::view::ShardView;
use moso_queue::leader::leases::{grant, used_of};
use moso_queue::leader::ready_jobs::ReadyJobs;
use moso_queue::records::command::EntryBuilder;
use moso_queue::{Command, Effects, Machine, Reply};

pub struct Shard {
    pub machine: Machine,
    pub ready: ReadyJobs,
    view: ShardView,
    quotas: ShardQuotas,
    /// The other nodes' hints are outdated.
    pub has_changed: bool,
}

impl Shard {
    pub fn new(index: usize, now_ms: u64) -> Self {
        let machine = Machine::new(ShardId(index as u16 + 1));
        let mut shard = Shard {
            machine,
            ready: ReadyJobs::default(),
            view: ShardView::default(),
            quotas: ShardQuotas::default(),
            has_changed: false,
        };
        shard.apply(&Command::Level(moso_proto::level::LEVEL), now_ms);
        shard.change_leader(now_ms);
        shard
    }

    pub fn change_leader(&mut self, now_ms: u64) {
        (self.ready, self.has_changed) = (ReadyJobs::new(&self.machine), true);
        self.quotas.begin(now_ms, now_ms);
    }

    pub fn apply(&mut self, command: &Command, now_ms: u64) -> Reply {
        self.apply_together(&[command], now_ms)
    }

    /// Applies the commands as one entry, and returns the reply to the last.
    pub fn apply_together(&mut self, commands: &[&Command], now_ms: u64) -> Reply {
        let (mut entry, mut effects, mut replies) = (EntryBuilder::default(), Effects::default(), Vec::new());
        commands.iter().for_each(|command| entry.push_command(command));
        self.machine.apply(entry.finish(now_ms), &mut effects, &mut replies).unwrap();
        self.ready.take_effects(&self.machine, &effects, &mut Vec::new());
        self.has_changed = true;
        assert!(!replies.iter().any(|reply| matches!(reply, Reply::Refused(_))), "{replies:?}");
        replies.pop().unwrap()
    }

    pub fn hints(&self, queues: impl Iterator<Item = u32>, facts: &Facts) -> Vec<QueueHint> {
        queues.map(|queue| self.view.copy(queue, self.ready.index(), facts)).collect()
    }

    fn quota(&mut self, call: &QuotaCall, now_ms: u64) -> ShardQuota {
        self.quotas.collect(call, now_ms, used_of(&self.machine, &call.capped)).unwrap()
    }
}

/// Answers a query to one of the shards with the leased jobs and their attempts.
pub fn lease(
    shards: &mut [Shard],
    at: usize,
    query: LeaseQuery,
    facts: &Facts,
    preferences: &dyn Preferences,
) -> (Vec<(u64, u32)>, Findings) {
    let (mut filter, to) = LeaseFilter::new(query, &facts.meta, facts.wall_ms).unwrap();
    let (mut leased, mut findings) = (Vec::new(), Findings::default());
    while leased.is_empty() {
        let (shard, picked);
        shard = &mut shards[at];
        (picked, findings.passed) = filter.pick(shard.ready.index(), facts, preferences);
        if picked.is_empty() {
            break;
        }
        let granted = grant(&shard.machine, picked, &to, &mut shard.quotas, &facts.meta, facts.mono_ms);
        shard.ready.put_back(&shard.machine, &granted.over);
        let jobs = shard.ready.claim(&mut shard.machine, &granted.allowed);
        if !jobs.is_empty() {
            let (session, ttl_ms, queue) = (to.session, to.ttl_ms, to.queue);
            let command = Command::Lease { session, worker: "w".into(), ttl_ms, request: 0, queue, jobs };
            let Reply::Leased(jobs) = shard.apply(&command, facts.wall_ms) else { panic!("the lease has failed") };
            leased = jobs;
        }
        shard.quotas.settled(&granted.taken);
        if let Some(capped) =
            granted.short.filter(|capped| granted.allowed.is_empty() && !collect(shards, at, capped, facts))
        {
            filter.selection.full.push(capped.clone());
            findings.full.push(capped);
        }
    }
    (leased, Findings { left: Some(shards[at].hints(filter.sources.into_iter(), facts)), ..findings })
}

fn collect(shards: &mut [Shard], at: usize, capped: &Capped, facts: &Facts) -> bool {
    let call =
        QuotaCall { capped: capped.clone(), cap: capped.cap(&facts.meta), ticket: (facts.wall_ms, 1), size: None };
    let mut others: Vec<_> = shards.iter_mut().map(|shard| shard.quota(&call, facts.mono_ms)).collect();
    others.remove(at);
    shards[at].quota(&call.granting_rest(others), facts.mono_ms).free
        >= capped.split().1.map_or(1, |wait| wait.cores.into())
}
