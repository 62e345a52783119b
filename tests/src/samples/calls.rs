//! Calls, replies and hints between nodes. They have no version of their own: nodes with different feature levels do not
//! talk to each other.

use super::{Value, unknown};
use bytes::Bytes;
use moso_node::local_shards::calls::{self, Receive};
use moso_node::model::hint_frame::HintFrame;
use moso_node::model::lease;
use moso_node::model::rpc::Call;
use moso_queue::Fault;

pub(super) fn read(what: &str, bytes: &[u8]) -> Result<Value, String> {
    match what {
        "exchange" => read_exchange(bytes),
        "lease_parts" => {
            let (query, parts) = lease::decode_parts(bytes).map_err(|fault| fault.message)?;
            Ok(Value::new(&(&query, &parts), lease::encode_parts(&query, &parts)))
        }
        "lease_answers" => {
            let answers = lease::decode_answers(Bytes::copy_from_slice(bytes)).map_err(|fault| fault.message)?;
            Ok(Value::new(&answers, lease::encode_answers(answers.clone())))
        }
        "hint" => {
            let frame = HintFrame::decode(bytes).ok_or("the hints cannot be read")?;
            Ok(Value::new(&frame, frame.encode()))
        }
        _ => Err(unknown(what)),
    }
}

/// An exchange consists of the kind of call, the length of the request in four bytes, the request, and the reply.
fn read_exchange(bytes: &[u8]) -> Result<Value, String> {
    const SHORT: &str = "the sample is too short";
    let (&[kind, length @ ..], rest) = bytes.split_first_chunk::<5>().ok_or(SHORT)?;
    let (request, reply) = rest.split_at_checked(u32::from_le_bytes(length) as usize).ok_or(SHORT)?;
    let value = calls::decode(kind, Bytes::copy_from_slice(request), EncodedReply(Bytes::copy_from_slice(reply)));
    value.flatten().map_err(|fault| fault.message)
}

struct EncodedReply(Bytes);

impl<C: Call> Receive<C, Result<Value, Fault>> for EncodedReply {
    fn receive(self, call: C) -> Result<Value, Fault> {
        let (request, reply) = (call.encode(), C::decode_reply(self.0)?);
        let bytes =
            [&[C::KIND][..], &(request.len() as u32).to_le_bytes(), &request, &C::encode_reply(&reply)].concat();
        let name = std::any::type_name::<C>().split('<').next().and_then(|path| path.rsplit("::").next());
        Ok(Value { text: format!("{}\n{call:#?}\n{reply:#?}\n", name.unwrap_or_default()), bytes: Some(bytes) })
    }
}
