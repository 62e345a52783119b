//! Stores and deletes blobs, within their owners' quotas.

use super::Machine;
use crate::base::codec::encode_value;
use crate::base::error::Refusal;
use crate::records::blob::{Blob, BlobChange, Rounds};
use crate::records::command::Reply;
use crate::records::effect::Effects;
use crate::records::rows::{self, Row};
use moso_proto::Code;

impl Machine {
    pub fn blob_rounds(&self) -> Rounds {
        self.counters().blob_rounds
    }

    pub(super) fn change_blobs(&mut self, change: BlobChange, effects: &mut Effects) -> Reply {
        if let Err(refusal) = self.check_blobs(&change) {
            return Reply::Refused(refusal);
        }
        let BlobChange { mut remove, mut add, chunk, .. } = change;
        // A chunk names its upload only to be refused once that is gone. It must not disturb the other chunks.
        if remove == add.as_slice() {
            (remove, add) = Default::default();
        }
        self.replace_blobs(&remove, add.as_ref(), effects);
        effects.rows.extend(chunk.map(|(content, n, bytes)| Row::Put(rows::chunk(&content, n), bytes)));
        Reply::Done
    }

    /// Changes a state in a backup, outside the log and regardless of quotas. Returns the rows to write, apart from the
    /// new blob's chunks.
    pub fn add_backed_up_blob(&mut self, remove: &[Blob], add: &Blob) -> Vec<Row> {
        let mut effects = Effects::default();
        self.replace_blobs(remove, Some(add), &mut effects);
        self.usage.take_marks(&mut effects);
        self.counters.take_marks(&mut effects);
        effects.rows
    }

    fn replace_blobs(&mut self, remove: &[Blob], add: Option<&Blob>, effects: &mut Effects) {
        for old in remove {
            self.file_blob(old, false, effects);
            if old.bytes > 0 && add.is_none_or(|new| new.content != old.content) {
                effects.rows.push(match old.chunks() {
                    1 => Row::Delete(rows::chunk(&old.content, 0)),
                    chunks => Row::DeleteRange(rows::chunk(&old.content, 0)..rows::chunk(&old.content, chunks)),
                });
            }
        }
        add.into_iter().for_each(|new| self.file_blob(new, true, effects));
    }

    fn check_blobs(&self, BlobChange { rounds, remove, add, chunk, quota_bytes }: &BlobChange) -> Result<(), Refusal> {
        let current = self.blob_rounds();
        if remove.iter().chain(add).any(|blob| rounds[blob.set()] != current[blob.set()]) {
            return Err(Refusal::new(
                Code::VersionMismatch,
                "a file may have been changed by another request: try again",
            ));
        }
        chunk.iter().try_for_each(|(content, ..)| self.check_id(content))?;
        let Some(new) = add else { return Ok(()) };
        let own = remove.iter().filter(|old| old.owner == new.owner);
        let more = new.counted_bytes().saturating_sub(own.map(Blob::counted_bytes).fold(0, u64::saturating_add));
        let kept = self.usage.get(&new.owner).map_or(0, |usage| usage.blob_bytes);
        if more == 0 || kept.saturating_add(more) <= *quota_bytes {
            return Ok(());
        }
        let text = format!(
            "user {} has {kept} bytes of files in this shard, and {more} more would exceed the maximum of \
             {quota_bytes}: wait until old ones expire, or ask an operator to raise user_files_mib",
            new.owner
        );
        Err(Refusal::new(Code::FileQuota, text))
    }

    /// Adds or removes a blob's description.
    fn file_blob(&mut self, blob: &Blob, add: bool, effects: &mut Effects) {
        let key = rows::blob(&blob.name);
        effects.rows.push(if add { Row::Put(key, encode_value(blob).into()) } else { Row::Delete(key) });
        effects.rows.push(Row::index(rows::blob_by_expiry(blob.expires_ms, &blob.name), add));
        if blob.task > 0 {
            effects.rows.push(Row::index(rows::blob_by_task(blob.task, &blob.name), add));
        }
        let change = if add { u64::saturating_add } else { u64::saturating_sub };
        self.change_usage(&blob.owner, |usage| usage.blob_bytes = change(usage.blob_bytes, blob.counted_bytes()));
        self.change_counters(|counters| {
            let round = &mut counters.blob_rounds[blob.set()];
            *round = round.wrapping_add(1);
        });
    }
}
