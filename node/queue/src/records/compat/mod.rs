//! The layouts of tasks and their commands up to version 0.4. They are frozen: never add a field, bit or format here.

pub mod amend;
mod flags;
mod plan;
pub mod submit;
pub mod task;
