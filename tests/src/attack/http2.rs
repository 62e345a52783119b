//! Invalid and excessive HTTP/2 frames on the port of the API.

use super::client::Script;
use super::raw::{self, END_HEADERS, END_STREAM, kind};
use super::{Group, How::Play};
use rand::{Rng, SeedableRng, rngs::SmallRng};

/// Frames in one write.
const FRAMES: usize = 200;
pub(super) const SUBMIT: &str = "/moso.v1.Jobs/Submit";

pub(super) const GROUP: Group = Group {
    port: "api",
    must: "cut off, or answered within the limits of frames, heads and calls",
    attacks: &[
        ("no_preface", Play(8, |_| Script { first: noise(4_096), ..Script::default() })),
        ("silence", Play(200, |_| Script { first: raw::PREFACE[..10].to_vec(), stays: true, ..Script::default() })),
        ("settings_flood", Play(8, |_| flood(raw::hello(&[]), kind::SETTINGS, 0, &[0, 4, 0, 0, 0xff, 0xff]))),
        ("ping_flood", Play(8, |_| flood(raw::hello(&[]), kind::PING, 0, &[1; 8]))),
        ("goaway_spam", Play(8, |_| flood(raw::hello(&[]), kind::GOAWAY, 0, &[0; 8]))),
        ("window_overflow", Play(8, |_| flood(raw::hello(&[]), kind::WINDOW_UPDATE, 0, &0x7fff_ffffu32.to_be_bytes()))),
        (
            "continuation_flood",
            Play(8, |_| flood(open_call(0), kind::CONTINUATION, 1, &raw::field("x", &"y".repeat(100)))),
        ),
        ("empty_data_flood", Play(8, |_| flood(open_call(END_HEADERS), kind::DATA, 1, &[]))),
        ("rapid_reset", Play(8, |_| calls(&[], true))),
        // As many calls as possible, none of which ends.
        ("stream_flood", Play(8, |_| calls(&[], false))),
        ("huge_head", Play(8, |_| calls(&raw::field("x", &"y".repeat(15_000)), false))),
        ("head_bomb", Play(8, |_| calls(&bomb(), false))),
        ("random_frames", Play(8, |_| random_frames())),
        ("slow_frames", Play(200, |_| Script { first: slow_call(), slowly: true, ..Script::default() })),
        ("churn", Play(32, |_| Script { first: short_call(), leaves: true, ..Script::default() })),
    ],
};

fn noise(bytes: usize) -> Vec<u8> {
    let mut noise = vec![0; bytes];
    SmallRng::seed_from_u64(1).fill_bytes(&mut noise);
    noise
}

/// Endless frames of one kind after `first`.
fn flood(first: Vec<u8>, kind: u8, stream: u32, payload: &[u8]) -> Script {
    let mut flood = Vec::new();
    (0..FRAMES).for_each(|_| raw::frame(&mut flood, kind, 0, stream, payload));
    Script { first, flood, ..Script::default() }
}

/// The beginning of a call, with these flags.
fn open_call(flags: u8) -> Vec<u8> {
    let mut first = raw::hello(&[]);
    raw::frame(&mut first, kind::HEADERS, flags, 1, &raw::call_head(SUBMIT, "application/grpc"));
    first
}

fn slow_call() -> Vec<u8> {
    let mut first = raw::hello(&[]);
    raw::call(&mut first, 1, SUBMIT, &[0; 1_000], true);
    first
}

fn short_call() -> Vec<u8> {
    let mut first = raw::hello(&[]);
    raw::frame(&mut first, kind::HEADERS, END_HEADERS | END_STREAM, 1, &raw::call_head("/x/Y", "application/grpc"));
    first
}

/// Endless calls with these additional headers, each reset at once if `reset` is set.
fn calls(headers: &[u8], reset: bool) -> Script {
    let head = [raw::call_head(SUBMIT, "application/grpc"), headers.to_vec()].concat();
    let mut script = Script { first: raw::hello(&[]), ..Script::default() };
    let mut add = |kind, flags, stream, payload: &[u8]| {
        script.number_at.push(script.flood.len() + 5);
        raw::frame(&mut script.flood, kind, flags, stream, payload);
    };
    // With two frames for each call, half of the ids are left out, which HTTP/2 allows.
    for stream in (1..).step_by(2).take(FRAMES) {
        add(kind::HEADERS, END_HEADERS, stream, &head);
        if reset {
            add(kind::RST_STREAM, 0, stream, &8u32.to_be_bytes());
        }
    }
    script
}

/// Puts a header of 4 KiB into the table once, and refers to it thousands of times with one byte.
fn bomb() -> Vec<u8> {
    let mut named = raw::field("x", &"y".repeat(4_000));
    named[0] = 0x40;
    [named, vec![0x80 | 62; 8_000]].concat()
}

fn random_frames() -> Script {
    let mut rng = SmallRng::seed_from_u64(rand::random());
    let mut first = raw::hello(&[]);
    for _ in 0..FRAMES {
        let mut payload = vec![0; (rng.next_u32() % 300) as usize];
        rng.fill_bytes(&mut payload);
        let (kind, flags, stream) = (rng.next_u32() as u8 % 12, rng.next_u32() as u8, rng.next_u32() % 16);
        raw::frame(&mut first, kind, flags, stream, &payload);
    }
    Script { first, ..Script::default() }
}
