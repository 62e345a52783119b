//! Checksums (CRC-32C) of payloads that may be large. `crc-fast` is quicker for those, and `crc32c` for small ones.
//!
//! Checksums can be joined, so that a payload is read once although several cover it. The crates' own functions for that
//! take longer than reading it again.

/// The polynomial, with reversed bits.
pub const POLYNOMIAL: u32 = 0x82f6_3b78;
/// `crc-fast` uses vector instructions above this many bytes.
const SMALL_BYTES_MAX: usize = 256;
/// Reading fewer bytes again is cheaper than joining.
const JOINED_BYTES_MIN: usize = 16 << 10;

/// x to the power of 8 · 2ⁿ, which stands for 2ⁿ zero bytes.
const ZEROS: [u32; usize::BITS as usize] = {
    let (mut powers, mut n) = ([1 << 23; usize::BITS as usize], 1);
    while n < powers.len() {
        powers[n] = multiply(powers[n - 1], powers[n - 1]);
        n += 1;
    }
    powers
};

const fn multiply(mut a: u32, mut b: u32) -> u32 {
    let mut product = 0;
    while a != 0 {
        product ^= b * (a >> 31);
        a <<= 1;
        b = (b >> 1) ^ (POLYNOMIAL * (b & 1));
    }
    product
}

pub fn of(bytes: &[u8]) -> u32 {
    if bytes.len() <= SMALL_BYTES_MAX { crc32c::crc32c(bytes) } else { crc_fast::crc32_iscsi(bytes) }
}

/// The checksum of these bytes after others, whose checksum is `before`.
pub fn append(before: u32, bytes: &[u8]) -> u32 {
    Sum::of(bytes).map_or_else(|| crc32c::crc32c_append(before, bytes), |sum| sum.after(before))
}

/// The checksum of some bytes alone.
#[derive(Clone, Copy, Debug)]
pub struct Sum {
    crc: u32,
    pub bytes: usize,
    /// What as many zero bytes multiply a checksum by.
    factor: u32,
}

impl Sum {
    /// `None`: they are too few to be worth it.
    pub fn of(bytes: &[u8]) -> Option<Sum> {
        (bytes.len() >= JOINED_BYTES_MIN).then(|| {
            let powers = ZEROS.iter().enumerate().filter(|(n, _)| bytes.len() >> n & 1 == 1).map(|(_, power)| *power);
            Sum { crc: of(bytes), bytes: bytes.len(), factor: powers.fold(1 << 31, multiply) }
        })
    }

    /// The checksum of these bytes after others, whose checksum is `before`.
    pub fn after(&self, before: u32) -> u32 {
        multiply(before, self.factor) ^ self.crc
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_crates_agree_at_any_length_and_alignment() {
        let bytes: Vec<u8> = (0..2_500u32).map(|at| (at.wrapping_mul(2_654_435_761) >> 24) as u8).collect();
        for end in 0..bytes.len() {
            for part in [&bytes[..end], &bytes[end..]] {
                assert_eq!(of(part), crc32c::crc32c(part), "{end}");
            }
        }
    }

    #[test]
    fn joining_equals_reading_again() {
        let bytes: Vec<u8> = (0..300_000u32).map(|at| (at.wrapping_mul(2_654_435_761) >> 24) as u8).collect();
        assert!(Sum::of(&bytes[..JOINED_BYTES_MIN - 1]).is_none());
        for (cut, end) in [(0, JOINED_BYTES_MIN), (1, 65_536), (27, 131_098), (100_000, 300_000)] {
            let joined = Sum::of(&bytes[cut..end]).unwrap().after(crc32c::crc32c(&bytes[..cut]));
            assert_eq!(joined, crc32c::crc32c(&bytes[..end]), "{cut} {end}");
        }
    }
}
