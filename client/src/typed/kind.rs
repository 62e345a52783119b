//! The trait that makes a Rust type a job.

use super::options::JobOptions;
use crate::error::{Error, Result};
use crate::{Command, StagedCommand};
use moso_proto::{call, pilot};
use serde::Serialize;
use serde::de::DeserializeOwned;

/// The body types that `moso worker` and PanDA's pilots take. They would try to run the payload. Nodes use the last
/// name for jobs without a body type.
const RESERVED_NAMES: [&str; 7] = [
    Command::BODY_TYPE,
    StagedCommand::BODY_TYPE,
    StagedCommand::STEP_BODY_TYPE,
    StagedCommand::ENVIRONMENT_BODY_TYPE,
    call::PYTHON,
    pilot::BODY_TYPE,
    "none",
];

/// A kind of job. A value of the type is the job's payload, which is stored as JSON.
///
/// ```
/// use moso_client::{JobKind, JobOptions};
/// use std::time::Duration;
///
/// #[derive(serde::Serialize, serde::Deserialize)]
/// struct Resize {
///     url: String,
///     width: u32,
/// }
///
/// impl JobKind for Resize {
///     const NAME: &str = "resize";
///     type Output = u64;
///
///     fn options() -> JobOptions {
///         JobOptions::new().timeout(Duration::from_mins(5))
///     }
/// }
/// ```
pub trait JobKind: Serialize + DeserializeOwned + Send + 'static {
    /// The name by which workers select the job's handler. It is stored with each job, so keep it when you rename the
    /// type. It must not be empty or one of moso's own body types, such as `command`.
    const NAME: &'static str;

    /// What the handler returns.
    type Output: Serialize + DeserializeOwned + Send + 'static;

    /// The default options for jobs of this kind. Options that are set when a job is enqueued take precedence.
    fn options() -> JobOptions {
        JobOptions::new()
    }
}

pub(crate) fn check_name(name: &str) -> Result<()> {
    if name.is_empty() || RESERVED_NAMES.contains(&name) {
        return Err(Error::invalid(format!("the job kind name {name:?} is reserved by moso: choose another name")));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reserved_names_are_refused() {
        assert_eq!(["resize", "command", ""].map(|name| check_name(name).is_ok()), [true, false, false]);
    }
}
