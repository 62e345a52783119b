//! Translates a task's parameters into a rule and files for its [feed](moso_queue::records::plan::feed), and slices back
//! into the files of jobs.

pub mod files;
#[cfg(test)]
pub mod jedi_tests;
pub mod names;
pub mod rule;
#[cfg(test)]
pub mod tests;
pub mod turn;
