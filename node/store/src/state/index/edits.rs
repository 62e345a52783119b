//! Adds and removes entries, and keeps the totals right. Repeating a change has no effect, so commits need not know
//! how far the older records have been indexed.

use super::{IndexKey, KEPT, Total, UNSUCCESSFUL, entry_key, total_key};
use crate::state::batch::ArchiveKey;
use crate::state::{BODY, StateStore};
use bytes::Bytes;
use moso_base::error::Result;
use moso_queue::base::codec::encode_value;
use rocksdb::WriteBatch;
use std::collections::BTreeMap;

pub(super) struct Edits<'a> {
    store: &'a StateStore,
    entries: BTreeMap<Vec<u8>, Option<Bytes>>,
    totals: BTreeMap<Vec<u8>, Total>,
}

impl<'a> Edits<'a> {
    pub fn new(store: &'a StateStore) -> Self {
        Edits { store, entries: BTreeMap::new(), totals: BTreeMap::new() }
    }

    /// `body_bytes`: the size of the record's body, if the store does not have that yet.
    pub fn add_record(&mut self, key: ArchiveKey, record: &Bytes, body_bytes: Option<usize>) -> Result<()> {
        let Some(indexed) = self.store.indexed(key, record)? else { return Ok(()) };
        let at = (indexed.ended_ms, key.2);
        if let Some((group, entry)) = &indexed.unsuccessful {
            self.set(&total_key(UNSUCCESSFUL, group), at, Some(encode_value(entry).into()))?;
        }
        let Some(group) = &indexed.body else { return Ok(()) };
        if let Some(bytes) = if body_bytes.is_some() { body_bytes } else { self.store.body_bytes(key.2)? } {
            self.set(&total_key(KEPT, group), at, Some(encode_value(&(bytes as u64)).into()))?;
        }
        Ok(())
    }

    pub fn remove_record(&mut self, key: ArchiveKey, record: &Bytes) -> Result<()> {
        let Some(indexed) = self.store.indexed(key, record)? else { return Ok(()) };
        let unsuccessful = indexed.unsuccessful.iter().map(|(group, _)| total_key(UNSUCCESSFUL, group));
        let mut groups = unsuccessful.chain(indexed.body.iter().map(|group| total_key(KEPT, group)));
        groups.try_for_each(|group| self.remove(&group, (indexed.ended_ms, key.2)))
    }

    pub fn remove(&mut self, group: &[u8], at: IndexKey) -> Result<()> {
        self.set(group, at, None)
    }

    fn set(&mut self, group: &[u8], at: IndexKey, new: Option<Bytes>) -> Result<()> {
        let (store, key) = (self.store, entry_key(group, at));
        let old = self.entries.get(&key).map_or_else(|| store.keyed(&key), |old| Ok(old.clone()))?;
        if old == new {
            return Ok(());
        }
        let is_body = group[0] == KEPT;
        let bytes =
            |value: &Option<Bytes>| value.as_ref().filter(|_| is_body).map_or(Ok(0), |size| store.decoded::<u64>(size));
        for group in [group].into_iter().chain(is_body.then_some(&[KEPT][..])) {
            let total = self.totals.get(group).map_or_else(|| store.total(group), |total| Ok(*total))?;
            let total = Total {
                entries: (total.entries + u64::from(new.is_some())).saturating_sub(old.is_some().into()),
                bytes: (total.bytes + bytes(&new)?).saturating_sub(bytes(&old)?),
                newest_ms: total.newest_ms.max(at.0),
            };
            self.totals.insert(group.to_vec(), total);
        }
        self.entries.insert(key, new);
        Ok(())
    }

    pub fn write(self, writes: &mut WriteBatch) {
        let totals =
            self.totals.into_iter().map(|(key, total)| (key, (total.entries > 0).then(|| encode_value(&total).into())));
        for (key, value) in totals.chain(self.entries) {
            match value {
                Some(value) => writes.put_cf(self.store.family(BODY), key, value),
                None => writes.delete_cf(self.store.family(BODY), key),
            }
        }
    }
}
