//! Gives a single job to an excluded queue or machine from time to time, to see whether it works again.

use super::choice::{Draw, choose};
use super::{Ask, Dispatcher, Look, SHARDS_ASKED};
use crate::cluster::exclusions::{follow_probe, probe_every_ms};
use crate::model::calls::{LeaseAsk, MoreAsked, Probe};
use moso_proto::JobId;
use moso_proto::exclusion::{Exclusion, State};
use moso_queue::Fault;

/// After this many intervals without a job that can spare an attempt, any job is a probe. Otherwise a place would never
/// come back where all jobs have a single attempt.
const SPARE_INTERVALS: u64 = 10;

impl Dispatcher {
    pub(super) async fn probe(
        &self,
        queue: u32,
        name: &str,
        exclusion: &Exclusion,
        ask: &Ask,
        look: &mut Look,
    ) -> Result<(), Fault> {
        let node_state = self.node_state();
        let mut candidates = self.candidates(&self.sources(queue));
        // The work is for others, who must be woken instead.
        look.unfit |= !candidates.is_empty();
        let (now_ms, every_ms) = (node_state.clock.mono_ms(), probe_every_ms(exclusion, node_state));
        let is_probed = exclusion.state == State::Failing && ask.task.is_none() && !candidates.is_empty();
        let Some(last_ms) = is_probed.then(|| node_state.places.claim_probe(name, now_ms, every_ms)).flatten() else {
            return Ok(());
        };
        let probe = if now_ms - last_ms < SPARE_INTERVALS * every_ms { Probe::Spare } else { Probe::Any };
        let asked = LeaseAsk { max: 1, more: MoreAsked { room: None, probe: Some(probe) }, ..ask.of(queue, false) };
        for _ in 0..SHARDS_ASKED {
            let Some(candidate) = choose(&mut candidates, node_state.node, Draw::Any, 0) else { break };
            if look.found(self.ask_shard(candidate.shard, asked.clone(), ask).await.map(|(leases, _)| leases))? {
                let lease = &look.leased.leases[0];
                follow_probe(&self.router, name, exclusion, JobId(lease.job_id), lease.attempt);
                return Ok(());
            }
        }
        node_state.places.probed(name.to_owned(), last_ms);
        Ok(())
    }
}
