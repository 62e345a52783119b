//! The bodies of plain jobs. Each begins with a mark that names its job, and the rest follows from that mark. So a worker
//! can check every byte without a table.

use crate::driver::draw::{NOISE_BYTES, Noise, scramble};
use crate::driver::work::Leased;
use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use std::ops::{Range, RangeInclusive};
use std::time::Duration;

const MARK_BYTES: usize = 20;
const _: () = assert!(MARK_BYTES < crate::args::BODY_BYTES_MIN);
/// The position of a body that all jobs of an array share.
pub const SHARED: Range<u32> = u32::MAX - 1..u32::MAX;

/// The sizes of the bodies, in bytes.
#[derive(Clone)]
pub struct Bodies(pub RangeInclusive<usize>);

impl Bodies {
    /// Makes the bodies of a task, as slices of one buffer.
    pub fn make(&self, noise: &Noise, task: u64, due: Option<Duration>, positions: Range<u32>) -> Vec<Bytes> {
        let due_us = due.map_or(u64::MAX, |due| due.as_micros() as u64);
        let mut buffer = BytesMut::with_capacity(self.0.end() * positions.len());
        let body = |position| {
            buffer.put_u64_le(task);
            buffer.put_u32_le(position);
            buffer.put_u64_le(due_us);
            buffer.put_slice(self.text(noise, task, position, due_us));
            buffer.split().freeze()
        };
        positions.map(body).collect()
    }

    /// Describes the job with this body and this index in its task. The caller fills in its IDs.
    pub fn read(&self, noise: &Noise, mut body: &[u8], index: u32) -> Leased {
        if body.len() < MARK_BYTES {
            return Leased::default();
        }
        let (task, position, due_us) = (body.get_u64_le(), body.get_u32_le(), body.get_u64_le());
        Leased {
            key: Some((task, if position == SHARED.start { index } else { position })),
            is_intact: body == self.text(noise, task, position, due_us),
            due: (due_us != u64::MAX).then(|| Duration::from_micros(due_us)),
            ..Leased::default()
        }
    }

    fn text<'a>(&self, noise: &'a Noise, task: u64, position: u32, due_us: u64) -> &'a [u8] {
        let chance = scramble(scramble(task ^ scramble(due_us)).wrapping_add(position.into())) as usize;
        let bytes = self.0.start() + (chance >> 32) % (self.0.end() - self.0.start() + 1) - MARK_BYTES;
        &noise.0.as_bytes()[chance % (NOISE_BYTES - bytes)..][..bytes]
    }
}

/// Changes the last byte, as `--plant payload` asks.
pub fn damage(body: &[u8]) -> Bytes {
    body.iter().enumerate().map(|(at, byte)| byte ^ u8::from(at + 1 == body.len())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_changed_or_missing_byte_is_detected() {
        let (bodies, noise, due) = (Bodies(24..=60), Noise::new(1), Some(Duration::from_secs(9)));
        for (position, body) in (0..).zip(bodies.make(&noise, 7, due, 0..20)) {
            let read = bodies.read(&noise, &body, 99);
            assert!(
                bodies.0.contains(&body.len()) && read.is_intact && (read.key, read.due) == (Some((7, position)), due)
            );
            for at in 0..body.len() {
                let mut changed = body.to_vec();
                changed[at] ^= 1;
                assert!(!bodies.read(&noise, &changed, 0).is_intact && !bodies.read(&noise, &body[..at], 0).is_intact);
            }
        }
        let shared = bodies.read(&noise, &bodies.make(&noise, 7, None, SHARED)[0], 99);
        assert_eq!((shared.key, shared.due), (Some((7, 99)), None));
    }
}
