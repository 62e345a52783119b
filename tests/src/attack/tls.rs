//! Invalid TLS handshakes, and other bytes on ports that expect TLS.

use super::client::{Script, Seen};
use super::probe::{Answer, Outcome, again, ask, connect};
use super::raw;
use super::secure::{self, Line};
use super::victim::Target;
use super::{
    Group,
    How::{Cut, EachPort, Own, Play},
};
use anyhow::{Result, bail, ensure};
use rand::{Rng, SeedableRng, rngs::SmallRng};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Messages, with their names for errors.
pub(super) type Words = Vec<(&'static str, Vec<u8>)>;

pub(super) const GROUPS: &[Group] = &[
    Group {
        port: "tls",
        must: "an alert or nothing, on every port",
        attacks: &[
            ("plain_text", EachPort(plain_text)),
            ("old_versions", EachPort(old_versions)),
            ("weak_ciphers", EachPort(weak_ciphers)),
            ("broken_greetings", EachPort(broken_greetings)),
        ],
    },
    Group {
        port: "tls",
        must: "cut off within 10 s",
        attacks: &[("open_greeting", Cut(200, |_| greeting(40, true), Duration::from_secs(10)))],
    },
    Group {
        port: "tls",
        must: "one signature for each handshake",
        attacks: &[
            // Disconnects in the middle of the handshake, when the node has already signed.
            ("half_greetings", Play(32, |_| greeting(usize::MAX, false))),
            ("greeting_churn", Own(|target, until| Box::pin(greeting_churn(target, until)))),
        ],
    },
    Group {
        port: "tls",
        must: "cut off",
        attacks: &[
            // Random bytes after a complete handshake, encrypted or not.
            ("garbage_inside", Own(|target, until| Box::pin(garbage(target, false, until)))),
            ("garbage_below", Own(|target, until| Box::pin(garbage(target, true, until)))),
        ],
    },
];

const WIDTH: usize = 8;

/// Kinds of TLS records.
const ALERT: u8 = 21;
const HANDSHAKE: u8 = 22;

/// The first message of a client that knows TLS up to this version, and these cipher suites.
fn client_hello(version: [u8; 2], suites: &[[u8; 2]]) -> Vec<u8> {
    let mut body = version.to_vec();
    body.extend([7; 32]);
    // No session, the cipher suites, no compression.
    body.push(0);
    body.extend((suites.len() as u16 * 2).to_be_bytes());
    body.extend(suites.concat());
    body.extend([1, 0]);
    // Extensions: signatures (ECDSA with SHA-384 and SHA-256), groups (P-256), point formats.
    body.extend([0, 24]);
    body.extend([0, 13, 0, 6, 0, 4, 5, 3, 4, 3]);
    body.extend([0, 10, 0, 4, 0, 2, 0, 23]);
    body.extend([0, 11, 0, 2, 1, 0]);
    let message = [&[1, 0, 0, body.len() as u8][..], &body].concat();
    [&[HANDSHAKE, 3, 1, 0, message.len() as u8][..], &message].concat()
}

const SUITES: [[u8; 2]; 2] = [[0xc0, 0x2b], [0xc0, 0x13]];

/// Fails unless the node has answered with an alert, or not at all.
fn judge(what: &str, answer: &Answer) -> Result<Outcome> {
    match answer.bytes.first() {
        None if answer.closed => Ok(Outcome::Cut),
        Some(&ALERT) => Ok(Outcome::Refused),
        None => bail!("{what}: the node neither answers nor hangs up"),
        Some(_) => bail!("{what}: the node answers with {:02x?}", &answer.bytes[..answer.bytes.len().min(40)]),
    }
}

/// Sends each message to each port. The node may only answer with an alert.
pub(super) async fn at_all_ports(target: Arc<Target>, words: Words, until: Instant) -> Result<Seen> {
    let (ports, words) = (target.ports(), Arc::new(words));
    let all = ports.len() * words.len();
    let attempt = move |turn: usize| {
        let (port, word) = (turn % ports.len(), turn / ports.len() % words.len());
        let (port, (what, bytes)) = (ports[port].clone(), words[word].clone());
        async move {
            let Some(stream) = connect(&port).await else { return Ok(Outcome::Unconnected) };
            judge(what, &ask(stream, &bytes).await)
        }
    };
    again(all, until, attempt).await
}

fn plain_text() -> Words {
    vec![
        ("plain HTTP", b"GET /metrics HTTP/1.1\r\nHost: x\r\n\r\n".to_vec()),
        ("plain gRPC", [raw::hello(&[]), raw::call_head("/moso.v1.Admin/Cluster", "application/grpc")].concat()),
    ]
}

fn old_versions() -> Words {
    vec![
        ("TLS 1.1", client_hello([3, 2], &SUITES)),
        ("TLS 1.0", client_hello([3, 1], &SUITES)),
        ("SSL 3", client_hello([3, 0], &SUITES)),
    ]
}

/// Cipher suites with RC4, 3DES, export keys, or without encryption or forward secrecy.
fn weak_ciphers() -> Words {
    let weak = [[0, 0x2f], [0, 1], [0, 3], [0, 5], [0, 0x0a], [0xc0, 0x11]];
    vec![("weak ciphers", client_hello([3, 3], &weak))]
}

fn broken_greetings() -> Words {
    let whole = client_hello([3, 3], &SUITES);
    let mut huge = whole.clone();
    huge[3..5].copy_from_slice(&[0xff, 0xff]);
    huge.resize(70_000, 0);
    let mut lengths = whole.clone();
    lengths[6..9].copy_from_slice(&[0xff, 0xff, 0xff]);
    lengths.resize(40_000, 0);
    let alerts = [ALERT, 3, 3, 0, 2, 1, 0].repeat(1_000);
    vec![("a record too large", huge), ("a greeting of 16 MiB", lengths), ("alerts", alerts)]
}

/// The beginning of a handshake, up to this many bytes.
fn greeting(bytes: usize, stays: bool) -> Script {
    let mut first = client_hello([3, 3], &SUITES);
    first.truncate(bytes);
    Script { first, stays, leaves: !stays, ..Script::default() }
}

/// Complete handshakes, one after the other.
async fn greeting_churn(target: Arc<Target>, until: Instant) -> Result<Seen> {
    let greet = move |_| {
        let target = target.clone();
        async move {
            secure::line(&target, &target.api, None, b"h2")
                .await
                .map(|line| line.map_or(Outcome::Cut, |_| Outcome::Done))
        }
    };
    again(WIDTH, until, greet).await
}

async fn garbage(target: Arc<Target>, below: bool, until: Instant) -> Result<Seen> {
    let mut noise = vec![0; 100_000];
    SmallRng::seed_from_u64(rand::random()).fill_bytes(&mut noise);
    let noise: Arc<[u8]> = noise.into();
    let attempt = move |turn: usize| {
        let (target, noise) = (target.clone(), noise.clone());
        async move {
            let ports = target.ports();
            let port = &ports[turn % ports.len()];
            let protocol: &[u8] = if *port == target.api { b"h2" } else { b"http/1.1" };
            // Only a node can complete the handshake on the port for nodes.
            let pair = (*port == target.peer).then(|| target.forged().pairs.other_node.clone());
            let Some(line) = secure::line(&target, port, pair.as_ref(), protocol).await? else {
                return Ok(Outcome::Cut);
            };
            said(&ask_below(line, below, &noise).await)
        }
    };
    again(WIDTH, until, attempt).await
}

async fn ask_below(line: Line, below: bool, noise: &[u8]) -> Answer {
    match below {
        true => ask(line.into_inner().0, noise).await,
        false => ask(line, noise).await,
    }
}

/// Fails unless the node has ended the connection.
fn said(answer: &Answer) -> Result<Outcome> {
    ensure!(answer.closed, "the node keeps a connection on which it got random bytes");
    Ok(if answer.bytes.is_empty() { Outcome::Cut } else { Outcome::Refused })
}
