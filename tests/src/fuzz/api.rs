//! Requests of clients and workers, and the replies of nodes.

use super::reached::{self, reached, result};
use super::{numbered_seeds, seeds_of};
use crate::samples::MESSAGES;
use bytes::Bytes;
use moso_base::limits::RESULTS_BYTES_MAX;
use moso_node::serve::api::selector::{Of, read_cursor, scope, write_cursor};
use moso_node::serve::api::{check, fingerprint, frames};
use moso_proto::shape::{Shape, too_long};
use moso_proto::{JobState, ShardId, v1};
use moso_queue::machine::check as invariants;
use moso_queue::meta::{MetaMachine, MetaView};
use moso_queue::records::command::{Command, EntryBuilder, Reply};
use moso_queue::{Effects, Fault, Machine};
use prost::Message as _;
use std::sync::LazyLock;

const SHARDS: u16 = 6;

fn fault<T>(outcome: Result<T, Fault>) -> Option<T> {
    result(outcome.map_err(|fault| {
        assert!(!fault.message.is_empty(), "a refusal has no message");
        // The names in it are left out, because they are new each time.
        fault.message.split('"').next().unwrap_or_default().to_owned()
    }))
}

/// Applies a command to an empty shard.
fn apply(bytes: &[u8]) -> Reply {
    let mut builder = EntryBuilder::default();
    builder.push(bytes);
    let (mut machine, mut replies) = (Machine::new(ShardId(1)), Vec::new());
    machine
        .apply(builder.finish(1_700_000_000_000), &mut Effects::default(), &mut replies)
        .expect("replicas can read what the API accepts");
    assert_eq!(invariants::check(&machine), Ok(()));
    replies.remove(0)
}

/// A submission: one that passes the checks becomes a command that replicas read as the same.
pub(super) fn submit(data: &[u8]) {
    let Some(request) = result(v1::SubmitRequest::decode(data)) else { return };
    assert_ne!(too_long::<v1::SubmitRequest>(data), v1::SubmitRequest::LISTS.first(), "the input has fewer jobs");
    let Some(submit) = fault(check::submit(request, 3, 2, 64 * 1024)) else { return };
    let bytes = fingerprint::encode(&submit);
    let Ok(Command::Submit(read)) = Command::decode(Bytes::copy_from_slice(&bytes)) else {
        panic!("replicas do not read a submission that passed the checks");
    };
    let content = read.content;
    assert_eq!(moso_queue::records::command::Submit { content: submit.content, ..*read }, submit);
    assert_ne!(content, submit.content, "the fingerprint is missing");
    match apply(&bytes) {
        Reply::Refused(refusal) => reached::text(refusal.message),
        _ => reached("made"),
    }
}

/// A worker's frame: the results that pass the checks become commands of a bounded size, and none is lost.
pub(super) fn worker(data: &[u8]) {
    let Some(frame) = result(v1::WorkerFrame::decode(data)) else { return };
    assert_ne!(too_long::<v1::WorkerFrame>(data), v1::WorkerFrame::LISTS.first(), "the input has fewer results");
    reached((frame.hello.is_some(), frame.lease.is_some(), frame.heartbeat.is_some()).cmp(&(true, true, true)) as i8);
    if let Some(lease) = &frame.lease {
        lease.tags.iter().for_each(|tag| _ = fault(check::name("a tag", tag)));
        _ = fault(check::name("owner", &lease.owner));
    }
    let results: Vec<_> = frame
        .results
        .into_iter()
        .filter_map(|result| Some((result.job_id as u16 % 3, fault(frames::read(result))?)))
        .collect();
    let read = results.len();
    let parts = frames::split(results);
    assert_eq!(parts.iter().map(|(_, part)| part.len()).sum::<usize>(), read, "a result is lost");
    for (_, results) in parts {
        assert!(!results.is_empty());
        let command = Command::Results { session: 7, results };
        let bytes = command.to_bytes();
        assert!(bytes.len() <= 2 * RESULTS_BYTES_MAX, "{} bytes of results in one command", bytes.len());
        assert_eq!(Command::decode(bytes.clone().into()), Ok(command));
        assert!(matches!(apply(&bytes), Reply::Results(_) | Reply::Refused(_)));
    }
    reached(read.min(4));
}

