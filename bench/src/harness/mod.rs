//! What the commands share: the cluster under test, submitters and workers, the ledger of jobs, measurements and
//! reports.

pub mod backlog;
pub mod check;
pub mod cluster;
pub mod counter;
pub mod hook;
pub mod http;
pub mod ledger;
pub mod load;
pub mod mark;
pub mod measure;
pub mod outcome;
pub mod pace;
pub mod picture;
pub mod report;
pub mod run;
mod setup;
pub mod workers;
