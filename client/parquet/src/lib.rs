//! The files of moso's history. Nodes write them with this crate, and `moso-history` finds and copies them; programs
//! that ask questions use that one.
//!
//! ```text
//! day=2030-01-31/
//!   part-000017-9f3a01c2.parquet     rows of any shards; never changes
//!   part-000017-9f3a01c2-r1.parquet  replaces that file, without the rows of retried jobs; likewise for the next
//!   merged-000001-000016.parquet     the rows of the parts with these numbers; never changes
//!   shard-7.parquet                  rows of one shard; replaced as a whole
//!   merging-5be0c1d4.parquet         no Parquet: files are being replaced
//!   .5be0c1d4.unfinished-2           node 2 writes this file
//!   .5be0c1d4.claim                  this file is about to get its name
//!   _attempts/                       the same kinds of files, with a row for each attempt, named `*.attempts`
//!   _retried/                        the same, with the rows that no longer count as jobs, named `*.retried`
//! ```
//!
//! **The files are the only record of what is written.** A job's id, its attempt and the time of the end name a row, and a writer
//! adds the rows that no file of the day has. So it may be given any row any number of times, by any number of nodes,
//! and nothing depends on a clock, a term or a cursor that a restore could make wrong.
//!
//! **Readers with a pattern fail rather than miscount.** They list the files, and open them later, some more than once.
//! While files are only added, that works. But no order of steps moves rows to another file unnoticed: a name that
//! stays shows them twice, one that is emptied hides them, and one that is removed fails the reader. Only the last is
//! not silent, so no name is used again, and a file that nobody can read is there while rows have two places.

#![warn(missing_docs)]

mod access;
pub mod checksum;
mod day;
mod draft;
mod error;
mod file;
mod listing;
mod merge;
mod retried;
mod row;
mod runs;

pub use access::prepare;
pub use day::{Day, Layout, Loss};
pub use draft::tidy;
pub use file::{Pace, Reader};
pub use listing::{Entry, Kind, Listing, days, folders, read_day};
pub use merge::{finish_merge, merge};
pub use retried::{Retried, remove_retried};
pub use row::Row;
