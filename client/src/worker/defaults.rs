//! The defaults that all kinds of worker share, because each is built on [`Worker`](crate::Worker).

use std::time::Duration;

/// Outlasts a restart or an upgrade of the whole cluster.
pub(crate) const OUTAGE_GRACE: Duration = Duration::from_secs(3_600);
/// Enough for a short cleanup, and less than the time between fencing a job and the end of the shortest lease.
pub(crate) const CANCEL_GRACE: Duration = Duration::from_secs(1);
/// Lets a handler complete a slow request before it looks whether it must stop.
pub(crate) const STOP_TIMEOUT: Duration = Duration::from_secs(30);