/// A meta group that has applied the samples.
fn meta() -> MetaMachine {
    let mut machine = MetaMachine::new();
    for command in [seeds_of("meta/command-bootstrap"), seeds_of("meta/command-put")].concat() {
        machine.apply(1, &command).expect("samples can be read");
    }
    machine
}

/// The selector and the cursor of a listing or an action.
pub(super) fn select(data: &[u8]) {
    let Some((&kind, bytes)) = data.split_first() else { return };
    let (selector, cursor) = if kind.is_multiple_of(2) {
        let Some(request) = result(v1::ListRequest::decode(bytes)) else { return };
        (request.selector.unwrap_or_default(), request.cursor)
    } else {
        let Some(request) = result(v1::ActRequest::decode(bytes)) else { return };
        (request.selector.unwrap_or_default(), String::new())
    };
    if let Some((shard, from)) = fault(read_cursor(&cursor)) {
        let text = write_cursor(shard, from);
        assert_eq!(read_cursor(&text).ok(), Some((shard, from)), "{text:?} is another position");
    }
    static META: LazyLock<MetaView> = LazyLock::new(|| MetaView::new(&meta()).expect("samples can be read"));
    for of in [Of::Jobs, Of::Tasks] {
        let Some(scope) = fault(scope(&selector, of, &META, SHARDS)) else { continue };
        assert!(scope.filters.keys().all(|shard| (1..=SHARDS).contains(shard)), "a shard that does not exist");
        let ids: usize = scope.filters.values().map(|filter| filter.jobs.len() + filter.tasks.len()).sum();
        assert!(ids <= selector.jobs.len() + selector.tasks.len());
        let states =
            |filter: &moso_queue::leader::select::Filter| filter.states.iter().all(|s| JobState::ALL.contains(s));
        assert!(scope.filters.values().all(states));
        reached(scope.filters.len());
    }
}

pub(super) fn select_seeds() -> Vec<Vec<u8>> {
    let tagged = |kind: u8, seeds: Vec<Vec<u8>>| {
        seeds.into_iter().map(move |seed| [&[kind], seed.as_slice()].concat()).collect::<Vec<_>>()
    };
    let queue = v1::Selector { queue: "EXAMPLE".into(), states: vec!["failed".into()], ..Default::default() };
    let list = v1::ListRequest { selector: Some(queue), cursor: "2.e.19000.7".into(), limit: 7, ..Default::default() };
    let mut seeds = [tagged(0, seeds_of("api/ListRequest")), tagged(1, seeds_of("api/ActRequest"))].concat();
    seeds.extend(tagged(0, vec![list.encode_to_vec()]));
    seeds
}

/// Any message, which the first byte chooses: it is the same after it was written and read again.
pub(super) fn message(data: &[u8]) {
    let Some((&kind, bytes)) = data.split_first() else { return };
    let (name, read) = MESSAGES[usize::from(kind) % MESSAGES.len()];
    reached(name);
    let Some(value) = result(read(bytes)) else { return };
    let again = read(value.bytes.as_deref().unwrap_or_default()).expect("what was written can be read");
    let same = again.text == value.text || again.text.contains("NaN");
    assert!(same && again.bytes == value.bytes, "{name} comes back changed");
    if name == "NodeFrame" {
        merge(bytes);
    }
}

/// Merging two frames to a worker loses nothing.
fn merge(bytes: &[u8]) {
    let part = v1::NodeFrame::decode(bytes).expect("it was just read");
    let mut out = part.clone();
    frames::merge(&mut out, part.clone());
    assert_eq!(out.commands.len(), 2 * part.commands.len());
    let accepted = |frame: &v1::NodeFrame| frame.results.as_ref().map_or(0, |results| results.accepted.len());
    assert_eq!(accepted(&out), 2 * accepted(&part));
    assert_eq!(out.lease, part.lease, "the lease changed");
}

pub(super) fn message_seeds() -> Vec<Vec<u8>> {
    let names: Vec<&str> = MESSAGES.iter().map(|(name, _)| *name).collect();
    numbered_seeds("api", &names)
}
