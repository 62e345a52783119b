//! Every call between nodes together with a reply, in the old format and in the current one.
//!
//! A sample consists of the kind of call, the length of the request in four bytes, the request, and the reply.

use super::Value;
use bytes::Bytes;
use moso_node::model::rpc::{Call, Format};
use moso_node::shards::calls::{self, Receive};
use moso_queue::Fault;

/// Name, kind, request and reply in the released format, so these must not change. A number is a byte, `B*N` is a byte
/// repeated `N` times, a word is a string with its length, and `_` is an empty string.
const OLD: &[(&str, u8, &str, &str)] = &[
    ("Propose", 1, "200 7", "2 2 0 1 3"),
    ("HeartbeatCall", 3, "7 1 2 1 2 1 3 1 2 1 9 8 1 2 1 input url", "1 1 2 1 3 4 1"),
    ("ProposeResult", 20, "200 7", "4"),
    ("QuotaCall", 10, "4 ada 9 8 1 50 7 2 1 6", "1 6 2"),
    ("QuotaCall-cores", 10, "3 ada 50 7 2 0", "0"),
    ("ProposeMeta", 5, "200 7", "queue Q 3 json ada 9 2"),
    ("GetOffers", 11, "3", "2 1 1 2 3 4 _ 1 tag _ _ 9 1 ada slurm 1 2 3 4 _ 1 tag _ _ text 8"),
    ("ListWorkers", 12, "1 3 9", "1 7 wn1 2 0 8 9 3 1 4 8 16 0 1 0 1 1 2 40 1"),
    ("StopCall", 13, "wn1 1 1 ada", "3 0 a 1 b 2 c"),
    ("GetNodes", 14, "", "9 1 2 host:1"),
    ("Offer", 7, "9 8 7 6 1 1 0 0 0 1 1 file 5", "1 3"),
    ("SnapshotChunk", 8, "3 9 1 5 200 201", ""),
    ("Done", 9, "9 1 5", ""),
    ("Chunk", 21, "200*32 9 3 data 4", "104 101 114 101"),
    ("ChunkRequest", 22, "200*32 3", "9 data"),
    ("MetaQueryCall", 6, "3 9 ada 8 7", "1 queue Q 3 json ada 9 2"),
    ("GetJob", 4, "0 7 1", "8 7"),
    ("GetTask", 4, "1 7", "8 7"),
    ("List-attempts", 4, "2 1 2 0 1 1 3 0 0 ada _ 0 _ 3 4 5 6 9", "1 2 8 7 1 3 4 5 7"),
    ("List-tasks", 4, "3 1 2 0 1 1 3 0 0 ada _ 0 _ 2 9", "1 2 8 7 1 1 1 4 7"),
    ("FindTargets", 4, "4 1 2 0 1 1 3 0 0 ada _ 0 _ 7 9", "1 2 1 5 3 1 4 1 9"),
    ("FindPermitted", 4, "5 1 2 0 1 1 3 0 0 ada _ 0 _ ada 1 top 0 1 9 7 9", "1 2 1 5 3 1 4 1 9 3 2 6"),
    ("CountStates", 4, "6", "1 3 SCORE user 1 5 9"),
    ("ListNewest-jobs", 4, "7 1 2 0 1 1 3 0 0 ada _ 0 _ 0 9", "1 2 8 7 0"),
    ("ListNewest-tasks", 4, "7 1 2 0 1 1 3 0 0 ada _ 0 _ 1 9", "1 2 8 7 0"),
    ("RerunCall", 4, "8 5 1 6 1 13 0 1 9 3 ada 1 7", "1 6 1 7 1 8 9 1 3 1 2 10"),
    ("WouldAct", 4, "9 command", "4"),
    ("WhichEnded", 4, "10 2 7 9", "3 2 7 1 2 9 0"),
    ("CountLive", 4, "11 1 2 0 1 1 3 0 0 ada _ 0 _ 1 0 1", "1 3 0 ada 1 2 3 4"),
    ("ExtendTask", 4, "12 command", "0 7 3 1"),
    ("ListEnded-jobs", 4, "13 0 8 2 9", "1 2 8 7 8 3"),
    ("ListEnded-tasks", 4, "13 1 8 2 9", "1 2 8 7 8 3"),
    ("SubmitUnique", 4, "14 0 command", "0 7 3 0"),
    (
        "AmendTask",
        4,
        "14 1 5 1 6 1 13 0 1 9 3 ada 1 7 1 1 1 body 3 0 0 _ 1 8 2 3 4 5 6 _ 1 7 0 1 note 0 0 1 0 1 5 1 2 9 0 2",
        "0 0 0 9 0",
    ),
    ("GetInputBatch", 4, "14 2 7", "5 1 1 2 4"),
    ("GetFinished", 4, "14 3 5 0 2 4", "8 5"),
    ("GetOutputs", 4, "14 4 1 5 2 8 0", "1 1 3 9 1 1"),
    ("FindCall", 4, "14 5 ada key 1 2 3 9", "1 8 0 5"),
    ("GetWorkflows", 4, "14 6 1 7", "1 2 8 7"),
    ("ChangeNotices", 4, "14 7 5 1 1 address", "5 1 2 9 3 1 1 address 1 3 2 error"),
    ("IsBlobKept", 4, "14 8 file", "1"),
    ("FindFollowers", 4, "14 9 1 5", "1 5 7"),
    ("QueuesInUse", 4, "14 10 9", "2 3 4"),
    ("GetPriorities", 4, "14 11 5", "8 1 2 10"),
    ("GetBlob", 4, "15 0 file", "1 file ada 200*16 9 8 1 2 7 note"),
    ("ReadChunk", 4, "15 1 200*16 3", "200 201"),
    ("ChangeBlob-begin", 4, "15 2 file ada 200*16 9 8 1 2 7 note name", "0"),
    ("ChangeBlob-chunk", 4, "15 3 file 2 data", "0"),
    ("ChangeBlob-put", 4, "15 4 file ada 200*16 9 8 1 2 7 note 1 data 0 1", "0"),
    ("ChangeBlob-keep", 4, "15 5 file 1 ada 9 1 2 0", "0"),
    ("ChangeBlob-swap", 4, "15 6 file ada 200*16 9 8 1 2 7 note 0", "0"),
    ("BlobsOfTask", 4, "15 7 5", "1 file ada 200*16 9 8 1 2 7 note"),
    (
        "FindStartable",
        4,
        "16 1 2 0 1 1 3 0 0 ada _ 0 _ ada 1 top 0 1 0 3 1 8 7 9",
        "1 2 1 5 3 1 4 1 9 3 2 6 1 1 3 banned 0 0 2 6",
    ),
    ("GetBatchWorkers", 4, "17 0 1 wn1", "1 1 report 1 7 2"),
    ("PutBatchRows", 4, "17 1 4 0 wn1 row 1 wn1 7 2 _ 2 7 2 1 row 3 name 7 _", ""),
    ("FindByBatchJob", 4, "17 2 name", "1 7"),
    ("CountClasses", 4, "18", "0"),
    ("CountLate", 4, "19 1 5 user Q 60 1 1 9 7", "1 3 5 1 9 1 8"),
    ("CountClassesIn", 4, "20 2 3 4", "0"),
    ("Awaited", 4, "21 1 2 5 9 1 ada", ""),
];

