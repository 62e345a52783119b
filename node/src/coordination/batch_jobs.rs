//! Sends the rows about [batch jobs](moso_queue::records::rows::batch) to their shards, and reads them there.

use super::router::Router;
use crate::local_shards::calls::{FindByBatchJob, GetBatchWorkers, PutBatchRows};
use crate::local_shards::query::{BATCH_JOB_ATTEMPTS_MAX, decode_batch_job};
use bytes::Bytes;
use futures::future::try_join_all;
use moso_proto::id::shard_of_name;
use moso_proto::{Code, JobId, v1};
use moso_queue::Fault;
use moso_queue::records::rows::batch::{Key, KnownWorker};
use prost::Message as _;
use std::collections::{BTreeMap, BTreeSet};

/// Maximum number of rows or workers in one call. A row has some KiB at most, so a command stays far below a log entry.
const CALL_ROWS: usize = 200;

impl Router {
    fn shard_of_worker(&self, name: &str) -> u16 {
        shard_of_name("", name, self.node_state.shards.founding()).0
    }

    /// What is known of the workers with these names.
    pub async fn batch_workers(&self, names: BTreeSet<String>) -> Result<BTreeMap<String, KnownWorker>, Fault> {
        let mut by_shard: BTreeMap<u16, Vec<String>> = BTreeMap::new();
        names.into_iter().for_each(|name| by_shard.entry(self.shard_of_worker(&name)).or_default().push(name));
        let ask = |(shard, names): (u16, Vec<String>)| async move {
            let mut known = Vec::with_capacity(names.len());
            for names in names.chunks(CALL_ROWS) {
                let call = GetBatchWorkers { names: names.to_vec() };
                let stored = self.query(shard, &call).await?;
                for (name, (report, attempts)) in names.iter().zip(stored) {
                    let report = report.map(decode_batch_job).transpose()?;
                    known.push((name.clone(), KnownWorker { report, attempts }));
                }
            }
            Ok::<_, Fault>(known)
        };
        Ok(try_join_all(by_shard.into_iter().map(ask)).await?.into_iter().flatten().collect())
    }

    /// Writes rows, and the index by which their jobs are found.
    pub async fn put_batch_jobs(&self, rows: Vec<(Key, v1::BatchJob)>) -> Result<(), Fault> {
        let mut by_shard: BTreeMap<u16, BTreeMap<Key, Bytes>> = BTreeMap::new();
        for (key, value) in rows {
            let shard = match &key {
                Key::Worker(worker) | Key::Took { worker, .. } => self.shard_of_worker(worker),
                Key::Attempt { job, .. } | Key::Named { job, .. } | Key::LostOutput { job, .. } => {
                    JobId(*job).shard().map_or(0, |shard| shard.0)
                }
            };
            let rows = by_shard.entry(shard).or_default();
            if let Key::Attempt { job, .. } = key {
                let names = [value.worker().unwrap_or_default(), value.batch_id.clone(), value.pilot_batch_id.clone()];
                let names = names.into_iter().filter(|name| !name.is_empty());
                rows.extend(names.map(|name| (Key::Named { name: name.into(), job }, Bytes::new())));
            }
            rows.insert(key, value.encode_to_vec().into());
        }
        let put = |(shard, rows): (u16, BTreeMap<Key, Bytes>)| async move {
            let rows = Vec::from_iter(rows);
            for rows in rows.chunks(CALL_ROWS) {
                self.write(shard, &PutBatchRows { rows: rows.to_vec() }).await?;
            }
            Ok::<_, Fault>(())
        };
        try_join_all(by_shard.into_iter().map(put)).await.map(drop)
    }

    /// The jobs with this worker or batch id.
    pub async fn find_by_batch_job(&self, name: &str) -> Result<Vec<u64>, Fault> {
        let (call, mut jobs) = (FindByBatchJob { name: name.to_owned() }, Vec::new());
        for reply in try_join_all(self.node_state.shards.iter().map(|slot| self.query(slot.shard, &call))).await? {
            jobs.extend(reply);
        }
        if jobs.len() > BATCH_JOB_ATTEMPTS_MAX {
            let text = format!(
                "more than {BATCH_JOB_ATTEMPTS_MAX} jobs have run in {name:?}: list the jobs of one task or \
                     queue instead"
            );
            return Err(Fault::new(Code::TooLarge, text));
        }
        Ok(jobs)
    }
}
