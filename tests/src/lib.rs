//! Tools for tests that need more than one crate. [`sim`] simulates shards under faults, [`fuzz`] feeds every decoder
//! with arbitrary bytes, [`samples`] has a sample of everything that is stored or sent, [`model`] tries the lock-free
//! code in many orders of its steps, and [`attack`] attacks a node's ports. [`membership`] tries the rules that
//! move replicas.

pub mod attack;
pub mod fuzz;
pub mod membership;
// It includes sources of other crates, whose tests run there.
#[cfg(not(test))]
pub mod model;
pub mod samples;
pub mod sim;
