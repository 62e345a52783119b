//! Says what a change of queues or time-outs would mean for the live jobs.

use super::demand::{LiveClasses, leased, queues_for};
use super::router::Router;
use crate::local_shards::calls::CountLate;
use futures::future::try_join_all;
use moso_proto::v1::Consequence;
use moso_queue::Fault;
use moso_queue::meta::MetaView;
use moso_shard::jobs::timeouts::Late;
use std::collections::BTreeMap;

/// Numbers of jobs by queue, and by what happens to them.
type Tally = BTreeMap<(u32, String), u64>;

impl Router {
    /// The consequences if the cluster's objects became `after`.
    pub async fn dry_run(&self, before: &MetaView, after: &MetaView) -> Result<Vec<Consequence>, Fault> {
        let mut tally = Tally::new();
        placement(&self.live_classes().await?, (before, after), self.node_state.clock.wall_ms(), &mut tally);
        if before.timeouts() != after.timeouts() {
            let shards = self.node_state.shards.iter().map(|slot| self.late_in(slot.shard, after));
            for ((queue, state, fail), jobs) in try_join_all(shards).await?.into_iter().flatten() {
                let then = match fail {
                    true if state.is_leased() => "their attempts would fail",
                    true => "they would fail",
                    false => "they would be closed",
                };
                *tally.entry((queue, format!("have been {state} for too long: {then}"))).or_default() += jobs;
            }
        }
        let named =
            |((queue, text), jobs)| Some(Consequence { queue: after.queue_by_id(queue)?.name.clone(), jobs, text });
        Ok(tally.into_iter().filter(|(_, jobs)| *jobs > 0).filter_map(named).collect())
    }

    async fn late_in(&self, shard: u16, meta: &MetaView) -> Result<Late, Fault> {
        let (mut all, mut next) = (Late::new(), Some(0));
        while let Some(from) = next {
            let call = CountLate { table: meta.timeouts().clone(), from };
            let late = self.query(shard, &call).await?;
            next = late.next;
            late.counts.into_iter().for_each(|(kind, jobs)| *all.entry(kind).or_default() += jobs);
        }
        Ok(all)
    }
}

fn placement(classes: &LiveClasses, (before, after): (&MetaView, &MetaView), now_ms: u64, tally: &mut Tally) {
    let mut running: BTreeMap<u32, u64> = BTreeMap::new();
    for (class, states) in classes {
        *running.entry(class.queue).or_default() += leased(states);
        let (old, new) = (queues_for(class, before, now_ms), queues_for(class, after, now_ms));
        let text = match (old.is_empty(), new.is_empty()) {
            (false, true) => "are waiting, and no queue would be able to start them",
            (true, false) => "are waiting, and would be able to start again",
            _ if old.iter().any(|queue| !new.contains(queue)) => {
                "are waiting, and would have to run at other queues in their pool"
            }
            _ if old != new => "are waiting, and could start at more queues",
            _ => continue,
        };
        *tally.entry((class.queue, text.to_owned())).or_default() += states.values().sum::<u64>() - leased(states);
    }
    for (queue, jobs) in running {
        let Some((old, new)) = before.queue_by_id(queue).zip(after.queue_by_id(queue)) else { continue };
        let most = new.queue.max_running;
        if old.gives_leases(now_ms) && !new.gives_leases(now_ms) {
            tally.insert((queue, "are running, and would keep running".to_owned()), jobs);
        } else if most != old.queue.max_running && (1..=jobs).contains(&most) {
            tally.insert(
                (
                    queue,
                    format!(
                        "are running, and would keep running; no new job would start \
                 until fewer than {most} are running"
                    ),
                ),
                jobs,
            );
        }
    }
}
