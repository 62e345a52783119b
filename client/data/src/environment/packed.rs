//! Compressed bytes as text, for a job's body.

use crate::error::{Error, Result};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use flate2::Compression;
use flate2::read::{GzDecoder, GzEncoder};
use std::io::Read as _;

/// Maximum unpacked size. Linux allows a process at most 6 MiB of arguments and variables.
pub const BYTES_MAX: u64 = 8 << 20;

pub fn pack(bytes: &[u8]) -> String {
    let mut packed = Vec::new();
    GzEncoder::new(bytes, Compression::best()).read_to_end(&mut packed).expect("memory can always be read");
    BASE64_STANDARD.encode(packed)
}

pub fn unpack(text: &str) -> Result<Vec<u8>> {
    let (mut bytes, packed) = (Vec::new(), BASE64_STANDARD.decode(text).unwrap_or_default());
    match GzDecoder::new(&packed[..]).take(BYTES_MAX + 1).read_to_end(&mut bytes) {
        Ok(length) if length as u64 <= BYTES_MAX => Ok(bytes),
        _ => Err(Error::Damaged(format!(
            "the compressed part of the job's body is damaged or exceeds {BYTES_MAX} bytes"
        ))),
    }
}
