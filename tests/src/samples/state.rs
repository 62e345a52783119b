//! Series of jobs in a replica's state, and the body files of its snapshots.

use super::{Value, unknown};
use moso_store::state::{Series, split_body_file};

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
