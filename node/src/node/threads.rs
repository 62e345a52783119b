//! Which threads serve clients, other nodes and shards. Parts that have one thread each share it: on a small machine,
//! waking each other would cost them more than their work.
//!
//! A single reactor also serves the other nodes, and with `api_threads = 1` the clients too. Huge pages for code, batch
//! scheduling and a minimum time between a reactor's turns would gain nothing that can be measured.

use crate::config::Config;
use crate::net::runtime::EventLoop;
use moso_base::error::Error;
use tokio::runtime::Handle;

pub struct Threads {
    /// Serves clients and workers.
    pub api: Handle,
    pub reactors: Vec<EventLoop>,
    /// Serves other nodes if there are several reactors.
    peers: Option<EventLoop>,
}

impl Threads {
    /// The caller's runtime serves clients, unless one thread does everything.
    pub fn start(config: &Config) -> Result<Threads, Error> {
        let reactors = (0..config.reactors.max(1)).map(|number| EventLoop::start(&format!("reactor-{number}")));
        let reactors = reactors.collect::<Result<Vec<_>, _>>()?;
        let peers = (reactors.len() > 1).then(|| EventLoop::start("peer")).transpose()?;
        let api = match &reactors[..] {
            [only] if config.api_threads == 1 => only.handle().clone(),
            _ => Handle::current(),
        };
        Ok(Threads { api, reactors, peers })
    }

    /// Serves other nodes.
    pub fn peers(&self) -> &Handle {
        self.peers.as_ref().unwrap_or(&self.reactors[0]).handle()
    }

    /// Ends the threads' tasks and waits for them.
    pub async fn stop(self) {
        futures::future::join_all(self.reactors.into_iter().chain(self.peers).map(EventLoop::stop)).await;
    }
}
