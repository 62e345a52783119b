//! Keeps what users and jobs have written from controlling the terminal of whoever reads it.

use std::fmt::Write as _;

/// Whether a terminal would act on a character instead of showing it. Some reverse the text that follows.
fn is_active(character: char) -> bool {
    character.is_control() || matches!(character, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Whether a text surely has no such character but line ends and tabs. This is much faster than decoding it.
fn is_inert(text: &str) -> bool {
    let mut rest = text.as_bytes();
    loop {
        rest = match rest {
            [] => return true,
            [0..9 | 11..32 | 127, ..] | [0xc2, 0x80..0xa0, ..] | [0xe2, 0x80, 0xaa..0xaf, ..] | [0xe2, 0x81, ..] => {
                return false;
            }
            [_, rest @ ..] => rest,
        };
    }
}

/// Text with its lines and tabs. Colours are dropped, and other control characters are shown as escapes.
pub fn lines(text: &str) -> String {
    if is_inert(text) {
        return text.to_owned();
    }
    let mut shown = String::with_capacity(text.len());
    let mut rest = text;
    while let Some(character) = rest.chars().next() {
        rest = &rest[character.len_utf8()..];
        match character {
            '\u{1b}' if let Some(after) = after_colour(rest) => rest = after,
            '\r' if rest.starts_with('\n') => {}
            // Each state of a progress bar gets a line, so that none hides another.
            '\n' | '\r' => shown.push('\n'),
            character if character != '\t' && is_active(character) => shown.extend(character.escape_unicode()),
            character => shown.push(character),
        }
    }
    shown
}

/// `text`: what follows an escape character.
fn after_colour(text: &str) -> Option<&str> {
    text.strip_prefix('[')?.trim_start_matches(|c: char| c.is_ascii_digit() || ";:".contains(c)).strip_prefix('m')
}

/// Like [`lines`], for what a job has printed. Codes that erase or move the cursor are dropped too, and of a line that
/// was rewritten, such as a progress bar, only the last state is left.
pub fn log(text: &str) -> String {
    if is_inert(text) {
        return text.to_owned();
    }
    let mut pieces = text.split('\u{1b}');
    let mut plain = pieces.next().unwrap_or_default().to_owned();
    for piece in pieces {
        let code = piece.strip_prefix('[').map(|code| code.trim_start_matches(|c| ('0'..='?').contains(&c)));
        match code.and_then(|code| code.split_at_checked(1)) {
            // Some programs return to the start of the line with this code.
            Some(("G", rest)) if ["[G", "[0G", "[1G"].iter().any(|start| piece.starts_with(start)) => {
                plain.extend(["\r", rest])
            }
            Some((end, rest)) if ("@"..="~").contains(&end) => plain += rest,
            // `tput sgr0` also resets the character set.
            _ if let Some(rest) = piece.strip_prefix("(B") => plain += rest,
            _ => plain.extend(["\u{1b}", piece]),
        }
    }
    let last_states =
        plain.split('\n').map(|line| line.rsplit('\r').find(|state| !state.is_empty()).unwrap_or_default());
    lines(&Vec::from_iter(last_states).join("\n"))
}

/// Like [`lines`], on one line, so that it cannot pass for another row of a table.
pub fn line(text: &str) -> String {
    lines(text).replace(['\n', '\t'], " ")
}

/// The same JSON, with escapes for the control characters that it may have unescaped.
pub fn json(text: &str) -> String {
    if is_inert(text) {
        return text.to_owned();
    }
    let mut escaped = String::with_capacity(text.len());
    for character in text.chars() {
        match character > '~' && is_active(character) {
            true => _ = write!(escaped, "\\u{:04x}", u32::from(character)),
            false => escaped.push(character),
        }
    }
    escaped
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_control_character_is_left() {
        assert_eq!(lines("\u{1b}[1;31mred\u{1b}[0m\r\n10 %\r20 %\tgrün"), "red\n10 %\n20 %\tgrün");
        assert_eq!(lines("\u{1b}[2J\u{9b}\u{7}\u{202e}"), r"\u{1b}[2J\u{9b}\u{7}\u{202e}");
        assert_eq!(line("a\nb\tc"), "a b c");
        let active = (char::MIN..=char::MAX).filter(|c| is_active(*c) && !"\n\t".contains(*c));
        assert!(active.map(String::from).all(|text| !is_inert(&text)));
        let text = "\u{9b}2J\u{7f}é";
        let escaped = json(&serde_json::to_string(text).unwrap());
        assert!(!escaped.contains(is_active) && serde_json::from_str::<String>(&escaped).unwrap() == text);
    }

    #[test]
    fn a_log_shows_what_a_terminal_would_leave() {
        assert_eq!(log("an \u{1b}[01;31m\u{1b}[Kerror\u{1b}(B\u{1b}[m\u{1b}[K\r\n"), "an error\n");
        assert_eq!(log("\u{1b}[?25l 1 %\r 2 %\r\n3 %\u{1b}[2K\u{1b}[1G4 %\r"), " 2 %\n4 %");
        assert_eq!(log("\u{1b}]0;title\u{7}\u{1b}[é"), r"\u{1b}]0;title\u{7}\u{1b}[é");
    }
}
