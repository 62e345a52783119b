//! A byte with two flags, followed by a number unless that is 0. With only the first flag, this is the encoding of a
//! `bool`, which versions before 0.4 wrote.

use crate::base::codec::{Get, Put};
use crate::base::error::Error;

pub fn put(out: &mut Vec<u8>, [first, second]: [bool; 2], number: u32) {
    out.put_u8(u8::from(first) | u8::from(second) << 1 | u8::from(number > 0) << 2);
    if number > 0 {
        out.put_u32(number);
    }
}

pub fn get(get: &mut Get) -> Result<([bool; 2], u32), Error> {
    let bits = get.u8()?;
    let number = if bits & 4 != 0 { get.u32()? } else { 0 };
    if bits >> 2 != u8::from(number > 0) {
        return Err(get.damaged());
    }
    Ok(([bits & 1 != 0, bits & 2 != 0], number))
}
