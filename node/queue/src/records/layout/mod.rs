//! The fixed parts of the encodings of tasks and their commands. Digests and fingerprints hash them, so never add a
//! field, bit or format here. New fields go into the [tagged section](crate::base::tagged) that follows them.

pub mod amend;
mod flags;
mod plan;
pub mod submit;
pub mod task;
