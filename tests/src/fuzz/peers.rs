//! Bytes from other nodes: frames, the bodies of calls, hints.

use super::reached::{reached, result};
use super::seeds_of;
use crate::samples;
use crate::samples::peers::{encoded, frames_of};
use bytes::Bytes;
use moso_base::clock::Clock;
use moso_node::coordination::hints;
use moso_node::model::hint_frame::HintFrame;
use moso_node::net::peer::frame::{Frame, ReadError};
use moso_node::shared_state::NodeState;
use moso_node::shared_state::sessions::Sessions;
use moso_node::shared_state::shards::Shards;
use moso_queue::Command;
use moso_queue::meta::MetaCommand;
use moso_store::disk::{Disk, Limits};
use std::sync::{Arc, LazyLock};

/// Kinds of bodies; the first byte of an input chooses one.
pub(super) const BODIES: [&str; 4] = ["exchange", "lease_parts", "lease_answers", "hint"];
const SHARDS: u16 = 4;

fn check_frame(frame: &Frame) {
    let bytes = encoded(frame);
    let (again, end) = frames_of(&bytes, true);
    assert!(matches!(end, ReadError::Closed), "an encoded frame cannot be read: {end:?}");
    assert_eq!(again, std::slice::from_ref(frame), "a frame comes back changed");
    reached(bytes[8]);
}

fn check_frames(bytes: &[u8], trusted: bool) {
    let (frames, end) = frames_of(bytes, trusted);
    frames.iter().for_each(check_frame);
    match end {
        ReadError::Closed => reached("closed"),
        ReadError::Malformed(why) => reached(why),
    }
}

/// Bytes from a peer that has not identified itself.
pub(super) fn stranger(data: &[u8]) {
    check_frames(data, false);
}

/// Bytes from a known node.
pub(super) fn stream(data: &[u8]) {
    check_frames(data, true);
}

pub(super) fn stream_seeds() -> Vec<Vec<u8>> {
    let mut seeds = seeds_of("peer/");
    seeds.push(seeds.concat());
    seeds
}

/// One frame with correct length and checksum.
pub(super) fn frame(data: &[u8]) {
    let head = [(data.len() as u32).to_le_bytes(), crc32c::crc32c(data).to_le_bytes()].concat();
    check_frames(&[&head, data].concat(), true);
}

pub(super) fn frame_seeds() -> Vec<Vec<u8>> {
    seeds_of("peer/").into_iter().map(|frame| frame[8..].to_vec()).collect()
}

/// The body of a call, a reply or a hint.
pub(super) fn call(data: &[u8]) {
    let Some((&kind, body)) = data.split_first() else { return };
    match BODIES.get(usize::from(kind)) {
        Some(what) => {
            let name = format!("call/{what}");
            let Some(value) = result(samples::read(&name, body)) else { return };
            // A value may have several encodings, but one is written.
            let bytes = value.bytes.expect("samples of calls have bytes");
            let again = samples::read(&name, &bytes).expect("what was written can be read");
            assert_eq!(again.text, value.text, "{what} comes back changed");
            assert_eq!(again.bytes, Some(bytes), "{what} is written in two ways");
        }
        // The handler decodes a command before it proposes it.
        None if usize::from(kind) == BODIES.len() => drop(result(Command::decode(Bytes::copy_from_slice(body)))),
        None => drop(result(MetaCommand::decode(body))),
    }
}

fn node_state() -> NodeState {
    let shards = Shards::new(SHARDS);
    shards.iter().for_each(|slot| slot.replicas.store(vec![1, 2, 3].into()));
    let node_state = NodeState::standalone(1, "sample".to_owned(), shards, Clock::default(), DISK.clone());
    node_state.set_others([2, 3].into_iter());
    node_state
}

static DISK: LazyLock<Arc<Disk>> = LazyLock::new(|| {
    let none = Limits { low: 0, reserve: 0 };
    Arc::new(
        Disk::open(1, &std::env::temp_dir().join(format!("moso-fuzz-{}", std::process::id())), none, 3_000, 0)
            .expect("a disk without a reserve"),
    )
});

/// A hint frame, and its effect on a node.
pub(super) fn hints(data: &[u8]) {
    let node_state = node_state();
    match HintFrame::decode(data) {
        Some(HintFrame::Hints(told)) => {
            reached("hints");
            reached(told.shards.len().min(8));
            let draining = told.draining;
            hints::receive(&node_state, 2, (*told).clone());
            hints::receive(&node_state, 9, *told);
            assert_eq!(node_state.is_draining(2), draining);
            assert!(!node_state.is_draining(9), "a node that is not a member has an effect");
            assert!(
                node_state.shards.iter().all(|slot| [0, 2].contains(&slot.leader())),
                "a shard is led by a node that is not a member"
            );
        }
        Some(HintFrame::Rejected(rows)) => moso_node::shared_state::rejections::Rejections::default().heard(2, rows),
        Some(HintFrame::Live(jobs)) => {
            let live = moso_node::shared_state::live::LiveJobs::default();
            live.heard(2, jobs.clone());
            live.heard(3, jobs);
            live.add_told(&mut std::collections::BTreeMap::new(), |_| true);
        }
        Some(HintFrame::Waiting(requests)) => {
            node_state.dispatch.offers().heard(2, requests);
            node_state.dispatch.offers().add_waiting(&mut std::collections::BTreeMap::new(), |_| true);
        }
        Some(HintFrame::Work(news)) => {
            reached("work");
            [2, 9].into_iter().for_each(|from| hints::receive_updates(&node_state, from, &news));
            let told = node_state.hints();
            for (shard, hint) in &news {
                told[&2].work(hint.queue, |_, found| assert!(found.queue == hint.queue && found.ready > 0, "{shard}"));
            }
        }
        Some(HintFrame::Signals(words)) => {
            reached("words");
            let sessions = Sessions::default();
            words.iter().for_each(|word| assert!(!sessions.tell(word), "there are no sessions"));
        }
        Some(HintFrame::Places(seen)) => {
            node_state.dispatch.places().heard(2, seen, 0);
            let class = moso_queue::ClassKey { queue: 1, avoid: 1, ..Default::default() };
            node_state.better_place_anywhere(&class, &moso_queue::dispatch::Place::new(1, ""));
        }
        Some(HintFrame::Probed(name)) => node_state.dispatch.places().probed(name, 0),
        None => reached("neither"),
    }
}
