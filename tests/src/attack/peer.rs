//! Invalid messages on the port for nodes.

use super::client::Script;
use super::victim::Target;
use super::{Group, How::Play};
use crate::samples::peers::encoded;
use moso_base::limits::PEER_FRAME_BYTES_MAX;
use moso_node::net::peer::frame::{Frame, Handshake, PROTOCOL};
use moso_proto::level::LEVEL;
use moso_store::StoreId;

pub(super) const GROUP: Group = Group {
    port: "peer",
    must: "refused in the greeting, or cut off within 5 s",
    attacks: &[
        ("wrong_magic", Play(8, |_| say(b"GET / HTTP/1.1\r\nHost: node\r\n\r\n".to_vec()))),
        ("other_cluster", Play(8, |target| say(hello(Handshake { cluster: "another".into(), ..greeting(target) })))),
        ("forged_store", Play(8, |target| say(hello(greeting(target))))),
        ("replayed_greeting", Play(1, replayed_greeting)),
        ("huge_length", Play(8, |_| say([&[0xff; 4][..], &[0; 60_000]].concat()))),
        ("unknown_kind", Play(8, |_| unknown_kind())),
        // Many connections that stay silent.
        ("stranger_flood", Play(200, |_| Script { stays: true, ..Script::default() })),
        ("slow_greeting", Play(200, |target| Script { slowly: true, ..say(hello(greeting(target))) })),
        ("churn", Play(32, |_| Script { leaves: true, ..say(vec![0; 3]) })),
    ],
};

fn say(first: Vec<u8>) -> Script {
    Script { first, ..Script::default() }
}

fn hello(greeting: Handshake) -> Vec<u8> {
    encoded(&Frame::Hello(greeting))
}

/// The greeting of a node, as far as a stranger can know it.
pub(super) fn greeting(target: &Target) -> Handshake {
    Handshake {
        protocol: PROTOCOL,
        cluster: target.cluster.clone(),
        node: target.other,
        store: StoreId(1),
        to: target.node,
        level: LEVEL,
    }
}

/// The greeting of another node, as recorded from the network. Without TLS, the node accepts it. Then comes the
/// beginning of the largest possible frame.
fn replayed_greeting(target: &Target) -> Script {
    let mut first = hello(Handshake { store: target.other_store, ..greeting(target) });
    first.extend_from_slice(&(PEER_FRAME_BYTES_MAX as u32).to_le_bytes());
    first.extend_from_slice(&[0; 1_000]);
    Script { stays: true, ..say(first) }
}

fn unknown_kind() -> Script {
    let mut first = encoded(&Frame::Ping);
    first[8] = 200;
    let crc = crc32c::crc32c(&first[8..]);
    first[4..8].copy_from_slice(&crc.to_le_bytes());
    say(first)
}
