//! Tasks with steps, their effects outside the cluster, and blobs.
//!
//! ```text
//! owner.rs uploader.rs   users: submit, steer, retry and extend tasks; store and delete blobs
//! leader.rs              what leaders do outside the log: follow parents, register, notify, forget
//! reads.rs proposer.rs   what these read in a shard, and how their commands get there, often late or twice
//! requests.rs host.rs    retries, amendments and the resumption of downstream tasks, run by the shipped code
//! upstream.rs            the responses to polls of upstream tasks
//! ledger.rs              the checks: a record of its own of every task
//! schedules.rs           periodic tasks, with their own client
//! ```

mod host;
mod leader;
pub mod ledger;
mod owner;
mod proposer;
mod reads;
mod requests;
mod schedules;
mod uploader;
mod upstream;

use super::calls::Client;
pub use ledger::check_followers;
use proposer::Proposer;
pub use upstream::{check_caught_up, follow};

/// The clients, with numbers from `first` on.
pub fn clients(first: usize) -> [Box<dyn Client>; 4] {
    [
        Box::new(Proposer::new(first, owner::decide)),
        Box::new(Proposer::new(first + 1, leader::decide)),
        Box::new(Proposer::new(first + 2, uploader::decide)),
        Box::new(requests::Requests::new(first + 3)),
    ]
}

/// The client that declares and fires schedules.
pub fn scheduler(number: usize) -> Box<dyn Client> {
    Box::new(Proposer::new(number, schedules::decide))
}
