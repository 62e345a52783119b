//! Tools for tests that need more than one crate. [`fuzz`] feeds every decoder with arbitrary bytes, [`samples`] has a
//! sample of everything that is stored or sent, [`model`] tries the lock-free code in many orders of its steps, and
//! [`attack`] attacks a node's ports.

pub mod attack;
pub mod fuzz;
// It includes sources of other crates, whose tests run there.
#[cfg(not(test))]
pub mod model;
pub mod samples;
