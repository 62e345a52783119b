//! The trait that makes a Rust type a job.

use super::options::JobOptions;
use crate::error::{Error, Result};
use moso_proto::{body_type, pilot};
use serde::Serialize;
use serde::de::DeserializeOwned;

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
    // `moso worker` and PanDA's pilots would try to run the payload. Nodes use "none" for jobs without a body type.
    if body_type::PROCESSES.contains(&name) || [pilot::BODY_TYPE, "none", ""].contains(&name) {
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
