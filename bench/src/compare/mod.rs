//! `peer`: the life cycle of jobs on another server, for comparison. A server implements the trait `Peer`; loops,
//! ledger and report are the same for all. The clients are behind the feature `peers`.

#[cfg(feature = "peers")]
mod bare;
#[cfg(feature = "peers")]
mod bare_node;
#[cfg(any(test, feature = "peers"))]
mod drive;
#[cfg(test)]
mod fake;
#[cfg(feature = "peers")]
mod nats;
#[cfg(feature = "peers")]
mod postgres;
#[cfg(feature = "peers")]
mod rabbitmq;
#[cfg(feature = "peers")]
mod redis;
#[cfg(feature = "peers")]
mod rounds;
#[cfg(feature = "peers")]
mod servers;

use crate::args::{BareNode, Common, Compare, Peer as PeerArgs};
use anyhow::Result;

#[cfg(not(feature = "peers"))]
fn not_built<T>(what: impl std::fmt::Debug) -> Result<T> {
    anyhow::bail!(
        "this build does not include the clients for other servers (needed for {what:?}); rebuild with:\n  cargo \
         build --release -p moso-bench --features peers"
    )
}

#[cfg(not(feature = "peers"))]
pub async fn peer(_: &Common, args: &PeerArgs) -> Result<bool> {
    not_built(args.kind)
}

#[cfg(not(feature = "peers"))]
pub async fn run(_: &Common, _: &Compare) -> Result<bool> {
    not_built("compare")
}

#[cfg(not(feature = "peers"))]
pub async fn bare_node(_: &BareNode) -> Result<bool> {
    not_built("bare-node")
}

/// `true`: every job ended exactly once.
#[cfg(feature = "peers")]
pub async fn peer(common: &Common, args: &PeerArgs) -> Result<bool> {
    use crate::args::Kind;
    match args.kind {
        Kind::Postgres => drive::command(common, args, postgres::Postgres::open(args).await?).await,
        Kind::Nats => drive::command(common, args, nats::Nats::open(args).await?).await,
        Kind::Rabbitmq => drive::command(common, args, rabbitmq::Rabbitmq::open(args).await?).await,
        Kind::Redis => drive::command(common, args, redis::Redis::open(args).await?).await,
        Kind::Bare => drive::command(common, args, bare::Bare::open(args)).await,
    }
}

#[cfg(feature = "peers")]
pub async fn run(common: &Common, args: &Compare) -> Result<bool> {
    let (common, args) = (common.clone(), args.clone());
    tokio::task::spawn_blocking(move || rounds::run(&common, &args)).await?
}

#[cfg(feature = "peers")]
pub async fn bare_node(args: &BareNode) -> Result<bool> {
    let args = args.clone();
    tokio::task::spawn_blocking(move || bare_node::run(&args)).await?
}
