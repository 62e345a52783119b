//! The call by which a node asks another node's shards for leases.

use super::encoding;
use bytes::Bytes;
use moso_proto::v1::Lease;
use moso_queue::Fault;
use moso_queue::dispatch::choice::SHARDS_MAX;
use moso_queue::dispatch::query::{Findings, LeaseQuery, Part};
use prost::Message as _;

/// The kind of the call. It is not in the table of calls, because it addresses several shards.
pub const KIND: u8 = 16;

/// What one shard answers.
pub type Answer = Result<(Vec<Lease>, Findings), Fault>;

pub fn encode_parts(query: &LeaseQuery, parts: &[Part]) -> Bytes {
    encoding::encode(&(query, parts))
}

pub fn decode_parts(body: &[u8]) -> Result<(LeaseQuery, Vec<Part>), Fault> {
    let (query, parts): (_, Vec<Part>) = encoding::decode(body)?;
    if parts.len() > SHARDS_MAX {
        return Err(encoding::unreadable(format!("it asks {} shards, but the limit is {SHARDS_MAX}", parts.len())));
    }
    Ok((query, parts))
}

/// The reply is protobuf, because the leases go on to the worker in that form and their bodies need not be copied.
#[derive(prost::Message)]
struct Answers {
    #[prost(message, repeated, tag = "1")]
    shards: Vec<ShardAnswer>,
}

#[derive(prost::Message)]
struct ShardAnswer {
    #[prost(message, repeated, tag = "1")]
    leases: Vec<Lease>,
    /// The fault, or the findings without `left`.
    #[prost(bytes = "bytes", tag = "2")]
    outcome: Bytes,
    /// [`Findings::left`], in the compact encoding of hints.
    #[prost(bytes = "bytes", tag = "3")]
    left: Bytes,
}

pub fn encode_answers(answers: Vec<Answer>) -> Bytes {
    let encode = |answer: Answer| {
        let mut encoded = ShardAnswer::default();
        encoded.outcome = encoding::encode(&answer.map(|(leases, mut findings)| {
            encoded.left = postcard::to_vec(&findings.left.take()).expect("numbers encode into memory").into();
            encoded.leases = leases;
            findings
        }));
        encoded
    };
    Answers { shards: answers.into_iter().map(encode).collect() }.encode_to_vec().into()
}

pub fn decode_answers(body: Bytes) -> Result<Vec<Answer>, Fault> {
    let decode = |ShardAnswer { leases, outcome, left }| {
        // The leases are valid even if the findings cannot be read.
        let findings = encoding::decode::<Result<Findings, Fault>>(&outcome).unwrap_or(Ok(Findings::default()))?;
        Ok((leases, Findings { left: postcard::from_bytes(&left).ok().flatten(), ..findings }))
    };
    Ok(Answers::decode(body).map_err(encoding::unreadable)?.shards.into_iter().map(decode).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use moso_queue::dispatch::filter::WorkerOffer;
    use moso_queue::dispatch::reservation::Passed;

    #[test]
    fn each_shard_has_its_own_answer() {
        let findings = Findings { left: Some(vec![Default::default()]), ..Findings::default() };
        let answers = vec![Ok((vec![Lease::default()], findings)), Err(Fault::busy(2)), Ok(Default::default())];
        assert_eq!(decode_answers(encode_answers(answers.clone())), Ok(answers));
        assert!(decode_parts(&encode_parts(&LeaseQuery::default(), &vec![Part::default(); SHARDS_MAX + 1])).is_err());
    }

    #[test]
    fn a_query_and_its_findings_survive_their_encodings() {
        let offer =
            WorkerOffer { body_types: ["a".into()].into(), counts: [("gpu".into(), 2)].into(), ..Default::default() };
        let query = LeaseQuery { worker: "host:1".into(), machine: "host".into(), offer, ..LeaseQuery::default() };
        let passed = Some(Passed { needs: Default::default(), rank: 5, floor: Some(4) });
        let (leases, findings) = (vec![Lease::default()], Findings { passed, ..Findings::default() });
        assert_eq!(decode_parts(&encode_parts(&query, &[])).unwrap().0, query);
        let answers = vec![Ok((leases, findings))];
        assert_eq!(decode_answers(encode_answers(answers.clone())), Ok(answers));
    }
}
