//! What a job has returned.

use super::Report;
use crate::base::codec::{Get, Put};
use crate::base::error::Error;
use bytes::Bytes;
use moso_proto::v1::Data;

/// Releases up to 0.5 stored a value at the end of the output: the value or the name of its file, their length in two
/// bytes, whether it is a file, and this mark.
const MARK: &[u8] = b"\xffvalue\xfe\0";

#[derive(Clone, Debug, PartialEq)]
pub enum Value {
    /// The job has returned nothing, although its output ends with the mark of earlier releases.
    Absent,
    Bytes(Bytes),
    /// The name of an uploaded file.
    File(Box<str>),
}

impl Value {
    /// What to store for a job that has printed `output`.
    pub fn new(returned: Option<Data>, output: &[u8]) -> Option<Value> {
        match returned {
            Some(Data { bytes, file }) if file.is_empty() => Some(Value::Bytes(bytes)),
            Some(Data { file, .. }) => Some(Value::File(file.into())),
            None => output.ends_with(MARK).then_some(Value::Absent),
        }
    }

    /// Its size in a record, without the head.
    pub fn bytes(&self) -> usize {
        match self {
            Value::Absent => 0,
            Value::Bytes(bytes) => bytes.len(),
            Value::File(name) => name.len(),
        }
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Value::Absent => out.put_u8(0),
            Value::Bytes(bytes) => {
                out.put_u8(1);
                out.put_bytes(bytes);
            }
            Value::File(name) => {
                out.put_u8(2);
                out.put_str(name);
            }
        }
    }

    pub(super) fn decode(get: &mut Get) -> Result<Self, Error> {
        match get.u8()? {
            0 => Ok(Value::Absent),
            1 => get.bytes().map(Value::Bytes),
            2 => get.str().map(Value::File),
            _ => Err(get.damaged()),
        }
    }
}

impl Report {
    /// What the job has printed, and what it has returned.
    pub fn printed_and_returned(&self) -> (Bytes, Option<Data>) {
        let returned = match &self.value {
            None if let Some((printed, returned)) = split_old(&self.output) => return (printed, Some(returned)),
            None | Some(Value::Absent) => None,
            Some(Value::Bytes(bytes)) => Some(Data { bytes: bytes.clone(), file: String::new() }),
            Some(Value::File(name)) => Some(Data { bytes: Bytes::new(), file: name.to_string() }),
        };
        (self.output.clone(), returned)
    }
}

fn split_old(output: &Bytes) -> Option<(Bytes, Data)> {
    let (rest, &[high, low, is_file]) = output.strip_suffix(MARK)?.split_last_chunk()?;
    let start = rest.len().checked_sub(u16::from_be_bytes([high, low]).into())?;
    let returned = match is_file {
        0 => Data { bytes: output.slice(start..rest.len()), file: String::new() },
        _ => Data { bytes: Bytes::new(), file: str::from_utf8(&rest[start..]).ok()?.to_owned() },
    };
    Some((output.slice(..start), returned))
}

#[cfg(test)]
mod tests {
    use super::*;

    const OLD: &[u8] = b"printed:hello\x00\x05\x00\xffvalue\xfe\x00";

    #[test]
    fn output_and_value_come_back_whatever_they_contain() {
        let (bytes, file) =
            (Data { bytes: OLD.into(), ..Data::default() }, Data { file: "a".into(), ..Data::default() });
        for output in [&b""[..], b"text", MARK, OLD].map(Bytes::from_static) {
            for returned in [None, Some(Data::default()), Some(bytes.clone()), Some(file.clone())] {
                let (value, mut stored) = (Value::new(returned.clone(), &output), Vec::new());
                Report { output: output.clone(), value, ..Report::default() }.encode(&mut stored);
                let report = Report::decode(&mut Get::new(stored.into(), "report")).unwrap();
                assert_eq!(report.printed_and_returned(), (output.clone(), returned));
            }
        }
    }

    #[test]
    fn earlier_releases_have_the_value_in_the_output() {
        let (printed, returned) = Report { output: OLD.into(), ..Report::default() }.printed_and_returned();
        assert_eq!((&printed[..], &returned.unwrap().bytes[..]), (&b"printed:"[..], &b"hello"[..]));
    }
}
