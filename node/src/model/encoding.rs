//! The encoding of calls between nodes: MessagePack with field names.

use bytes::Bytes;
use moso_proto::Code;
use moso_queue::Fault;
use serde::Serialize;
use serde::de::{DeserializeOwned, IgnoredAny};

/// The bytes with which lists of more than 15 items begin.
const LONG_LISTS: [u8; 2] = [0xdc, 0xdd];

pub fn encode<T: Serialize>(value: &T) -> Bytes {
    rmp_serde::to_vec_named(value).expect("plain values encode into memory").into()
}

pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, Fault> {
    check_lengths(bytes)?;
    rmp_serde::from_slice(bytes).map_err(unreadable)
}

/// Serde reserves up to 1 MiB for each list by the length that the message claims, before it has seen the items.
fn check_lengths(bytes: &[u8]) -> Result<(), Fault> {
    if LONG_LISTS.iter().any(|marker| bytes.contains(marker)) {
        rmp_serde::from_slice::<IgnoredAny>(bytes).map_err(unreadable)?;
    }
    Ok(())
}

pub fn unreadable(error: impl std::fmt::Display) -> Fault {
    Fault::new(Code::Internal, format!("cannot decode a message from another node: {error}"))
}
