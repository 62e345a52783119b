//! Redis: a stream per queue with one consumer group. Durability depends on the server's settings (`appendonly`,
//! `appendfsync`). There are no attempt numbers: if a worker's lease ran out, its acknowledgement removes nothing.

use super::drive::{LEASE, Leased, Peer, Submitter, Worker};
use crate::args::Peer as PeerArgs;
use crate::harness::report::PeerServer;
use anyhow::{Context, Result, anyhow, bail, ensure};
use bytes::Bytes;
use redis::aio::MultiplexedConnection;
use redis::{AsyncConnectionConfig, Client, ErrorKind, Pipeline, RedisError};
use std::time::{Duration, Instant};

const GROUP: &str = "workers";
const WAIT_MS: u64 = 1_000;
/// How often a worker looks for jobs of silent workers.
const RECLAIM: Duration = Duration::from_secs(10);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// Ids and fields of stream entries.
type Entries = Vec<(String, Vec<Vec<u8>>)>;

pub struct Redis {
    client: Client,
    connection: MultiplexedConnection,
    queues: u32,
    replicas: Synced,
}

/// The number of replicas that must have synced a write before it counts.
#[derive(Clone, Copy)]
struct Synced(u8);

impl Synced {
    /// In one pipeline with the write, it would wait for the replicas' periodic report, which takes up to a second.
    async fn wait(self, connection: &mut MultiplexedConnection) -> Result<()> {
        if self.0 > 0 {
            redis::cmd("WAITAOF").arg(1).arg(self.0).arg(0).exec_async(connection).await.context("WAITAOF")?;
        }
        Ok(())
    }
}

fn key(queue: u32) -> String {
    format!("moso_bench:{queue}")
}

impl Redis {
    pub async fn open(args: &PeerArgs) -> Result<(Redis, PeerServer)> {
        let client = Client::open(args.url.as_str())
            .context("invalid --url: expected redis://[USER:PASSWORD@]HOST:PORT[/DB]")?;
        let mut connection = connect(&client).await?;
        let mut about = about(&mut connection).await?;
        let replicas = Synced(args.synced_replicas);
        if replicas.0 > 0 {
            let online =
                online_replicas(&redis::cmd("INFO").arg("replication").query_async::<String>(&mut connection).await?);
            ensure!(
                online >= replicas.0.into(),
                "--synced-replicas is {}, but the server has {online} replicas",
                replicas.0
            );
            about.settings.insert("synced replicas".to_owned(), replicas.0.to_string());
        }
        let redis = Redis { client, connection: connection.clone(), queues: args.load.queues, replicas };
        if args.replace {
            redis.remove().await?;
        }
        for queue in 0..redis.queues {
            let exists: bool = redis::cmd("EXISTS").arg(key(queue)).query_async(&mut connection).await?;
            ensure!(
                !exists,
                "key {} already exists (another run is in progress or was killed): use --replace to delete the keys",
                key(queue)
            );
        }
        for queue in 0..redis.queues {
            let mut create = redis::cmd("XGROUP");
            create.arg("CREATE").arg(key(queue)).arg(GROUP).arg("0").arg("MKSTREAM");
            create.exec_async(&mut connection).await.context("XGROUP CREATE")?;
        }
        Ok((redis, about))
    }
}

/// Reads the reply to `INFO`.
pub fn online_replicas(info: &str) -> usize {
    info.matches("state=online").count()
}

/// Reads the reply to `INFO`. Valkey also states the version of Redis from which it was forked.
pub fn version(info: &str) -> String {
    let field = |name| info.lines().find_map(|line| line.strip_prefix(name));
    field("valkey_version:").map_or(field("redis_version:").unwrap_or_default().to_owned(), |it| format!("Valkey {it}"))
}

async fn connect(client: &Client) -> Result<MultiplexedConnection> {
    // Leases wait and syncs may be slow; the run has its own timeout.
    let config = AsyncConnectionConfig::new().set_connection_timeout(Some(CONNECT_TIMEOUT)).set_response_timeout(None);
    let connection = client.get_multiplexed_async_connection_with_config(&config).await;
    connection.map_err(|error| {
        let advice = advice(&error);
        anyhow!(error).context(advice)
    })
}

fn advice(error: &RedisError) -> &'static str {
    match error.kind() {
        ErrorKind::AuthenticationFailed => "the server rejected the user or password in --url",
        _ if error.is_io_error() || error.is_timeout() => {
            "cannot reach the server: is it running at the host and port in --url?"
        }
        _ => "the server refused the connection (specify a password in --url: redis://:PASSWORD@HOST:PORT)",
    }
}

async fn about(connection: &mut MultiplexedConnection) -> Result<PeerServer> {
    let mut about = PeerServer::new("redis", String::new(), []);
    let info: String = redis::cmd("INFO").arg("server").query_async(connection).await.map_err(|error| {
        anyhow!(error).context("INFO failed: the server may require a password (--url redis://:PASSWORD@HOST:PORT)")
    })?;
    about.version = version(&info);
    for name in ["appendonly", "appendfsync"] {
        // Hosted servers may not reveal these settings.
        let value: redis::RedisResult<Vec<String>> =
            redis::cmd("CONFIG").arg("GET").arg(name).query_async(connection).await;
        let value = value.ok().and_then(|pair| pair.into_iter().nth(1));
        about.settings.insert(name.to_owned(), value.unwrap_or_else(|| "unknown".to_owned()));
    }
    Ok(about)
}

impl Peer for Redis {
    type Submitter = Submissions;
    type Worker = Jobs;

