//! Text files as people's editors save them. Every file that people write is read through this module.

use std::io;
use std::path::Path;

const BYTE_ORDER_MARK: char = '\u{feff}';

/// Why bytes are no text. The message says what to do.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum NotText {
    /// An encoding of one byte for each letter, such as Windows-1252. Which one cannot be known.
    #[error("the file is not UTF-8 (line {line}): save it as UTF-8")]
    #[non_exhaustive]
    NotUtf8 {
        /// The first line with other bytes, from 1.
        line: usize,
    },
    /// UTF-32, or UTF-16 that is cut or has other text appended.
    #[error("the file has a UTF-16 byte order mark but is not valid UTF-16: save it as UTF-8")]
    NotUtf16,
}

/// Decodes UTF-8 or UTF-16, with or without a byte order mark. All lines of the result end with `\n` alone.
///
/// ```
/// assert_eq!(moso_proto::text::decode(b"\xef\xbb\xbfnode = 1\r\n").unwrap(), "node = 1\n");
/// ```
///
/// # Errors
/// If the bytes have another encoding.
pub fn decode(bytes: &[u8]) -> Result<String, NotText> {
    let text = match bytes {
        [0xff, 0xfe, ..] => wide(bytes, u16::from_le_bytes)?,
        [0xfe, 0xff, ..] => wide(bytes, u16::from_be_bytes)?,
        [1..=0x7f, 0, 1..=0x7f, 0, ..] => wide(bytes, u16::from_le_bytes)?,
        [0, 1..=0x7f, 0, 1..=0x7f, ..] => wide(bytes, u16::from_be_bytes)?,
        _ => narrow(bytes)?,
    };
    // A carriage return alone ends lines only in files that have no other line ends.
    let text = if text.contains('\n') { text.replace("\r\n", "\n") } else { text.replace('\r', "\n") };
    // Files that were joined have a mark at the start of each part.
    Ok(text.split_inclusive('\n').map(|line| line.trim_start_matches(BYTE_ORDER_MARK)).collect())
}

/// Reads a file and [decodes](decode) it: the replacement for [`std::fs::read_to_string`].
///
/// # Errors
/// The system's, or `InvalidData` with a [`NotText`]. Neither names the file.
pub fn read(path: impl AsRef<Path>) -> io::Result<String> {
    decode(&std::fs::read(path)?).map_err(|why| io::Error::new(io::ErrorKind::InvalidData, why))
}

/// The bytes of a PEM file as a PEM parser expects them. The text around its sections may have any encoding, and lines
/// may be indented, as they are when copied from a mail or a YAML file.
pub fn pem(bytes: &[u8]) -> Vec<u8> {
    let text = decode(bytes).or_else(|_| decode(String::from_utf8_lossy(bytes).as_bytes())).unwrap_or_default();
    text.lines().flat_map(|line| line.trim().bytes().chain([b'\n'])).collect()
}

fn narrow(bytes: &[u8]) -> Result<String, NotText> {
    str::from_utf8(bytes).map(str::to_owned).map_err(|error| {
        let before = &bytes[..error.valid_up_to()];
        NotText::NotUtf8 { line: before.split(|byte| *byte == b'\n').count() }
    })
}

fn wide(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> Result<String, NotText> {
    let (pairs, odd) = bytes.as_chunks();
    let units: Vec<u16> = pairs.iter().copied().map(unit).collect();
    if !odd.is_empty() || units.contains(&0) {
        return Err(NotText::NotUtf16);
    }
    String::from_utf16(&units).map_err(|_| NotText::NotUtf16)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn utf16(text: &str, bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(bytes).collect()
    }

    #[test]
    fn every_way_to_save_a_text_gives_the_same_text() {
        let plain = "name = \"müon 𝜇\"\n\nnode = 1\n";
        for ends in ["\n", "\r\n", "\r"] {
            for mark in ["", "\u{feff}"] {
                let text = format!("{mark}{}", plain.replace('\n', ends));
                for bytes in [utf16(&text, u16::to_le_bytes), utf16(&text, u16::to_be_bytes), text.into_bytes()] {
                    assert_eq!(decode(&bytes).as_deref(), Ok(plain), "{bytes:?}");
                }
            }
        }
        assert_eq!(decode("\u{feff}a\r\n\u{feff}b\rc\n".as_bytes()).as_deref(), Ok("a\nb\rc\n"));
        assert_eq!(decode(b"").as_deref(), Ok(""));
    }

    #[test]
    fn other_encodings_are_refused() {
        assert_eq!(decode(b"a\nm\xfcon\n"), Err(NotText::NotUtf8 { line: 2 }));
        assert_eq!(decode(b"\xff\xfea\0b"), Err(NotText::NotUtf16));
        assert_eq!(decode(b"\xff\xfe\0\0a\0\0\0"), Err(NotText::NotUtf16));
    }

    #[test]
    fn a_pem_file_may_have_any_text_around_its_sections() {
        let saved = b"\xef\xbb\xbf-----BEGIN A-----\r\n  AAAA \r\n-----END A-----\r\nZ\xfcrich";
        assert!(pem(saved).starts_with(b"-----BEGIN A-----\nAAAA\n-----END A-----\nZ"));
    }
}
