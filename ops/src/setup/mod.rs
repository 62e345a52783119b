//! The files of a cluster's machines: writes them, copies them to the hosts, and installs them there.

pub mod files;
pub mod folder;
pub mod host;
pub mod install;
pub mod join;
pub mod node_file;
pub mod remote;
pub mod upgrade;

pub use files::{ETC, Service};
pub use install::check_as_node;
