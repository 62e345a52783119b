//! Attacks on a node's ports, while a worker with running jobs looks on. An attack fails unless the node reacts as it
//! must.
//!
//! ```text
//! http2.rs calls.rs                 the API: frames; calls
//! peer.rs pages.rs panda.rs         the ports for nodes, for pages and metrics, for PanDA's programs
//! tls.rs who.rs                     a cluster with certificates: handshakes; callers with the identity of others
//! forged.rs secure.rs               certificates and tokens for these; TLS connections
//! client.rs raw.rs probe.rs         connections that write any bytes; HTTP/2 by hand; attempts that must be refused
//! victim.rs bystander.rs            the cluster; the worker
//! report.rs                         the table of results
//! ```

pub mod bystander;
mod calls;
mod client;
mod forged;
mod http2;
mod pages;
mod panda;
mod peer;
mod probe;
mod raw;
pub mod report;
mod secure;
mod tls;
pub mod victim;
mod who;

pub use client::Seen;

use anyhow::{Result, ensure};
use forged::Pairs;
use moso_local::ca::Pair;
use std::pin::Pin;
use std::sync::Arc;
use std::time::{Duration, Instant};
use victim::Target;

/// A node may take this much longer to end a connection.
const GRACE: Duration = Duration::from_secs(5);

/// Attacks on one port, after which the node must react alike.
pub struct Group {
    pub port: &'static str,
    /// How the node must react.
    pub must: &'static str,
    attacks: &'static [(&'static str, How)],
}

/// An attack under way.
type Running = Pin<Box<dyn Future<Output = Result<Seen>> + Send>>;

#[derive(Clone, Copy)]
enum How {
    /// This many connections at a time play the script.
    Play(usize, fn(&Target) -> client::Script),
    /// Like `Play`, but the node must end connections within this time.
    Cut(usize, fn(&Target) -> client::Script, Duration),
    /// This many connections at a time make the requests, each of which must be refused.
    Refuse(usize, fn() -> Vec<probe::Case>),
    /// Each message goes to each port of a node that expects TLS.
    EachPort(fn() -> tls::Words),
    /// Calls with this certificate.
    User(fn(&Pairs) -> Option<&Pair>),
    /// Greetings as the other node, or as one with this number, with this certificate.
    Node(fn(&Pairs) -> Option<&Pair>, Option<u32>),
    /// Attacks until the time is over. Fails if the node reacts otherwise than it must.
    Own(fn(Arc<Target>, Instant) -> Running),
}

pub struct Attack {
    pub group: &'static Group,
    pub name: &'static str,
    how: How,
}

impl Attack {
    /// Whether it runs on a cluster with certificates.
    pub fn secure(&self) -> bool {
        ["tls", "who"].contains(&self.group.port)
    }

    /// Attacks until the time is over.
    ///
    /// # Errors
    /// If the node reacts otherwise than it must. The caller checks the node itself.
    pub async fn run(&self, target: Arc<Target>, until: Instant) -> Result<Seen> {
        let port = match self.group.port {
            "peer" => &target.peer,
            "http" => &target.http,
            "panda" => &target.panda,
            _ => &target.api,
        };
        match self.how {
            How::Play(width, script) => client::play(port, width, script(&target), until).await,
            How::Cut(width, script, within) => {
                let began = Instant::now();
                let seen = client::play(port, width, script(&target), until).await?;
                let late = within.is_zero() || until - began >= within + GRACE;
                ensure!(!late || seen.closed > 0, "a connection is not cut off within {within:?}");
                Ok(seen)
            }
            How::Refuse(width, cases) => probe::refused(port, width, cases(), until).await,
            How::EachPort(words) => tls::at_all_ports(target, words(), until).await,
            How::User(pair) => who::as_user(target, pair, until).await,
            How::Node(pair, number) => who::as_node(target, pair, number, until).await,
            How::Own(run) => run(target, until).await,
        }
    }
}

pub fn all() -> Vec<Attack> {
    let groups = [&[http2::GROUP, calls::INVALID, calls::FORGED, peer::GROUP, pages::GROUP], panda::GROUPS];
    let groups = groups.into_iter().chain([tls::GROUPS, who::GROUPS]).flatten();
    groups.flat_map(|group| group.attacks.iter().map(move |&(name, how)| Attack { group, name, how })).collect()
}