fn parse(text: &str) -> Vec<u8> {
    let bytes = |word: &str| {
        let (byte, count) = word.split_once('*').unwrap_or((word, "1"));
        match (byte.parse::<u8>(), count.parse()) {
            (Ok(byte), Ok(count)) => vec![byte; count],
            _ if word == "_" => vec![0],
            _ => [&[word.len() as u8], word.as_bytes()].concat(),
        }
    };
    text.split_whitespace().flat_map(bytes).collect()
}

fn join(kind: u8, request: &[u8], reply: &[u8]) -> Vec<u8> {
    [&[kind][..], &(request.len() as u32).to_le_bytes(), request, reply].concat()
}

struct EncodedReply(Bytes);

/// The value of a sample, and its bytes in the current format.
type Decoded = (Value, Vec<u8>);

impl<C: Call> Receive<C, Result<Decoded, Fault>> for EncodedReply {
    fn receive(self, call: C, format: Format<C>) -> Result<Decoded, Fault> {
        let reply = format.decode_reply(self.0)?;
        let encode = |format: Format<C>| join(format.kind, &format.encode(&call), &format.encode_reply(&reply));
        let name = std::any::type_name::<C>().split('<').next().and_then(|path| path.rsplit("::").next());
        let text = format!("{}\n{call:#?}\n{reply:#?}\n", name.unwrap_or_default());
        Ok((Value { text, bytes: Some(encode(format)) }, encode(C::FORMAT)))
    }
}

fn decode(bytes: &[u8]) -> Result<Decoded, String> {
    const SHORT: &str = "the sample is too short";
    let (&[kind, length @ ..], rest) = bytes.split_first_chunk::<5>().ok_or(SHORT)?;
    let (request, reply) = rest.split_at_checked(u32::from_le_bytes(length) as usize).ok_or(SHORT)?;
    let decoded = calls::decode(kind, &Bytes::copy_from_slice(request), EncodedReply(Bytes::copy_from_slice(reply)));
    decoded.and_then(|decoded: Result<Decoded, Fault>| decoded).map_err(|fault| fault.message)
}

pub(super) fn read(bytes: &[u8]) -> Result<Value, String> {
    Ok(decode(bytes)?.0)
}

/// The name of each exchange, and its bytes in the old and the current format.
pub fn all() -> impl Iterator<Item = (&'static str, Vec<u8>, Vec<u8>)> {
    OLD.iter().map(|&(name, kind, request, reply)| {
        let old = join(kind, &parse(request), &parse(reply));
        let (_, new) = decode(&old).unwrap_or_else(|error| panic!("{name}: {error}"));
        (name, old, new)
    })
}
