//! Takes a submission to its home.

use super::{Shards, find_home, pause, propose, unexpected};
use crate::Fault;
use crate::records::command::{Reply, Submit, at_home, content_of};
use crate::records::home::{HomeCommand, HomeReply, Rounds, Route};
use moso_proto::Code;
use moso_proto::homes::position;

/// Submits a plain task, of which `encoded` is the command. Returns the reply, and the shard to which its numbers belong.
///
/// # Errors
/// [`Code::Busy`] says that this call has not stored the submission.
pub async fn submit(
    shards: &impl Shards,
    route: Route,
    submit: &Submit,
    encoded: &[u8],
) -> Result<(u16, Reply), Fault> {
    submit_after(shards, None, route, submit, encoded).await
}

/// Like [`submit`]. `first` is the shard that was already sent the submission together with others, and its reply.
///
/// # Errors
/// The same as [`submit`].
pub async fn submit_after(
    shards: &impl Shards,
    first: Option<(u16, Reply)>,
    mut route: Route,
    submit: &Submit,
    encoded: &[u8],
) -> Result<(u16, Reply), Fault> {
    let (shard, mut replied) = first.unzip();
    let (mut nth, mut is_first, mut home) = (0, true, shard.or_else(|| shards.home(position(route.point))));
    loop {
        let shard = match home {
            Some(shard) => shard,
            // This waits without sending the submission, which each attempt would write to a log.
            None => find_home(shards, route.point, &mut nth).await.map_err(in_doubt)?.0,
        };
        let reply = match replied.take() {
            Some(reply) => reply,
            None => (shards.propose(shard, at_home(&route, encoded).into()).await)
                .map_err(|fault| if is_first { fault } else { in_doubt(fault) })?,
        };
        home = match reply {
            Reply::Home(HomeReply::NotHome) => None,
            Reply::Home(HomeReply::Ask(others)) => match ask(shards, others, &mut route, submit, encoded).await? {
                Some(answer) => return Ok(answer),
                None => Some(shard),
            },
            reply => return Ok((shard, reply)),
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

/// Returns the reply of a shard that knows the submission or its key. The others are noted in the route.
async fn ask(
    shards: &impl Shards,
    others: Rounds,
    route: &mut Route,
    submit: &Submit,
    encoded: &[u8],
) -> Result<Option<(u16, Reply)>, Fault> {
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
            reply @ Reply::Submitted { .. } => return Ok(Some((shard, reply))),
            // Another shard may know that this is a repeat.
            reply @ Reply::Duplicate { .. } => duplicate = Some((shard, reply)),
            other => return Err(unexpected(&other)),
        }
    }
    Ok(duplicate)
}
