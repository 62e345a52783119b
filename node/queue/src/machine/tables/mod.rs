//! The machine's tables of stored records. Changing a record marks it for writing.
//!
//! A change that is not written makes a restarted replica differ from the others. So the fields of each table are
//! private, and every method that can change a stored field records the mark itself. Only three kinds of method leave
//! none: those for the leader's volatile fields, those for counts that loading recomputes, and those that load a
//! record, which need a `Loading`. The shard record needs no mark, because every write
//! includes it.

mod classes;
mod counters;
mod holders;
mod logged;
mod paged;
mod records;
mod setbacks;
mod slots;
mod submissions;
mod tallies;
mod tasks;

pub use classes::{Class, ClassTable};
pub(crate) use counters::{Counters, QueueUse, Usage};
pub(crate) use holders::Holders;
pub(crate) use logged::Logged;
pub(crate) use records::Records;
pub use setbacks::{FailedStarts, Setbacks};
pub use slots::{Slots, Volatile};
pub(crate) use submissions::{Known, Submissions};
pub use tallies::Tallies;
pub(crate) use tasks::Tasks;

/// Allows adding a record to a table without marking it for writing. Only for records that come from the store.
#[derive(Clone, Copy)]
pub(crate) struct Loading;

/// Keys of the records that the current entry has changed or deleted.
struct Marks<K>(Vec<K>);

impl<K> Default for Marks<K> {
    fn default() -> Self {
        Marks(Vec::new())
    }
}

impl<K: PartialEq> Marks<K> {
    /// A command usually changes one record several times in a row, which needs only one mark.
    #[inline]
    fn add(&mut self, key: K) {
        if self.0.last() != Some(&key) {
            self.0.push(key);
        }
    }

    fn move_to(&mut self, out: &mut Vec<K>) {
        if out.is_empty() {
            std::mem::swap(&mut self.0, out);
        } else {
            out.append(&mut self.0);
        }
    }
}
