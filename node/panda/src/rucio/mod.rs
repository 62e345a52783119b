//! Datasets in Rucio: the files that tasks read, and the outputs that are registered.

pub mod inputs;
pub mod outputs;
pub(crate) mod storages;
