//! A gRPC codec that refuses messages with too many list items before decoding them.

use crate::shape::{List, Shape, too_long};
use crate::{Code, META_CODE};
use bytes::{Buf, Bytes};
use prost::Message;
use std::marker::PhantomData;
use tonic::Status;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::metadata::MetadataValue;

/// Encodes `T` and decodes `U`.
#[derive(Clone, Debug)]
pub struct Bounded<T, U>(PhantomData<(T, U)>);

impl<T, U> Default for Bounded<T, U> {
    fn default() -> Self {
        Bounded(PhantomData)
    }
}

impl<T, U> Codec for Bounded<T, U>
where
    T: Message + Default + Send + 'static,
    U: Message + Default + Shape + Send + 'static,
{
    type Encode = T;
    type Decode = U;
    type Encoder = Writer<T>;
    type Decoder = Reader<U>;

    fn encoder(&mut self) -> Writer<T> {
        Writer(PhantomData)
    }

    fn decoder(&mut self) -> Reader<U> {
        Reader(PhantomData)
    }
}

/// Encodes messages.
#[derive(Clone, Debug)]
pub struct Writer<T>(PhantomData<T>);

impl<T: Message> Encoder for Writer<T> {
    type Item = T;
    type Error = Status;

    fn encode(&mut self, message: T, buf: &mut EncodeBuf<'_>) -> Result<(), Status> {
        // A buffer that grows step by step copies a large message once more.
        buf.reserve(message.encoded_len());
        message.encode_raw(buf);
        Ok(())
    }
}

/// Decodes messages.
#[derive(Clone, Debug)]
pub struct Reader<U>(PhantomData<U>);

impl<U: Message + Default + Shape> Decoder for Reader<U> {
    type Item = U;
    type Error = Status;

    fn decode(&mut self, buf: &mut DecodeBuf<'_>) -> Result<Option<U>, Status> {
        // A slice of the receive buffer, not a copy.
        decode(buf.copy_to_bytes(buf.remaining())).map(Some)
    }
}

pub(crate) fn decode<U: Message + Default + Shape>(bytes: Bytes) -> Result<U, Status> {
    if let Some(list) = too_long::<U>(&bytes) {
        return Err(refusal(list));
    }
    U::decode(bytes).map_err(|error| coded(Code::Invalid, format!("cannot decode the message: {error}")))
}

fn refusal(list: &List) -> Status {
    coded(Code::TooLarge, format!("more than {} {} in one message: split it", list.max, list.name))
}

fn coded(code: Code, message: String) -> Status {
    let mut status = Status::invalid_argument(message);
    status.metadata_mut().insert(META_CODE, MetadataValue::from_static(code.name()));
    status
}