    async fn submitter(&self) -> Result<Submissions> {
        Ok(Submissions { connection: connect(&self.client).await?, replicas: self.replicas })
    }

    async fn worker(&self, index: u32, queue: u32) -> Result<Jobs> {
        let connection = connect(&self.client).await?;
        Ok(Jobs {
            connection,
            key: key(queue),
            name: format!("bench-{index}"),
            reclaimed: Instant::now(),
            replicas: self.replicas,
        })
    }

    async fn left(&self) -> Result<u64> {
        let mut connection = self.connection.clone();
        let mut left = 0;
        for queue in 0..self.queues {
            let length: u64 = redis::cmd("XLEN").arg(key(queue)).query_async(&mut connection).await?;
            left += length;
        }
        Ok(left)
    }

    async fn remove(&self) -> Result<()> {
        let mut unlink = redis::cmd("UNLINK");
        (0..self.queues).for_each(|queue| _ = unlink.arg(key(queue)));
        unlink.exec_async(&mut self.connection.clone()).await.context("UNLINK")
    }
}

pub struct Submissions {
    replicas: Synced,
    connection: MultiplexedConnection,
}

impl Submitter for Submissions {
    async fn submit(&mut self, queue: u32, bodies: &[Bytes]) -> Result<()> {
        let key = key(queue);
        let mut pipeline = Pipeline::with_capacity(bodies.len());
        for body in bodies {
            pipeline.cmd("XADD").arg(&key).arg("*").arg("body").arg(&body[..]).ignore();
        }
        pipeline.exec_async(&mut self.connection).await.context("XADD")?;
        self.replicas.wait(&mut self.connection).await
    }
}

pub struct Jobs {
    connection: MultiplexedConnection,
    key: String,
    name: String,
    reclaimed: Instant,
    replicas: Synced,
}

impl Jobs {
    /// Takes over jobs of workers that were silent for longer than a lease.
    async fn reclaim(&mut self, max: u32) -> Result<Vec<Leased<String>>> {
        self.reclaimed = Instant::now();
        let mut claim = redis::cmd("XAUTOCLAIM");
        claim.arg(&self.key).arg(GROUP).arg(&self.name).arg(LEASE.as_millis() as u64).arg("0").arg("COUNT").arg(max);
        let reply: (String, Entries, Vec<String>) =
            claim.query_async(&mut self.connection).await.context("XAUTOCLAIM")?;
        jobs(reply.1)
    }
}

impl Worker for Jobs {
    type Receipt = String;

    async fn lease(&mut self, max: u32) -> Result<Vec<Leased<String>>> {
        if self.reclaimed.elapsed() > RECLAIM {
            let jobs = self.reclaim(max).await?;
            if !jobs.is_empty() {
                return Ok(jobs);
            }
        }
        let mut read = redis::pipe();
        read.cmd("XREADGROUP").arg("GROUP").arg(GROUP).arg(&self.name).arg("COUNT").arg(max).arg("BLOCK").arg(WAIT_MS);
        read.arg("STREAMS").arg(&self.key).arg(">");
        if self.replicas.0 > 0 {
            // WAITAOF does not cover a read that has blocked, unless another write follows it.
            read.cmd("PSETEX").arg(format!("{}:read", self.key)).arg(WAIT_MS).arg("").ignore();
        }
        let (reply,): (Option<Vec<(String, Entries)>>,) =
            read.query_async(&mut self.connection).await.context("XREADGROUP")?;
        self.replicas.wait(&mut self.connection).await?;
        jobs(reply.into_iter().flatten().flat_map(|(_, entries)| entries))
    }

    async fn finish(&mut self, jobs: Vec<String>) -> Result<Vec<bool>> {
        let mut pipeline = redis::pipe();
        pipeline.cmd("XACK").arg(&self.key).arg(GROUP).arg(&jobs);
        pipeline.cmd("XDEL").arg(&self.key).arg(&jobs);
        let (acked, _deleted): (usize, usize) =
            pipeline.query_async(&mut self.connection).await.context("XACK and XDEL")?;
        self.replicas.wait(&mut self.connection).await?;
        if acked != jobs.len() {
            // The reply is only a number, so the lost jobs cannot be identified.
            bail!(
                "only {acked} of {} jobs still belonged to this worker: the other leases expired after {LEASE:?}",
                jobs.len()
            );
        }
        Ok(vec![true; jobs.len()])
    }
}

/// Each entry is a name and a value.
fn jobs(entries: impl IntoIterator<Item = (String, Vec<Vec<u8>>)>) -> Result<Vec<Leased<String>>> {
    let job = |(id, mut fields): (String, Vec<Vec<u8>>)| {
        let body = fields.pop().with_context(|| format!("entry {id} is empty"))?;
        Ok(Leased { body: body.into(), receipt: id })
    };
    entries.into_iter().map(job).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_is_a_job() {
        let entry = ("1-0".to_owned(), vec![b"body".to_vec(), b"x".to_vec()]);
        let jobs = jobs([entry]).expect("well formed");
        assert_eq!((jobs[0].receipt.as_str(), &jobs[0].body[..]), ("1-0", &b"x"[..]));
        assert!(super::jobs([("1-1".to_owned(), Vec::new())]).is_err());
    }

    #[test]
    fn a_refused_connection_says_what_to_do() {
        let error = RedisError::from((ErrorKind::AuthenticationFailed, "no"));
        assert!(advice(&error).contains("user or password"));
        let error = RedisError::from(std::io::Error::from(std::io::ErrorKind::ConnectionRefused));
        assert!(advice(&error).contains("is it running"));
    }
}
