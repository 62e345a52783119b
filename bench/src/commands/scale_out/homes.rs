//! Lets a new cluster find its homes. It begins with one, and splits that only under load.

use crate::cluster::homes_table;
use anyhow::Result;
use moso_client::Client;
use std::time::{Duration, Instant};

/// How long the table must stay the same. Busy homes split about every three seconds.
const STABLE: Duration = Duration::from_secs(8);
const WAIT_MAX: Duration = Duration::from_secs(90);
/// The nodes answer from their small budgets.
const POLL: Duration = Duration::from_secs(1);

/// Waits until no home moves any more, or for too long.
pub async fn await_rest(client: &Client) -> Result<()> {
    let started = Instant::now();
    let (mut known, mut changed) = (0, started);
    while changed.elapsed() < STABLE {
        if started.elapsed() > WAIT_MAX {
            println!("the homes are still moving after {WAIT_MAX:?}, and the measurement begins anyway");
            break;
        }
        let (homes, version) = homes_table(client).await?;
        if version != known || homes.handover.is_some() {
            (known, changed) = (version, Instant::now());
        }
        tokio::time::sleep(POLL).await;
    }
    Ok(())
}
