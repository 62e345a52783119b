//! Counts the primes below a million with a hundred typed jobs. Start `moso up`, and run
//! `cargo run -p moso-client --example primes`.

use futures::future::try_join_all;
use moso_client::{Client, Context, JobError, JobHandle, JobKind};
use serde::{Deserialize, Serialize};
use std::ops::Range;
use std::time::Duration;

#[derive(Serialize, Deserialize)]
struct CountPrimes(Range<u64>);

impl JobKind for CountPrimes {
    const NAME: &str = "count-primes";
    type Output = u64;
}

fn count_primes(CountPrimes(numbers): CountPrimes, ctx: Context) -> Result<u64, JobError> {
    let mut primes = 0;
    for number in numbers {
        ctx.check_cancelled()?;
        primes += u64::from(number > 1 && !(2..=number.isqrt()).any(|divisor| number.is_multiple_of(divisor)));
    }
    Ok(primes)
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let queue = Client::from_env().await?.queue("primes");
    let parts = (0..100).map(|part| CountPrimes(part * 10_000..(part + 1) * 10_000));
    let jobs = queue.enqueue_all(parts).timeout(Duration::from_mins(1)).await?;

    let worker = queue.worker().handle_blocking(count_primes);
    tokio::select! {
        counts = try_join_all(jobs.iter().map(JobHandle::output)) => println!("{} primes", counts?.iter().sum::<u64>()),
        Err(error) = worker.run() => return Err(error.into()),
    }
    Ok(())
}
