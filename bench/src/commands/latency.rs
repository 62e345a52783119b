//! `latency`: submits at a fixed rate, whatever the cluster does, and measures how long each step takes from when it
//! was due.

use crate::args::{Common, Latency};
use crate::cluster::access::Access;
use crate::cluster::on_cluster;
use crate::driver::Driver;
use crate::driver::plan::Plan;
use crate::workloads::plain::{Flow, Plain, QUEUES_SERVED, Tasks};
use anyhow::{Result, ensure};
use futures::FutureExt as _;
use moso_proto::object::Queue;
use std::sync::Arc;
use std::time::Duration;

pub async fn run(common: &Common, args: &Latency) -> Result<bool> {
    let &Latency { rate, batch, body, seconds, warmup, workers, .. } = args;
    ensure!(
        rate * f64::from(seconds) >= 1.0,
        "{rate} submissions/s give none in {seconds} s: raise --rate or --seconds"
    );
    let title =
        format!("latency: {rate} submissions/s of {batch} jobs of {body} bytes for {seconds} s, {workers} workers");
    let [warmup, seconds] = [warmup, seconds].map(|time| Duration::from_secs(time.into()));
    let plan = Plan { length: warmup + seconds, warmup, is_exact: true, ..Plan::new("latency") };
    on_cluster(common, async |target| {
        println!("{title} on {}", target.describe());
        let driver = Driver::on(common, target, plan).await?;
        let queues = driver.create_queues("bench", args.queues, &Queue::default()).await?;
        let plain = Arc::new(Plain::new(&driver.run, batch, body));
        let workers = workers.max(args.queues.div_ceil(QUEUES_SERVED as u32));
        plain.start_workers(&target.clients_as(Access::worker, workers).await?, &queues, batch);
        let tasks = Arc::new(Tasks::new(target.client_as(Access::submitter).await?, &queues));
        driver.measure(plain.submit(&tasks, Flow::steady(rate, args.submitters)).map(Ok)).await?;
        driver.conclude().await?.publish(common, &title)
    })
    .await
}
