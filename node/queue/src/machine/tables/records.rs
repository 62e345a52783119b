//! A table whose records are stored as [rows](crate::records::rows).

use super::Marks;
use crate::base::codec::{decode_value, encode_value};
use crate::base::error::Error;
use crate::base::hash::fingerprint;
use crate::machine::tables::Loading;
use crate::records::effect::Effects;
use crate::records::rows::{Row, Stored};
use std::collections::BTreeMap;

pub(crate) struct Records<T: Stored> {
    records: BTreeMap<T::Key, T>,
    marks: Marks<T::Key>,
}

impl<T: Stored> Default for Records<T> {
    fn default() -> Self {
        Records { records: BTreeMap::new(), marks: Marks::default() }
    }
}

/// Gives read access only, as there is no `DerefMut`.
impl<T: Stored> std::ops::Deref for Records<T> {
    type Target = BTreeMap<T::Key, T>;

    fn deref(&self) -> &Self::Target {
        &self.records
    }
}

impl<T: Stored> Records<T> {
    /// Marks the record for writing.
    pub fn edit(&mut self, key: &T::Key) -> Option<&mut T> {
        let record = self.records.get_mut(key)?;
        self.marks.add(key.clone());
        Some(record)
    }

    /// Adds or replaces a record.
    pub fn insert(&mut self, record: T) {
        self.marks.add(record.key());
        self.records.insert(record.key(), record);
    }

    pub fn remove(&mut self, key: &T::Key) -> Option<T> {
        let record = self.records.remove(key)?;
        self.marks.add(key.clone());
        Some(record)
    }

    /// Removes records with one change of rows.
    pub fn remove_range(&mut self, keys: std::ops::Range<T::Key>, effects: &mut Effects) {
        let rows = T::row(&keys.start)..T::row(&keys.end);
        if keys.start < keys.end && self.records.extract_if(keys, |_, _| true).count() > 0 {
            effects.rows.push(Row::DeleteRange(rows));
        }
    }

    pub fn load(&mut self, row: &[u8], value: &[u8], _: Loading) -> Result<T::Key, Error> {
        let record: T = decode_value(value, T::WHAT)?;
        let key = record.key();
        if T::row(&key) != row {
            return Err(Error::Damaged { what: T::WHAT, at: 0 });
        }
        self.records.insert(key.clone(), record);
        Ok(key)
    }

    #[inline]
    pub fn take_marks(&mut self, effects: &mut Effects) {
        if self.marks.0.is_empty() {
            return;
        }
        self.marks.0.sort_unstable();
        self.marks.0.dedup();
        effects.rows.extend(self.marks.0.drain(..).map(|key| match self.records.get(&key) {
            Some(record) => Row::Put(T::row(&key), encode_value(record).into()),
            None => Row::Delete(T::row(&key)),
        }));
    }

    /// 0 if the table is empty.
    pub fn digest(&self) -> u64 {
        self.records.values().fold(0, |sum, record| sum.wrapping_add(fingerprint(0, &encode_value(record))))
    }
}
