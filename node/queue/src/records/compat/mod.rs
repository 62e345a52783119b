//! The layouts of tasks and their commands up to version 0.4. They are frozen: never add a field, bit or format here.
//! New fields go into the [tagged section](crate::base::tagged) that follows them.

pub mod amend;
mod flags;
mod plan;
pub mod submit;
pub mod task;
