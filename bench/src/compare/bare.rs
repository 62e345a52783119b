//! A replicated log without any logic: see [`crate::compare::bare_node`].

use super::drive::{Leased, Peer, Submitter, Worker};
use crate::args::Peer as PeerArgs;
use crate::compare::bare_node::{FINISH, LEASE, LEFT, SUBMIT, receive, send};
use crate::harness::report::PeerServer;
use anyhow::{Context, Result};
use bytes::Bytes;
use tokio::net::TcpStream;

pub struct Bare {
    address: String,
}

pub struct Connection {
    stream: TcpStream,
    queue: u8,
}

impl Bare {
    pub fn open(args: &PeerArgs) -> (Bare, PeerServer) {
        (Bare { address: args.url.clone() }, PeerServer::new("bare log", String::new(), []))
    }

    async fn connect(&self, queue: u32) -> Result<Connection> {
        let stream = TcpStream::connect(&self.address).await.with_context(|| format!("--url {}", self.address))?;
        stream.set_nodelay(true)?;
        Ok(Connection { stream, queue: queue as u8 })
    }
}

impl Connection {
    async fn call(&mut self, kind: u8, queue: u8, parts: &[&[u8]]) -> Result<Bytes> {
        let head = [kind, queue];
        let parts: Vec<&[u8]> = [&head[..]].into_iter().chain(parts.iter().copied()).collect();
        send(&mut self.stream, &parts).await?;
        receive(&mut self.stream).await
    }
}

impl Peer for Bare {
    type Submitter = Connection;
    type Worker = Connection;

    async fn submitter(&self) -> Result<Connection> {
        self.connect(0).await
    }

    async fn worker(&self, _: u32, queue: u32) -> Result<Connection> {
        self.connect(queue).await
    }

    async fn left(&self) -> Result<u64> {
        let left = self.connect(0).await?.call(LEFT, 0, &[]).await?;
        Ok(u64::from_le_bytes(left[..].try_into()?))
    }

    async fn remove(&self) -> Result<()> {
        Ok(())
    }
}

impl Submitter for Connection {
    async fn submit(&mut self, queue: u32, bodies: &[Bytes]) -> Result<()> {
        let lengths: Vec<[u8; 4]> = bodies.iter().map(|body| (body.len() as u32).to_le_bytes()).collect();
        let parts: Vec<&[u8]> =
            lengths.iter().zip(bodies).flat_map(|(length, body)| [&length[..], &body[..]]).collect();
        self.call(SUBMIT, queue as u8, &parts).await.map(drop)
    }
}

impl Worker for Connection {
    type Receipt = ();

    async fn lease(&mut self, max: u32) -> Result<Vec<Leased<()>>> {
        let mut rest = self.call(LEASE, self.queue, &[&max.to_le_bytes()]).await?;
        let mut jobs = Vec::new();
        while rest.len() >= 4 {
            let length = u32::from_le_bytes(rest[..4].try_into()?) as usize;
            jobs.push(Leased { body: rest.slice(4..4 + length), receipt: () });
            rest = rest.slice(4 + length..);
        }
        Ok(jobs)
    }

    async fn finish(&mut self, jobs: Vec<()>) -> Result<Vec<bool>> {
        self.call(FINISH, self.queue, &[&(jobs.len() as u32).to_le_bytes()]).await?;
        Ok(vec![true; jobs.len()])
    }
}
