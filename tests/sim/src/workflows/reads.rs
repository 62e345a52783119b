//! What a leader reads about workflows and blobs, from the newest committed state.

use crate::oracle::Oracle;
use moso_queue::base::codec::decode_value;
use moso_queue::records::blob::Blob;
use moso_queue::records::ended::EndedTask;
use moso_queue::records::notice::Notices;
use moso_queue::records::rows;

impl Oracle {
    /// The workflow that has this step, live or ended, as a leader puts it into a command.
    pub fn workflow(&self, step: u64) -> Option<EndedTask> {
        if let Some(steps) = self.machine().steps(step) {
            return Some(self.machine().record_of(steps.work));
        }
        let (_, record) = self.rows().range(rows::ended_workflow(0)..=rows::ended_workflow(step)).next_back()?;
        let mut ended = EndedTask::decode(step, record.clone()).expect("it was written by a machine");
        ended.workflow.as_mut()?.notices = self.notices(ended.task.seq);
        Some(ended).filter(|ended| ended.parts().any(|(part, _)| part.seq == step))
    }

    /// The notifications of a task, from memory or else from their row.
    pub fn notices(&self, task: u64) -> Option<Notices> {
        let stored = || decode_value(self.rows().get(&rows::ended_notices(task))?, "notifications").ok();
        self.machine().notices(task).cloned().or_else(stored)
    }

    pub fn blobs(&self) -> impl Iterator<Item = Blob> {
        let rows = self.rows().range(rows::blob("")..rows::blob_by_expiry(0, ""));
        rows.map(|(_, row)| decode_value(row, "blob").expect("it was written by a machine"))
    }

    /// Whether all chunks of a blob are there.
    pub fn is_whole(&self, blob: &Blob) -> bool {
        (0..blob.chunks()).all(|n| self.rows().contains_key(&rows::chunk(&blob.content, n)))
    }
}
