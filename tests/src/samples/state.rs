//! Series of jobs in a replica's state, and the body files of its snapshots.

use super::{Value, unknown};
use moso_node::store::state::{Series, split_body_file};

pub(super) fn samples() -> Vec<(&'static str, Vec<u8>)> {
    let members: u128 = (1 << 127) | 0x1fd;
    // The store does not interpret the record, which has its own samples.
    let series = [&members.to_be_bytes()[..], &b"record"[..]].concat();
    let body = |seq: u64, text: &str| {
        [&seq.to_be_bytes()[..], &(text.len() as u32).to_be_bytes()[..], text.as_bytes()].concat()
    };
    vec![("state/series", series), ("state/body_file", [body(2, "first"), body(258, "second")].concat())]
}

pub(super) fn read(what: &str, mut bytes: &[u8]) -> Result<Value, String> {
    match what {
        "series" => {
            let series = Series::decode(bytes).ok_or("the series is truncated")?;
            Ok(Value::new(&series, series.encode()))
        }
        "body_file" => {
            let mut bodies = Vec::new();
            while !bytes.is_empty() {
                let (seq, body, rest) = split_body_file(bytes).ok_or("the body file is truncated")?;
                bodies.push((seq, String::from_utf8_lossy(body)));
                bytes = rest;
            }
            Ok(Value::read_only(&bodies))
        }
        _ => Err(unknown(what)),
    }
}
