//! The names of the files that a job has written beside its output. They are stored with the output, so that an index is
//! deleted with it and does not stay beside another version.

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};

/// Maximum length of the stored names. S3 takes 2 KiB of metadata.
pub const BYTES_MAX: usize = 1_500;
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'.').remove(b'_').remove(b'-');

/// As many of the names as fit, in text that a header can hold.
pub fn encode(names: &[String]) -> String {
    let mut text = String::new();
    for name in names.iter().map(|name| format!("{}/", utf8_percent_encode(name, ESCAPED))) {
        text += if text.len() + name.len() <= BYTES_MAX { &name } else { "" };
    }
    text
}

pub fn decode(text: &str) -> Vec<String> {
    let names = text.split('/').filter_map(|name| Some(percent_decode_str(name).decode_utf8().ok()?.into_owned()));
    names.filter(|name| !matches!(&**name, "" | "." | "..") && !name.contains('/')).collect()
}
