//! Jobs with large bodies that wait for so long that the nodes store them and truncate their log entries.

pub(super) mod body;

use moso_client::v1::TaskSpec;
use moso_client::{Client, Job, Submission};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::ops::RangeInclusive;

pub(super) const QUEUE: &str = "chaos-waiting";
const BODY_BYTES: RangeInclusive<usize> = 1_024..=8_192;
const TASK_JOBS: u32 = 4;

/// By job, the id of its submission.
#[derive(Default)]
pub(super) struct Waiting {
    acknowledged: Mutex<BTreeMap<u64, [u8; 16]>>,
    /// According to the leased body. It is `None` if the body was damaged in any attempt.
    leased: Mutex<BTreeMap<u64, Option<[u8; 16]>>>,
}

impl Waiting {
    pub async fn submit(&self, client: &Client, task: TaskSpec) -> moso_client::Result<()> {
        let id = client.submission_id();
        let empty = Submission::new(task).with_id(id);
        let submission = (0..TASK_JOBS).fold(empty, |all, position| all.job(body::make(id, position, BODY_BYTES)));
        let first = client.submit(submission).await?.first_job_id;
        self.acknowledged.lock().extend((first..first + u64::from(TASK_JOBS)).map(|job| (job, id)));
        Ok(())
    }

    pub fn on_lease(&self, job: &Job) {
        let id = body::verified(&job.body, job.index, BODY_BYTES);
        self.leased.lock().entry(job.id).and_modify(|known| *known = id.filter(|_| id == *known)).or_insert(id);
    }

    /// The number of jobs that have not been leased yet.
    pub fn left(&self) -> usize {
        let leased = self.leased.lock().len();
        self.acknowledged.lock().len().saturating_sub(leased)
    }

    /// Checks that each acknowledged job was leased with its own body.
    pub fn check(&self) -> anyhow::Result<()> {
        let leased = self.leased.lock();
        for (job, id) in self.acknowledged.lock().iter() {
            let Some(found) = leased.get(job) else { anyhow::bail!("job {job} was acknowledged, but never leased") };
            anyhow::ensure!(*found == Some(*id), "the leased body of job {job} differs from the one submitted");
        }
        Ok(())
    }
}
