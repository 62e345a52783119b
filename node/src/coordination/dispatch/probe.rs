//! Gives a single job to an excluded queue or machine from time to time, to see whether it works again.

use super::{Dispatcher, LeaseAttempt};
use crate::coordination::exclusions::{follow_probe, probe_every_ms};
use moso_proto::JobId;
use moso_proto::exclusion::{Exclusion, State};
use moso_queue::Fault;
use moso_queue::dispatch::facts::Facts;
use moso_queue::dispatch::query::{LeaseQuery, Probe};
use rand::seq::SliceRandom as _;

/// After this many intervals without a job that can spare an attempt, any job is a probe. Otherwise a place would never
/// come back where all jobs have a single attempt.
const SPARE_INTERVALS: u64 = 10;
/// Maximum shards that are asked for a probe.
const SHARDS_ASKED: usize = 3;

impl Dispatcher {
    pub(super) async fn probe(
        &self,
        query: LeaseQuery,
        name: &str,
        exclusion: &Exclusion,
        facts: &Facts,
        attempt: &mut LeaseAttempt,
    ) -> Result<(), Fault> {
        let node_state = self.node_state();
        let mut candidates = Vec::new();
        self.each_hint(query.queue, facts, |shard, _, _| candidates.push(shard));
        // The work is for others, who must be woken instead.
        attempt.unfit |= !candidates.is_empty();
        let (now_ms, every_ms) = (node_state.clock.mono_ms(), probe_every_ms(exclusion, &node_state.meta));
        let is_probed = exclusion.state == State::Failing && query.task.is_none() && !candidates.is_empty();
        let Some(last_ms) =
            is_probed.then(|| node_state.dispatch.places().claim_probe(name, now_ms, every_ms)).flatten()
        else {
            return Ok(());
        };
        let probe = if now_ms - last_ms < SPARE_INTERVALS * every_ms { Probe::Spare } else { Probe::Any };
        let query = LeaseQuery { max: 1, probe: Some(probe), ..query };
        candidates.shuffle(&mut rand::rng());
        for shard in candidates.into_iter().take(SHARDS_ASKED) {
            if attempt.found(self.ask_shard(shard, query.clone(), facts).await.map(|(leases, _)| leases))? {
                let lease = &attempt.leased.leases[0];
                follow_probe(&self.router, name, exclusion, JobId(lease.job_id), lease.attempt);
                return Ok(());
            }
        }
        node_state.dispatch.places().probed(name.to_owned(), last_ms);
        Ok(())
    }
}
