//! What the commands share: the cluster under test, submitters and workers, the ledger of jobs, measurements and
//! reports.

pub mod access;
pub mod account;
pub mod bystanders;
pub mod check;
pub mod clock;
pub mod cluster;
pub mod counter;
pub mod fleet;
pub mod flow;
pub mod histogram;
pub mod holder;
pub mod holders;
pub mod hook;
pub mod http;
pub mod lease_check;
pub mod ledger;
pub mod links;
pub mod load;
pub mod mark;
pub mod meter;
pub mod metrics;
pub mod monitor;
pub mod namespace;
pub mod outcome;
pub mod pace;
pub mod picture;
pub mod report;
pub mod run;
pub mod worker;
