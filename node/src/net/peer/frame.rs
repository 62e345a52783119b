//! The format of messages between nodes. Numbers are little endian.
//!
//! ```text
//! frame     length u32 | crc32c u32 | kind u8 | body      length and checksum: of kind and body
//!
//! hello     protocol u16 | node u32 | to u32 | store u128 | length u8 | cluster | level u32   first frame of the caller
//! ack       like hello                                                                        its answer
//! refused   text                                                                              or this, and the end
//! lost      text                                                     or this, if the caller has lost its data directory
//! raft      shard u16 | length u32 | message, repeated
//! call      id u64 | shard u16 | kind u8 | body
//! answer    id u64 | status u8 | body
//! hints     body
//! ping, pong
//! ```
//!
//! The layouts of hello, ack and refused never change, so that any two versions can find out that they differ. New
//! fields are added at the end, and ignored by versions that do not know them.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use moso_base::limits::{
    CLUSTER_NAME_BYTES_MAX, PEER_BATCH_MESSAGES_MAX, PEER_FRAME_BYTES_MAX, PEER_GROW_BYTES, PEER_HANDSHAKE_BYTES_MAX,
    PEER_READ_BYTES,
};
use moso_store::{StoreId, crc};
use std::io;
use tokio::io::{AsyncRead, AsyncReadExt};

/// Protocol version. Nodes with different versions do not talk to each other.
pub const PROTOCOL: u16 = 1;

const HEAD_BYTES: usize = 8;
/// Bytes of a Raft message's header within its frame.
pub const MESSAGE_HEAD_BYTES: usize = 6;
/// Maximum size of a body, which fits in a frame of any kind.
pub const BODY_BYTES_MAX: usize = PEER_FRAME_BYTES_MAX - 16;

const HELLO: u8 = 1;
const ACK: u8 = 2;
const REFUSED: u8 = 3;
const RAFT: u8 = 4;
const CALL: u8 = 5;
const ANSWER: u8 = 6;
const HINTS: u8 = 7;
const PING: u8 = 8;
const PONG: u8 = 9;
const LOST: u8 = 10;

/// Identifies the sender, and names the node that it wants to reach.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Handshake {
    pub protocol: u16,
    pub cluster: String,
    pub node: u32,
    pub store: StoreId,
    pub to: u32,
    /// The node's feature level. Nodes with different levels do not talk to each other.
    pub level: u32,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Frame {
    Hello(Handshake),
    Ack(Handshake),
    Refused(String),
    Lost(String),
    Raft(Vec<(u16, Bytes)>),
    Call { id: u64, shard: u16, kind: u8, body: Bytes },
    Answer { id: u64, status: u8, body: Bytes },
    Hints(Bytes),
    Ping,
    Pong,
}

#[derive(Debug)]
pub enum ReadError {
    /// The connection was closed or lost.
    Closed,
    /// No node sends such bytes.
    Malformed(&'static str),
}

const INCOMPLETE: ReadError = ReadError::Malformed("incomplete frame");

impl From<io::Error> for ReadError {
    fn from(_: io::Error) -> Self {
        ReadError::Closed
    }
}

impl Frame {
    /// Appends the encoded frame. Bodies must have at most [`BODY_BYTES_MAX`], and batches must fit in a frame.
    pub fn encode(&self, out: &mut BytesMut) {
        match self {
            Frame::Hello(handshake) => frame(out, HELLO, |out| handshake.encode(out)),
            Frame::Ack(handshake) => frame(out, ACK, |out| handshake.encode(out)),
            Frame::Refused(text) => frame(out, REFUSED, |out| out.put_slice(text.as_bytes())),
            Frame::Lost(text) => frame(out, LOST, |out| out.put_slice(text.as_bytes())),
            Frame::Raft(messages) => {
                encode_raft(messages.iter().map(|(shard, message)| (*shard, std::slice::from_ref(message))), out);
            }
            Frame::Call { id, shard, kind, body } => frame(out, CALL, |out| {
                out.put_u64_le(*id);
                out.put_u16_le(*shard);
                out.put_u8(*kind);
                out.put_slice(body);
            }),
            Frame::Answer { id, status, body } => frame(out, ANSWER, |out| {
                out.put_u64_le(*id);
                out.put_u8(*status);
                out.put_slice(body);
            }),
            Frame::Hints(body) => frame(out, HINTS, |out| out.put_slice(body)),
            Frame::Ping => frame(out, PING, |_| {}),
            Frame::Pong => frame(out, PONG, |_| {}),
        }
    }

