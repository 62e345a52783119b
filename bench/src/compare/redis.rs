//! Redis and Valkey: a stream per queue with one consumer group.

use super::peer::{Peer, Submitter, Worker};
use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use redis::aio::MultiplexedConnection;
use redis::{AsyncConnectionConfig, Client, Pipeline};

const GROUP: &str = "workers";
const WAIT_MS: u64 = 1_000;

/// Ids and fields of stream entries.
type Entries = Vec<(String, Vec<Vec<u8>>)>;

pub struct Redis {
    client: Client,
    queues: u32,
    /// Each step counts only once a replica has synced it too, so that a majority of three has it, as in moso.
    awaits_replica: bool,
}

pub struct Connection {
    link: MultiplexedConnection,
    awaits_replica: bool,
    /// The stream and the name of a worker.
    key: String,
    name: String,
}

fn key(queue: u32) -> String {
    format!("moso_bench:{queue}")
}

impl Redis {
    pub async fn open(url: &str, queues: u32, awaits_replica: bool) -> Result<Redis> {
        let redis = Redis { client: Client::open(url)?, queues, awaits_replica };
        let mut link = redis.submitter().await?.link;
        for queue in 0..queues {
            redis::cmd("XGROUP").arg(&["CREATE", &key(queue), GROUP, "0", "MKSTREAM"]).exec_async(&mut link).await?;
        }
        Ok(redis)
    }
}

impl Peer for Redis {
    type Submitter = Connection;
    type Worker = Connection;

    async fn submitter(&self) -> Result<Connection> {
        self.worker(0, 0).await
    }

    async fn worker(&self, index: u32, queue: u32) -> Result<Connection> {
        // Leases wait and syncs may be slow. The run has its own timeout.
        let config = AsyncConnectionConfig::new().set_response_timeout(None);
        let link = self.client.get_multiplexed_async_connection_with_config(&config).await?;
        Ok(Connection { link, awaits_replica: self.awaits_replica, key: key(queue), name: format!("bench-{index}") })
    }

    async fn left(&self) -> Result<u64> {
        let (mut link, mut left) = (self.submitter().await?.link, 0);
        for queue in 0..self.queues {
            left += redis::cmd("XLEN").arg(key(queue)).query_async::<u64>(&mut link).await?;
        }
        Ok(left)
    }
}

impl Connection {
    /// In one pipeline with the write, it would wait for the replicas' periodic report, which takes up to a second.
    async fn await_replica(&mut self) -> Result<()> {
        if self.awaits_replica {
            redis::cmd("WAITAOF").arg(1).arg(1).arg(0).exec_async(&mut self.link).await.context("WAITAOF")?;
        }
        Ok(())
    }
}

impl Submitter for Connection {
    async fn submit(&mut self, queue: u32, bodies: &[Bytes]) -> Result<()> {
        let (key, mut pipeline) = (key(queue), Pipeline::with_capacity(bodies.len()));
        for body in bodies {
            pipeline.cmd("XADD").arg(&key).arg("*").arg("body").arg(&body[..]).ignore();
        }
        pipeline.exec_async(&mut self.link).await.context("XADD")?;
        self.await_replica().await
    }
}

impl Worker for Connection {
    type Receipt = String;

    async fn lease(&mut self, max: u32) -> Result<Vec<(Bytes, String)>> {
        let mut read = redis::pipe();
        read.cmd("XREADGROUP").arg("GROUP").arg(GROUP).arg(&self.name).arg("COUNT").arg(max).arg("BLOCK").arg(WAIT_MS);
        read.arg("STREAMS").arg(&self.key).arg(">");
        if self.awaits_replica {
            // WAITAOF does not cover a read that has blocked, unless another write follows it.
            read.cmd("PSETEX").arg(format!("{}:read", self.key)).arg(WAIT_MS).arg("").ignore();
        }
        let (reply,): (Option<Vec<(String, Entries)>>,) =
            read.query_async(&mut self.link).await.context("XREADGROUP")?;
        self.await_replica().await?;
        // An entry has one name and its value.
        let entries = reply.into_iter().flatten().flat_map(|(_, entries)| entries);
        Ok(entries.map(|(id, mut fields)| (fields.pop().unwrap_or_default().into(), id)).collect())
    }

    async fn finish(&mut self, jobs: Vec<String>) -> Result<()> {
        let mut pipeline = redis::pipe();
        pipeline.cmd("XACK").arg(&self.key).arg(GROUP).arg(&jobs).cmd("XDEL").arg(&self.key).arg(&jobs).ignore();
        let (acked,): (usize,) = pipeline.query_async(&mut self.link).await.context("XACK and XDEL")?;
        ensure!(acked == jobs.len(), "only {acked} of {} jobs still belonged to this worker", jobs.len());
        self.await_replica().await
    }
}
