//! Jobs and tasks in the order in which they ended.

use crate::local_shards::calls::{Ends, ListEnded, View};
use crate::local_shards::query::{Archive, STEP_BYTES, ShardCall, ShardQuery, damaged, on_disk, on_reactor};
use crate::model::views;
use bytes::Bytes;
use moso_base::clock::day_of;
use moso_base::error;
use moso_proto::v1;
use moso_queue::Fault;
use moso_queue::records::ended::EndedTask;
use moso_queue::records::job::EndedJob;
use moso_queue::records::time::Position;
use moso_store::keys::EndedKind;
use moso_store::state::StateStore;

/// Even a small page examines this many ends, because most of them may have been deleted.
const EXAMINED_MIN: usize = 1_000;

/// Returns the view of the job or task that ended at a time, by time and number. `None`: it has been rerun since.
type EndedView<V> = fn(&Archive, u64, u64) -> Result<Option<V>, Fault>;

impl ShardQuery<'_> {
    async fn ends<V: View>(&self, call: ListEnded<V>, view_of: EndedView<V>) -> Result<Ends<V>, Fault> {
        let (from, limit) = ((call.from_ms, call.skip), call.limit);
        let resolve = move |jumps: &moso_queue::records::time::Jumps| (jumps.era(), jumps.resolve(Position(from.0)));
        let (era, start) = on_reactor(self.local, self.shard, move |s| resolve(s.machine.jumps())).await?;
        let from = (start.0, from.1);
        let archive = self.archive()?;
        on_disk(move || {
            let order =
                ends_from(&archive.store, V::KIND, era, start, limit.max(EXAMINED_MIN).saturating_add(from.1 as usize));
            let (mut ends, mut bytes) = (Ends { items: Vec::new(), next: (from.0, 0) }, 0);
            for (position, seq) in order.map_err(error::Error::into_fault)? {
                if ends.items.len() >= limit || bytes >= STEP_BYTES {
                    return Ok(ends);
                }
                let (now, read) = ends.next;
                ends.next = (position, if position == now { read + 1 } else { 1 });
                if position == from.0 && ends.next.1 <= from.1 {
                    continue;
                }
                if let Some(view) = view_of(&archive, Position(position).time_ms(), seq)? {
                    bytes += view.encoded_len();
                    ends.items.push(view);
                }
            }
            ends.next = ends.next.max(from);
            Ok(ends)
        })
        .await
    }
}

/// Positions and numbers of what has ended from a position on, up to the shard's present `era`. About as many as `limit`.
pub fn ends_from(
    store: &StateStore,
    kind: EndedKind,
    era: u16,
    from: Position,
    limit: usize,
) -> error::Result<Vec<(u64, u64)>> {
    let mut found = Vec::new();
    for era in from.era()..=era {
        let (start, end) = (from.max(Position::new(era, 0)), Position::new(era + 1, 0));
        found.extend(store.order_within(kind, day_of(start.time_ms()), start.0..end.0, limit - found.len())?);
        if found.len() >= limit {
            break;
        }
    }
    Ok(found)
}

impl Archive {
    fn record_at(&self, kind: EndedKind, time_ms: u64, seq: u64) -> Result<Option<Bytes>, Fault> {
        let day = day_of(time_ms);
        Ok(self.store.ended(kind, seq, day..=day).map_err(error::Error::into_fault)?.map(|(_, record)| record))
    }

    fn task_ended_at(&self, time_ms: u64, seq: u64) -> Result<Option<v1::TaskView>, Fault> {
        let Some(record) = self.record_at(EndedKind::Task, time_ms, seq)? else { return Ok(None) };
        let ended = EndedTask::decode(seq, record).map_err(damaged)?;
        Ok((ended.task.ended_ms == time_ms).then(|| views::ended_task(self.shard, &ended, &self.meta)))
    }

    fn job_ended_at(&self, time_ms: u64, seq: u64) -> Result<Option<v1::JobView>, Fault> {
        let Some(record) = self.record_at(EndedKind::Job, time_ms, seq)? else { return Ok(None) };
        let ended = EndedJob::decode(seq, record).map_err(damaged)?;
        let view = (ended.ended_ms == time_ms).then(|| views::ended_job(self.shard, &ended, &self.meta));
        Ok(view.map(|view| v1::JobView { details: Bytes::new(), output: Bytes::new(), ..view }))
    }
}

impl ShardCall for ListEnded<v1::JobView> {
    const SHOWS_NAMES: bool = true;

    async fn run(self, asked: ShardQuery<'_>) -> Result<Ends<v1::JobView>, Fault> {
        asked.ends(self, Archive::job_ended_at).await
    }
}

impl ShardCall for ListEnded<v1::TaskView> {
    const SHOWS_NAMES: bool = true;

    async fn run(self, asked: ShardQuery<'_>) -> Result<Ends<v1::TaskView>, Fault> {
        asked.ends(self, Archive::task_ended_at).await
    }
}
