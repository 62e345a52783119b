//! The steps that involve more than one shard of a [home](moso_proto::homes). `node/docs/homes.md` explains them.
//!
//! Each function may stop at any call, and may run beside copies of itself. The shards' logs decide.

mod handover;
mod keys;
mod submit;

pub use handover::{forget, hand_over};
pub use keys::{claim_keys, find_key, release_claims};
pub use submit::{submit, submit_after};

use crate::Fault;
use crate::records::command::{Command, Reply};
use crate::records::home::{HomeCommand, HomeFacts, HomeQuery, HomeReply};
use bytes::Bytes;
use moso_proto::Code;
use moso_proto::homes::position;

/// The cluster, as one node reaches it.
#[expect(async_fn_in_trait, reason = "callers know the implementation, and the simulator's futures are not `Send`")]
pub trait Shards {
    /// The home of a position, according to a table that may be outdated. `None` during its handover.
    fn home(&self, position: u32) -> Option<u16>;

    /// Waits a little after the `nth` attempt has not found a home.
    ///
    /// # Errors
    /// If the caller has waited long enough.
    async fn pause(&self, nth: u32) -> Result<(), Fault>;

    /// Commits an encoded command, possibly more than once. A refusal is an error, and [`Code::Busy`] says that this call
    /// has changed nothing.
    async fn propose(&self, shard: u16, command: Bytes) -> Result<Reply, Fault>;

    /// Reads a state that has everything which was committed before.
    async fn read(&self, shard: u16, query: HomeQuery) -> Result<HomeFacts, Fault>;
}

/// Waits until a shard says that it is the home of a point. Returns it with what it has there.
async fn find_home(shards: &impl Shards, point: u64, nth: &mut u32) -> Result<(u16, HomeFacts), Fault> {
    loop {
        if let Some(home) = shards.home(position(point)) {
            let facts = shards.read(home, HomeQuery::Keys(vec![point])).await?;
            if facts.is_home {
                return Ok((home, facts));
            }
        }
        pause(shards, nth).await?;
    }
}

async fn pause(shards: &impl Shards, nth: &mut u32) -> Result<(), Fault> {
    *nth += 1;
    shards.pause(*nth - 1).await
}

async fn propose(shards: &impl Shards, shard: u16, command: HomeCommand) -> Result<Reply, Fault> {
    shards.propose(shard, Command::Home(Box::new(command)).to_bytes().into()).await
}

async fn propose_for_reply(shards: &impl Shards, shard: u16, command: HomeCommand) -> Result<HomeReply, Fault> {
    match propose(shards, shard, command).await? {
        Reply::Home(reply) => Ok(reply),
        other => Err(unexpected(&other)),
    }
}

fn unexpected(reply: &impl std::fmt::Debug) -> Fault {
    Fault::new(Code::Internal, format!("unexpected response from a home: {reply:?}"))
}
