//! Tasks with steps, their effects outside the cluster, and blobs.
//!
//! ```text
//! owner.rs uploader.rs   users: submit, steer, retry and extend tasks; store and delete blobs
//! leader.rs              what leaders do outside the log: follow parents, register, notify, forget
//! reads.rs proposer.rs   what these read in a shard, and how their commands get there, often late or twice
//! ledger.rs              the checks: a record of its own of every task
//! schedules.rs           periodic tasks, with their own client
//! ```

mod leader;
mod ledger;
mod owner;
mod proposer;
mod reads;
mod schedules;
mod uploader;

use super::calls::Client;
pub use ledger::{Ledger, check_followers};
use proposer::Proposer;

/// The clients, with numbers from `first` on.
pub fn clients(first: usize) -> [Box<dyn Client>; 3] {
    [
        Box::new(Proposer::new(first, owner::decide)),
        Box::new(Proposer::new(first + 1, leader::decide)),
        Box::new(Proposer::new(first + 2, uploader::decide)),
    ]
}

/// The client that declares and fires schedules.
pub fn scheduler(number: usize) -> Box<dyn Client> {
    Box::new(Proposer::new(number, schedules::decide))
}
