//! Periodic tasks. The cluster stores a schedule and submits its task whenever its cron expression matches.
//!
//! ```no_run
//! # async fn example(client: moso_client::Client) -> moso_client::Result<()> {
//! for schedule in client.schedules(None).await? {
//!     println!("{} has submitted {} tasks", schedule.name, schedule.fired_periods);
//! }
//! client.schedule("nightly").pause().await?;
//! # Ok(())
//! # }
//! ```

mod calls;
mod info;
mod spec;

pub use calls::ScheduleHandle;
pub(crate) use calls::default_owner;
pub use info::ScheduleInfo;
pub use spec::{Missed, Overlap, ScheduleSpec};
