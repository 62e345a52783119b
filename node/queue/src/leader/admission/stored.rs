//! The stored form of a submission: a schedule's template, and what the fingerprint of a task with steps covers.
//!
//! It is one Protobuf message with the work as field 1, the plan as field 2, and then the fields of the steps.

use bytes::Bytes;
use moso_proto::v1;
use prost::{DecodeError, Message};

#[derive(Clone, PartialEq, Message)]
struct Head {
    #[prost(message, optional, tag = "1")]
    work: Option<v1::SubmitRequest>,
    #[prost(message, optional, tag = "2")]
    plan: Option<v1::Plan>,
}

pub fn encode(request: &v1::SubmitRequest) -> Vec<u8> {
    let mut work = request.clone();
    let (plan, steps) = (work.plan.take(), work.steps.take().unwrap_or_default());
    [Head { work: Some(work), plan }.encode_to_vec(), steps.encode_to_vec()].concat()
}

pub fn decode(bytes: Bytes) -> Result<v1::SubmitRequest, DecodeError> {
    let (Head { work, plan }, steps) = (Head::decode(bytes.clone())?, v1::Steps::decode(bytes)?);
    let steps = (steps != v1::Steps::default()).then(|| Box::new(steps));
    Ok(v1::SubmitRequest { plan, steps, ..work.unwrap_or_default() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stored_form_has_the_released_field_numbers() {
        let plan = Some(v1::Plan { scouts: 2, ..Default::default() });
        let plain = v1::SubmitRequest { array: 5, plan, ..Default::default() };
        let keyed = plain.clone().with_steps(v1::Steps { key: "k".into(), ..Default::default() });
        let head = b"\x0a\x02\x20\x05\x12\x02\x18\x02";
        for (request, bytes) in [(plain, head.to_vec()), (keyed, [&head[..], b"\x32\x01k"].concat())] {
            assert_eq!(encode(&request), bytes);
            assert_eq!(decode(bytes.into()).unwrap(), request);
        }
    }
}
