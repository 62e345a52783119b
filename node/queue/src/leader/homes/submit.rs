//! Takes a submission to its home.

use super::{Shards, find_home, pause, propose, unexpected};
use crate::Fault;
use crate::records::command::{Reply, Submit, at_home, content_of};
use crate::records::home::{HomeCommand, HomeReply, Route};
use moso_proto::Code;
use moso_proto::homes::position;

/// Submits a plain task, of which `encoded` is the command. Returns the reply, and the shard to which its numbers belong.
///
/// # Errors
/// [`Code::Busy`] says that this call has not stored the submission.
pub async fn submit(
    shards: &impl Shards,
    mut route: Route,
    submit: &Submit,
    encoded: &[u8],
) -> Result<(u16, Reply), Fault> {
    let (mut nth, mut is_first, mut home) = (0, true, shards.home(position(route.point)));
    loop {
        let shard = match home {
            Some(shard) => shard,
            // This waits without sending the submission, which each attempt would write to a log.
            None => find_home(shards, route.point, &mut nth).await.map_err(in_doubt)?.0,
        };
        home = match attempt(shards, shard, &mut route, submit, encoded).await {
            Ok(Attempt::Answered(shard, reply)) => return Ok((shard, reply)),
            Ok(Attempt::Asked) => Some(shard),
            Ok(Attempt::NotHome) => None,
            Err(fault) => return Err(if is_first { fault } else { in_doubt(fault) }),
        };
        // A submission normally needs at most two attempts. With more, it races with moves or retries.
        if !std::mem::take(&mut is_first) {
            pause(shards, &mut nth).await?;
        }
    }
}

/// A copy of an earlier command may still be on its way.
fn in_doubt(fault: Fault) -> Fault {
    if fault.code == Code::Busy { Fault { code: Code::Unavailable, ..fault } } else { fault }
}

enum Attempt {
    Answered(u16, Reply),
    Asked,
    NotHome,
}

async fn attempt(
    shards: &impl Shards,
    home: u16,
    route: &mut Route,
    submit: &Submit,
    encoded: &[u8],
) -> Result<Attempt, Fault> {
    let others = match shards.propose(home, at_home(route, encoded).into()).await? {
        Reply::Home(HomeReply::NotHome) => return Ok(Attempt::NotHome),
        Reply::Home(HomeReply::Ask(others)) => others,
        reply => return Ok(Attempt::Answered(home, reply)),
    };
    let mut duplicate = None;
    for (shard, round) in others {
        let (key, unless_waiting) = (submit.unique_key().cloned(), route.unless_waiting);
        let ask = HomeCommand::Ask {
            round,
            submission: submit.submission,
            content: content_of(encoded),
            key,
            unless_waiting,
        };
        match propose(shards, shard, ask).await.map_err(in_doubt)? {
            Reply::Home(HomeReply::Unknown { round }) => drop(route.asked.insert(shard, round)),
            reply @ Reply::Submitted { .. } => return Ok(Attempt::Answered(shard, reply)),
            // Another shard may know that this is a repeat.
            reply @ Reply::Duplicate { .. } => duplicate = Some(Attempt::Answered(shard, reply)),
            other => return Err(unexpected(&other)),
        }
    }
    Ok(duplicate.unwrap_or(Attempt::Asked))
}
