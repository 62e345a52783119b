//! Encodes [`Command::SubmitAll`](super::Command::SubmitAll), which states each specification once.
//!
//! ```text
//! command   kind u8 | count u32 | { like u32 | [route] | submission }*
//! ```
//!
//! `like` is the position of an earlier submission with the same specification, counted from 1. The submission then
//! leaves that out.

use super::{AT_HOME, SUBMIT_ALL, get_route, get_submit_like, put_route, put_submit};
use crate::base::codec::{Get, Put};
use crate::base::error::Error;
use crate::records::home::Addressed;
use crate::records::submit::Submit;

/// The size of a submission without its specification, route and jobs.
const BYTES_MIN: usize = 57;
/// Only this many specifications are compared, so that submissions which all differ cost little.
const COMPARED_MAX: usize = 64;

pub fn encode_all<'a>(all: impl ExactSizeIterator<Item = &'a Addressed>, out: &mut Vec<u8>) {
    out.put_u8(SUBMIT_ALL);
    out.put_u32(all.len() as u32);
    let mut stated: Vec<(u32, &Submit)> = Vec::with_capacity(all.len().min(COMPARED_MAX));
    for (position, Addressed { route, submit }) in (1..).zip(all) {
        let like = stated.iter().find(|(_, earlier)| earlier.is_like(submit)).map_or(0, |(like, _)| *like);
        if like == 0 && stated.len() < COMPARED_MAX {
            stated.push((position, submit));
        }
        out.put_u32(like);
        route.iter().for_each(|route| put_route(out, route));
        put_submit(submit, like == 0, out);
    }
}

pub(super) fn decode(get: &mut Get) -> Result<Vec<Addressed>, Error> {
    let count = get.count(BYTES_MIN)?;
    let mut all: Vec<Addressed> = Vec::with_capacity(count);
    for _ in 0..count {
        let like = get.u32()?.checked_sub(1).map(|at| all.get(at as usize).ok_or_else(|| get.damaged())).transpose()?;
        let route = get.skip_if(AT_HOME).then(|| get_route(get)).transpose()?;
        let submit = get_submit_like(get.u8()?, like.map(|like| &like.submit), get)?;
        all.push(Addressed { route, submit });
    }
    Ok(all)
}

/// The number of submissions in an encoded command that [is one](super::is_submission).
pub fn submissions_in(encoded: &[u8]) -> u32 {
    match *encoded {
        [SUBMIT_ALL, a, b, c, d, ..] => u32::from_le_bytes([a, b, c, d]),
        _ => 1,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::records::command::Command;

    #[test]
    fn a_specification_is_stated_once() {
        let of = |(nth, kind): (u8, &str)| {
            let submit = Submit { submission: [nth; 16], body_type: kind.into(), ..Submit::default() };
            Addressed { route: None, submit }
        };
        let command = Command::SubmitAll((0..).zip(["resize", "mail", "resize", "resize"]).map(of).collect());
        let bytes = command.to_bytes();
        assert_eq!(bytes.windows(6).filter(|word| word == b"resize").count(), 1);
        assert_eq!(submissions_in(&bytes), 4);
        assert_eq!(Command::decode(bytes.into()), Ok(command));
    }
}
