//! Text files as people's editors save them. Every file that people write is read through this module.

use std::io;
use std::path::Path;

const BYTE_ORDER_MARK: char = '\u{feff}';

/// Why bytes are no text. The message says what to do.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum NotText {
    /// Damaged text, or an encoding such as Windows-1252. Which one cannot be known.
    #[error("the file is not {encoding} (line {line}): save it as UTF-8")]
    #[non_exhaustive]
    Malformed {
        /// UTF-8, or what the byte order mark declares.
        encoding: &'static str,
        /// The first line with other bytes, from 1.
        line: usize,
    },
    /// Binary data, UTF-32, or UTF-16 without a byte order mark.
    #[error("the file contains NUL characters (line {line}): save it as UTF-8, and separate lines with newlines")]
    #[non_exhaustive]
    Nul {
        /// The first line with one, from 1.
        line: usize,
    },
}

/// Decodes UTF-8, or UTF-16 with a byte order mark. All lines of the result end with `\n` alone.
///
/// ```
/// assert_eq!(moso_fs::text::decode(b"\xef\xbb\xbfnode = 1\r\n").unwrap(), "node = 1\n");
/// ```
///
/// # Errors
/// If the bytes have another encoding.
pub fn decode(bytes: &[u8]) -> Result<String, NotText> {
    let (text, encoding, is_malformed) = encoding_rs::UTF_8.decode(bytes);
    let line_of = |wrong: char| text.split(wrong).next().unwrap_or_default().split('\n').count();
    if is_malformed {
        return Err(NotText::Malformed { encoding: encoding.name(), line: line_of(char::REPLACEMENT_CHARACTER) });
    }
    if text.contains('\0') {
        return Err(NotText::Nul { line: line_of('\0') });
    }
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

/// The bytes of a PEM file as a PEM parser expects them. Lines may be indented, as they are when copied from a mail or a
/// YAML file.
///
/// # Errors
/// `InvalidData` if the bytes cannot be [decoded](decode).
pub fn pem(bytes: &[u8]) -> io::Result<Vec<u8>> {
    let invalid = |why| format!("expected PEM format, not DER or PKCS #12, but {why}");
    let text = decode(bytes).map_err(|why| io::Error::new(io::ErrorKind::InvalidData, invalid(why)))?;
    Ok(text.lines().flat_map(|line| line.trim().bytes().chain(*b"\n")).collect())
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
            let text = plain.replace('\n', ends);
            let marked = format!("\u{feff}{text}");
            for bytes in
                [utf16(&marked, u16::to_le_bytes), utf16(&marked, u16::to_be_bytes), marked.into(), text.into()]
            {
                assert_eq!(decode(&bytes).as_deref(), Ok(plain), "{bytes:?}");
            }
        }
        assert_eq!(decode("\u{feff}a\r\n\u{feff}b\rc\n".as_bytes()).as_deref(), Ok("a\nb\rc\n"));
        assert_eq!(decode(b"").as_deref(), Ok(""));
    }

    #[test]
    fn other_encodings_are_refused() {
        assert_eq!(decode(b"a\nm\xfcon\n"), Err(NotText::Malformed { encoding: "UTF-8", line: 2 }));
        assert_eq!(decode(b"\xff\xfea\0b"), Err(NotText::Malformed { encoding: "UTF-16LE", line: 1 }));
        assert_eq!(decode(b"\xff\xfe\0\0a\0\0\0"), Err(NotText::Nul { line: 1 }));
        assert_eq!(decode(&utf16("a\nb\n", u16::to_le_bytes)), Err(NotText::Nul { line: 1 }));
    }

    #[test]
    fn a_pem_file_may_be_indented_but_must_be_text() {
        let saved = b"\xef\xbb\xbf-----BEGIN A-----\r\n  AAAA \r\n-----END A-----";
        assert_eq!(pem(saved).unwrap(), b"-----BEGIN A-----\nAAAA\n-----END A-----\n");
        assert!(pem(b"\x30\x82\x01").unwrap_err().to_string().contains("not DER"));
    }
}
