//! The fixed part of an [`Amend`]: the fields of version 0.3, followed by those of 0.4 if any of them is set.

use crate::base::codec::{Get, Put, decode_value, encode_value};
use crate::base::error::Error;
use crate::records::command::Amend;

pub fn encode(amend: &Amend, out: &mut Vec<u8>) {
    let Amend { steps, files, note, replaces, by_watch, ends_watch, follows_on, inputs, near, .. } = amend;
    let v0_3 = (steps, files, note, replaces, by_watch, ends_watch, follows_on, inputs, near);
    let v0_4 = (&amend.body_types, &amend.outdated, amend.if_ended_with);
    out.put_bytes(&if has_v0_4_fields(amend) { encode_value(&(v0_3, v0_4)) } else { encode_value(&v0_3) });
}

pub fn decode(get: &mut Get) -> Result<Amend, Error> {
    let bytes = get.bytes()?;
    let from_v0_3 = |(steps, files, note, replaces, by_watch, ends_watch, follows_on, inputs, near)| Amend {
        steps,
        files,
        note,
        replaces,
        by_watch,
        ends_watch,
        follows_on,
        inputs,
        near,
        ..Amend::default()
    };
    let from_v0_4 = |(v0_3, (body_types, outdated, if_ended_with))| Amend {
        body_types,
        outdated,
        if_ended_with,
        ..from_v0_3(v0_3)
    };
    match decode_value(&bytes, "command").map(from_v0_4) {
        Ok(amend) if has_v0_4_fields(&amend) => Ok(amend),
        _ => decode_value(&bytes, "command").map(from_v0_3),
    }
}

fn has_v0_4_fields(amend: &Amend) -> bool {
    !amend.body_types.is_empty() || !amend.outdated.is_empty() || amend.if_ended_with.is_some()
}
