//! Decides which job a worker gets. A node [chooses](choice) a shard and a class from its [hints], and the shard's leader
//! [picks](pick) the jobs from its [ready] index.
//!
//! These decisions rest on [facts] that may be outdated or lost at any moment. The log records only their results.

pub mod askers;
pub mod caps;
pub mod choice;
pub mod demand;
pub mod facts;
pub mod filter;
pub mod health;
pub mod hints;
pub mod locality;
pub mod past_usage;
pub mod pick;
pub mod preference;
pub mod query;
pub mod quotas;
pub mod ready;
pub mod reservation;
pub mod sessions;
pub mod share;
pub mod spread;
mod sync;
pub mod usage;
pub mod view;
pub mod withheld;

use crate::records::class::{ClassId, ClassKey};
use crate::records::plan::Rank;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// A queue, or one machine at a queue.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Place {
    pub queue: u32,
    /// Empty: the whole queue.
    pub machine: Arc<str>,
}

impl Place {
    pub fn new(queue: u32, machine: &str) -> Self {
        Place { queue, machine: machine.into() }
    }

    pub fn is_queue(&self) -> bool {
        self.machine.is_empty()
    }

    /// The place, and its queue if it is a machine.
    pub fn and_queue(&self) -> impl Iterator<Item = Place> + use<> {
        std::iter::once(self.clone()).chain((!self.is_queue()).then(|| Place::new(self.queue, "")))
    }

    /// Whether what runs at `other` runs here.
    pub fn contains(&self, other: &Place) -> bool {
        self.queue == other.queue && (self.is_queue() || self.machine == other.machine)
    }
}
