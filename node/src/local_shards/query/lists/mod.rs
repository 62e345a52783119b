//! Pages of jobs and tasks.

mod in_order;
mod indexed;
mod listing;
mod newest;
mod newest_part;
mod of_task;
pub(super) mod order;
mod pages;