    /// Decodes kind and body. Bodies are slices of `bytes`.
    fn decode(mut bytes: Bytes) -> Result<Frame, &'static str> {
        const SHORT: &str = "the frame is too short for its type";
        let kind = bytes.try_get_u8().map_err(|_| SHORT)?;
        Ok(match kind {
            HELLO => Frame::Hello(Handshake::decode(bytes)?),
            ACK => Frame::Ack(Handshake::decode(bytes)?),
            REFUSED => Frame::Refused(String::from_utf8_lossy(&bytes).into_owned()),
            LOST => Frame::Lost(String::from_utf8_lossy(&bytes).into_owned()),
            RAFT => Frame::Raft(decode_messages(bytes)?),
            CALL => Frame::Call {
                id: bytes.try_get_u64_le().map_err(|_| SHORT)?,
                shard: bytes.try_get_u16_le().map_err(|_| SHORT)?,
                kind: bytes.try_get_u8().map_err(|_| SHORT)?,
                body: bytes,
            },
            ANSWER => Frame::Answer {
                id: bytes.try_get_u64_le().map_err(|_| SHORT)?,
                status: bytes.try_get_u8().map_err(|_| SHORT)?,
                body: bytes,
            },
            HINTS => Frame::Hints(bytes),
            PING if bytes.is_empty() => Frame::Ping,
            PONG if bytes.is_empty() => Frame::Pong,
            PING | PONG => return Err("a ping frame has an unexpected body"),
            _ => return Err("unknown frame type"),
        })
    }
}

impl Handshake {
    fn encode(&self, out: &mut BytesMut) {
        assert!(self.cluster.len() <= CLUSTER_NAME_BYTES_MAX);
        out.put_u16_le(self.protocol);
        out.put_u32_le(self.node);
        out.put_u32_le(self.to);
        out.put_u128_le(self.store.0);
        out.put_u8(self.cluster.len() as u8);
        out.put_slice(self.cluster.as_bytes());
        out.put_u32_le(self.level);
    }

    fn decode(mut bytes: Bytes) -> Result<Handshake, &'static str> {
        const SHORT: &str = "the handshake is too short";
        let protocol = bytes.try_get_u16_le().map_err(|_| SHORT)?;
        let node = bytes.try_get_u32_le().map_err(|_| SHORT)?;
        let to = bytes.try_get_u32_le().map_err(|_| SHORT)?;
        let store = StoreId(bytes.try_get_u128_le().map_err(|_| SHORT)?);
        let length = usize::from(bytes.try_get_u8().map_err(|_| SHORT)?);
        let cluster = bytes.get(..length).ok_or(SHORT)?;
        if length > CLUSTER_NAME_BYTES_MAX {
            return Err("the cluster name is too long");
        }
        let cluster = std::str::from_utf8(cluster).map_err(|_| "the cluster name is not valid UTF-8")?.to_owned();
        bytes.advance(length);
        let level = bytes.try_get_u32_le().map_err(|_| SHORT)?;
        Ok(Handshake { protocol, cluster, node, store, to, level })
    }
}

/// Appends a [`Frame::Raft`]. Each message comes in parts.
pub fn encode_raft<'a>(messages: impl Iterator<Item = (u16, &'a [Bytes])>, out: &mut BytesMut) {
    frame(out, RAFT, |out| {
        for (shard, parts) in messages {
            out.put_u16_le(shard);
            out.put_u32_le(parts.iter().map(Bytes::len).sum::<usize>() as u32);
            parts.iter().for_each(|part| out.put_slice(part));
        }
    });
}

/// Appends the beginning of a [`Frame::Raft`] with one message, whose parts must follow.
pub fn encode_raft_head(shard: u16, parts: &[Bytes], out: &mut BytesMut) {
    let (start, length) = (out.len(), parts.iter().map(Bytes::len).sum::<usize>());
    out.put_u32_le((1 + MESSAGE_HEAD_BYTES + length) as u32);
    out.put_u32_le(0);
    out.put_u8(RAFT);
    out.put_u16_le(shard);
    out.put_u32_le(length as u32);
    let (head, rest) = out[start..].split_at_mut(HEAD_BYTES);
    let crc = parts.iter().fold(crc::of(rest), |before, part| crc::append(before, part));
    head[4..].copy_from_slice(&crc.to_le_bytes());
}

