//! NATS JetStream: per queue a work-queue stream on file and a durable pull consumer; the server confirms
//! acknowledgements.

use super::peer::{Peer, Submitter, Worker};
use super::servers::READY;
use crate::driver::run::eventually;
use anyhow::{Context, Result, anyhow, ensure};
use async_nats::jetstream;
use async_nats::jetstream::consumer::{AckPolicy, PullConsumer, pull};
use async_nats::jetstream::stream::{Config, RetentionPolicy, StorageType};
use async_nats::{Client, ConnectOptions};
use bytes::Bytes;
use futures::StreamExt;
use futures::future::try_join_all;
use std::time::Duration;

const CONSUMER: &str = "workers";
const WAIT: Duration = Duration::from_secs(1);
/// How long a batch may take to fill after an empty lease.
const LINGER: Duration = Duration::from_millis(20);
/// Maximum number of jobs that are leased and unacknowledged.
const PENDING_MAX: i64 = 1_000_000;
/// A worker that is silent for this long loses its jobs, as by default in moso.
const LEASE: Duration = Duration::from_secs(60);

pub struct Nats {
    url: String,
    context: jetstream::Context,
    queues: u32,
}

fn stream(queue: u32) -> String {
    format!("moso_bench_{queue}")
}

fn subject(queue: u32) -> String {
    format!("moso_bench.{queue}")
}

impl Nats {
    /// Creates the queues on a new cluster of three servers, and also returns their version.
    pub async fn open(url: &str, queues: u32) -> Result<(Nats, String)> {
        let client = eventually(READY, async || connect(url).await).await?;
        let nats = Nats { url: url.to_owned(), context: context(client.clone()), queues };
        for queue in 0..queues {
            // The servers first have to find their leader, and do not answer until then.
            eventually(READY, async || tokio::time::timeout(3 * WAIT, nats.create(queue)).await?).await?;
        }
        Ok((nats, client.server_info().version))
    }

    async fn create(&self, queue: u32) -> Result<()> {
        let name = stream(queue);
        let config = Config {
            name: name.clone(),
            subjects: vec![subject(queue)],
            retention: RetentionPolicy::WorkQueue,
            storage: StorageType::File,
            num_replicas: 3,
            ..Config::default()
        };
        let made = self.context.create_stream(config).await.with_context(|| format!("cannot create stream {name}"))?;
        let config = pull::Config {
            durable_name: Some(CONSUMER.to_owned()),
            ack_policy: AckPolicy::Explicit,
            ack_wait: LEASE,
            max_ack_pending: PENDING_MAX,
            ..pull::Config::default()
        };
        made.create_consumer(config).await.with_context(|| format!("cannot create a consumer for stream {name}"))?;
        Ok(())
    }
}

async fn connect(url: &str) -> Result<Client> {
    // Requests may take as long as a lease.
    Ok(ConnectOptions::new().name("moso-bench").request_timeout(Some(LEASE)).connect(url).await?)
}

fn context(client: Client) -> jetstream::Context {
    let mut context = jetstream::new(client);
    context.set_timeout(LEASE);
    context
}

impl Peer for Nats {
    type Submitter = Submissions;
    type Worker = Jobs;

    async fn submitter(&self) -> Result<Submissions> {
        Ok(Submissions { context: context(connect(&self.url).await?) })
    }

    async fn worker(&self, _: u32, queue: u32) -> Result<Jobs> {
        let client = connect(&self.url).await?;
        let context = context(client.clone());
        let consumer: PullConsumer = context.get_consumer_from_stream(CONSUMER, stream(queue)).await?;
        Ok(Jobs { client, consumer, empty: false })
    }

    async fn left(&self) -> Result<u64> {
        let mut left = 0;
        for queue in 0..self.queues {
            left += self.context.get_stream(stream(queue)).await?.cached_info().state.messages;
        }
        Ok(left)
    }
}

pub struct Submissions {
    context: jetstream::Context,
}

impl Submitter for Submissions {
    async fn submit(&mut self, queue: u32, bodies: &[Bytes]) -> Result<()> {
        let (stream, subject) = (stream(queue), subject(queue));
        let mut acks = Vec::with_capacity(bodies.len());
        for body in bodies {
            acks.push(self.context.publish(subject.clone(), body.clone()).await.context("cannot publish")?);
        }
        for ack in acks {
            let ack = ack.await.context("a published message was not acknowledged")?;
            ensure!(ack.stream == stream && !ack.duplicate, "a job was published to the wrong stream, {}", ack.stream);
        }
        Ok(())
    }
}

pub struct Jobs {
    client: Client,
    consumer: PullConsumer,
    empty: bool,
}

impl Worker for Jobs {
    /// The acknowledgement's subject, which identifies the delivery.
    type Receipt = async_nats::Subject;

    async fn lease(&mut self, max: u32) -> Result<Vec<(Bytes, async_nats::Subject)>> {
        let max = max as usize;
        // A single job is awaited; a batch takes whatever is there, or else whatever arrives within a moment.
        let request = if max == 1 {
            self.consumer.batch().max_messages(1).expires(WAIT).messages().await
        } else if self.empty {
            self.consumer.batch().max_messages(max).expires(LINGER).messages().await
        } else {
            self.consumer.fetch().max_messages(max).messages().await
        };
        let mut messages = request.context("cannot pull messages")?;
        let mut jobs = Vec::with_capacity(max);
        while let Some(message) = messages.next().await {
            let message = message.map_err(|error| anyhow!(error)).context("delivery failed")?.message;
            let receipt = message.reply.context("cannot acknowledge a delivered message")?;
            jobs.push((message.payload, receipt));
        }
        self.empty = jobs.is_empty();
        Ok(jobs)
    }

    async fn finish(&mut self, jobs: Vec<async_nats::Subject>) -> Result<()> {
        let ack = |receipt| self.client.request::<async_nats::Subject>(receipt, Bytes::from_static(b"+ACK"));
        try_join_all(jobs.into_iter().map(ack)).await.context("acknowledgement failed")?;
        Ok(())
    }
}
