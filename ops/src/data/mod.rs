//! Files of jobs: those that a task sends along, reads and writes.
//!
//! `moso submit` finds the input files and cuts their list into jobs ([`find`], [`cut`]). The cluster keeps the list ([`list`])
//! and the user's code ([`bundle`]) beside the task. A worker gives each job its files, and moves what it has written to its
//! place once the job has succeeded ([`stage`]). The bytes of data never pass through a node.

#[path = "../../../client/data/src/bundle.rs"]
pub mod bundle;
#[path = "../../../client/data/src/split.rs"]
pub mod cut;
#[path = "../../../client/runner/src/cache.rs"]
mod depot;
#[path = "../../../client/data/src/placeholders.rs"]
mod fill;
#[path = "../../../client/data/src/find.rs"]
pub mod find;
#[path = "../../../client/data/src/manifest.rs"]
pub mod list;
#[path = "../../../client/data/src/location.rs"]
pub mod place;
#[path = "../../../client/data/src/storage/rucio.rs"]
pub mod rucio;
#[path = "../../../client/data/src/locality.rs"]
pub mod sees;
#[path = "../../../client/runner/src/stage.rs"]
pub mod stage;
#[path = "../../../client/data/src/target.rs"]
pub mod target;

pub use depot::Depot;

use moso_client::Command;
use serde::{Deserialize, Serialize};

/// A file that a job reads. Written as a pair.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(from = "(String, u64)", into = "(String, u64)")]
pub struct Input {
    /// As [`place::name_of`] returns it.
    pub path: String,
    pub bytes: u64,
}

impl From<(String, u64)> for Input {
    fn from((path, bytes): (String, u64)) -> Self {
        Input { path, bytes }
    }
}

impl From<Input> for (String, u64) {
    fn from(input: Input) -> Self {
        (input.path, input.bytes)
    }
}

/// A command with files: the body of jobs with the body type [`Order::BODY_TYPE`].
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Order {
    #[serde(flatten)]
    pub command: Command,
    /// An archive that is unpacked in the job's own folder.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bundle: Option<String>,
    /// The list of input files, which also says where the jobs write.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub list: Option<String>,
    /// The data set that is complete: instead of running a command, the worker closes it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub closes: Option<String>,
    /// The data set whose files must come, and the site: instead of running a command, the worker sees to it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub brings: Option<(String, String)>,
}

impl Order {
    pub const BODY_TYPE: &'static str = "command with files";

    /// The command of a job, and its files if it has any. `Err`: why this worker cannot run it.
    pub fn decode(body_type: &str, body: &[u8]) -> Result<Order, String> {
        match body_type {
            Command::BODY_TYPE => {
                let command = Command::decode(body).map_err(|error| error.to_string())?;
                Ok(Order { command, ..Order::default() })
            }
            Order::BODY_TYPE => {
                let order: Order = serde_json::from_slice(body)
                    .map_err(|error| format!("the body is not a command with files: {error}"))?;
                match order.closes.is_none()
                    && order.brings.is_none()
                    && order.command.argv.first().is_none_or(String::is_empty)
                {
                    true => Err("the body names no program".to_owned()),
                    false => Ok(order),
                }
            }
            other => Err(format!("this worker runs commands, not bodies of type {other:?}")),
        }
    }
}
