//! What a call between nodes consists of: a request type, its reply type, and their encodings.
//! The calls themselves are listed in `shards/calls/table.rs`.

use super::encoding::{self, unreadable};
use bytes::Bytes;
use moso_queue::Fault;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::fmt::Debug;

/// Status of a reply whose body is a [`Fault`].
const FAULT: u8 = 1;

/// A request to another node.
pub trait Call: Debug + Sized + Send + Sync + 'static {
    type Reply: Debug + Send + 'static;

    /// The kind of call in the frame.
    const KIND: u8;
    const REQUEST: Codec<Self>;
    const REPLY: Codec<Self::Reply>;

    fn encode(&self) -> Bytes {
        (Self::REQUEST.encode)(self)
    }

    fn decode(body: Bytes) -> Result<Self, Fault> {
        (Self::REQUEST.decode)(body)
    }

    fn encode_reply(reply: &Self::Reply) -> Bytes {
        (Self::REPLY.encode)(reply)
    }

    fn decode_reply(body: Bytes) -> Result<Self::Reply, Fault> {
        (Self::REPLY.decode)(body)
    }
}

/// Converts between a value and the body of a frame.
pub struct Codec<T> {
    encode: fn(&T) -> Bytes,
    decode: fn(Bytes) -> Result<T, Fault>,
}

/// MessagePack with field names.
pub const fn named<T: Serialize + DeserializeOwned>() -> Codec<T> {
    Codec { encode: |value| encoding::encode(value), decode: |body| encoding::decode(&body) }
}

/// For messages of the public API.
pub const fn protobuf<T: prost::Message + Default>() -> Codec<T> {
    Codec { encode: |value| value.encode_to_vec().into(), decode: |body| T::decode(body).map_err(unreadable) }
}

/// For file contents, and for commands, whose encoding has its own versions. Nothing is copied.
pub const fn raw<T: Clone + From<Bytes> + Into<Bytes>>() -> Codec<T> {
    Codec { encode: |value| value.clone().into(), decode: |body| Ok(body.into()) }
}

/// The status and body with which a call is refused.
pub fn encode_fault(fault: &Fault) -> (u8, Bytes) {
    (FAULT, encoding::encode(fault))
}

pub fn decode_fault(body: &[u8]) -> Fault {
    encoding::decode(body).unwrap_or_else(|unreadable| unreadable)
}

/// For `#[serde(with)]`: stores the messages of the public API in a field as byte strings.
pub mod messages {
    use bytes::Bytes;
    use prost::Message;
    use serde::de::Error as _;
    use serde::{Deserialize as _, Deserializer, Serializer};

    pub fn serialize<M: Message, S: Serializer>(messages: &[M], serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(messages.iter().map(|message| Bytes::from(message.encode_to_vec())))
    }

    pub fn deserialize<'de, M: Message + Default, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<M>, D::Error> {
        let encoded = Vec::<Bytes>::deserialize(deserializer)?;
        encoded.into_iter().map(|bytes| M::decode(bytes).map_err(D::Error::custom)).collect()
    }
}

/// Like [`messages`], for an `Option`.
pub mod optional_message {
    use prost::Message;
    use serde::{Deserializer, Serializer};

    pub fn serialize<M: Message, S: Serializer>(message: &Option<M>, serializer: S) -> Result<S::Ok, S::Error> {
        super::messages::serialize(message.as_slice(), serializer)
    }

    pub fn deserialize<'de, M: Message + Default, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<Option<M>, D::Error> {
        Ok(super::messages::deserialize(deserializer)?.pop())
    }
}