fn frame(out: &mut BytesMut, kind: u8, body: impl FnOnce(&mut BytesMut)) {
    let start = out.len();
    out.put_bytes(0, HEAD_BYTES);
    out.put_u8(kind);
    body(out);
    let (head, rest) = out[start..].split_at_mut(HEAD_BYTES);
    assert!(rest.len() <= PEER_FRAME_BYTES_MAX);
    head[..4].copy_from_slice(&(rest.len() as u32).to_le_bytes());
    head[4..].copy_from_slice(&crc::of(rest).to_le_bytes());
}

fn decode_messages(mut bytes: Bytes) -> Result<Vec<(u16, Bytes)>, &'static str> {
    let mut messages = Vec::new();
    while !bytes.is_empty() {
        if messages.len() == PEER_BATCH_MESSAGES_MAX {
            return Err("too many messages in a frame");
        }
        if bytes.len() < MESSAGE_HEAD_BYTES {
            return Err("a message in the frame is too short");
        }
        let shard = bytes.get_u16_le();
        let length = bytes.get_u32_le() as usize;
        if length > bytes.len() {
            return Err("a message extends past the end of its frame");
        }
        messages.push((shard, bytes.split_to(length)));
    }
    Ok(messages)
}

/// Splits received bytes into frames.
pub struct FrameReader<R> {
    reader: R,
    /// Never shared, so that it is reused and stays in the CPU's cache.
    buffer: BytesMut,
    /// The frame whose head is in the buffer, as far as it has arrived.
    frame: Vec<u8>,
    bytes_max: usize,
}

impl<R: AsyncRead + Unpin> FrameReader<R> {
    /// At first accepts only handshakes, which are small.
    pub fn new(reader: R) -> Self {
        FrameReader { reader, buffer: BytesMut::new(), frame: Vec::new(), bytes_max: PEER_HANDSHAKE_BYTES_MAX }
    }

    /// Accepts frames of any size from now on, because the sender has identified itself.
    pub fn trust(&mut self) {
        self.bytes_max = PEER_FRAME_BYTES_MAX;
    }

    /// The next frame. Cancel-safe.
    pub async fn next(&mut self) -> Result<Frame, ReadError> {
        self.read_head().await?;
        let length = self.head(0) as usize;
        if length == 0 || length > self.bytes_max {
            return Err(ReadError::Malformed("invalid frame length"));
        }
        let crc = self.head(4);
        let bytes = self.read_frame(length).await?;
        if crc::of(&bytes) != crc {
            return Err(ReadError::Malformed("wrong checksum"));
        }
        Frame::decode(bytes).map_err(ReadError::Malformed)
    }

    /// The bytes that have arrived of a frame that is not complete yet.
    pub(super) fn partial_bytes(&self) -> usize {
        self.frame.len()
    }

    #[cfg(test)]
    pub(super) fn capacity(&self) -> usize {
        self.buffer.capacity() + self.frame.capacity()
    }

    fn head(&self, at: usize) -> u32 {
        u32::from_le_bytes(self.buffer[at..at + 4].try_into().expect("four bytes of a head that is complete"))
    }

    async fn read_head(&mut self) -> Result<(), ReadError> {
        while self.buffer.len() < HEAD_BYTES {
            self.buffer.reserve(PEER_READ_BYTES.min(self.bytes_max) - self.buffer.len());
            if self.reader.read_buf(&mut self.buffer).await? == 0 {
                return Err(if self.buffer.is_empty() { ReadError::Closed } else { INCOMPLETE });
            }
        }
        Ok(())
    }

    /// Gives the frame memory of its own, which grows only as bytes arrive: a large length alone takes little.
    async fn read_frame(&mut self, length: usize) -> Result<Bytes, ReadError> {
        let buffered = length.min(self.buffer.len() - HEAD_BYTES);
        if self.frame.is_empty() {
            self.frame.reserve_exact(length.min(PEER_GROW_BYTES));
            self.frame.extend_from_slice(&self.buffer[HEAD_BYTES..][..buffered]);
        }
        while let missing @ 1.. = length - self.frame.len() {
            if self.frame.len() == self.frame.capacity() {
                self.frame.reserve_exact(missing.min(3 * self.frame.len()));
            }
            if self.reader.read_buf(&mut (&mut self.frame).limit(missing)).await? == 0 {
                return Err(INCOMPLETE);
            }
        }
        self.buffer.advance(HEAD_BYTES + buffered);
        Ok(std::mem::take(&mut self.frame).into())
    }
}
