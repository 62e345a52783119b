//! Text files as people save them, and text with placeholders.

use crate::error::{Error, Result};

/// Decodes a text file: UTF-8 with or without a byte order mark, or UTF-16 with one.
///
/// # Errors
/// [`Error::Refused`] if the bytes have another encoding.
pub fn decode_text(bytes: &[u8]) -> Result<String> {
    let wide = |rest: &[u8], read: fn([u8; 2]) -> u16| {
        let units: Vec<u16> = rest.chunks_exact(2).map(|pair| read([pair[0], pair[1]])).collect();
        String::from_utf16(&units).map_err(|_| "the file begins like UTF-16, but is not: save it as UTF-8")
    };
    let text = match bytes {
        [0xff, 0xfe, rest @ ..] => wide(rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => wide(rest, u16::from_be_bytes),
        [0xef, 0xbb, 0xbf, rest @ ..] | rest => {
            String::from_utf8(rest.to_vec()).map_err(|_| "the file is not UTF-8: save it with this encoding")
        }
    };
    text.map_err(|why| Error::Refused(why.into()))
}

/// Replaces the words in braces for which there is a value. `value` gets the word and the offset of its brace.
pub(crate) fn expand(text: &str, mut value: impl FnMut(&str, usize) -> Option<String>) -> String {
    let (mut out, mut rest) = (String::new(), text);
    while let Some(at) = rest.find('{') {
        out += &rest[..at];
        rest = &rest[at..];
        let found = rest.find('}').and_then(|end| Some((value(&rest[1..end], text.len() - rest.len())?, end + 1)));
        let (value, length) = found.unwrap_or_else(|| ("{".to_owned(), 1));
        out += &value;
        rest = &rest[length..];
    }
    out + rest
}
