//! Selects the jobs and tasks that a query or an action applies to, within the caller's permissions.

mod caller;
pub mod counts;
mod filter;
mod right;
mod start;
pub mod targets;

pub use caller::Caller;
pub use filter::{Ending, Filter};
pub use right::{Right, RightfulTargets};
pub use start::{Startable, Starter};
pub use targets::{STEP_JOBS, Targets};
