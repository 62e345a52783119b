//! Text files as people save them, and text with placeholders.

use crate::error::{Error, Result};

/// Decodes a text file: UTF-8 or UTF-16, as [`moso_fs::text::decode`] does.
///
/// # Errors
/// [`Error::Refused`] if the bytes have another encoding.
pub fn decode_text(bytes: &[u8]) -> Result<String> {
    moso_fs::text::decode(bytes).map_err(|why| Error::Refused(why.to_string()))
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
