//! Finds the words in braces, and tells placeholders from what the shell or an interpreter means by the same letters.

use super::language::Language;
use super::shell::{self, Quote, quote_at_end};

/// Maximum depth of scripts within scripts that is followed.
const DEPTH_MAX: usize = 4;

/// A word in braces.
#[derive(Clone, Copy)]
pub struct Brace<'a> {
    pub word: &'a str,
    /// The offset of the brace before it.
    pub at: usize,
    /// It has two braces on either side.
    pub is_escaped: bool,
}

/// Whose a word in braces is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Owner {
    Moso,
    Language,
    /// It is a placeholder if it has a value.
    Unsure,
}

pub fn find(text: &str) -> impl Iterator<Item = Brace<'_>> {
    text.match_indices('{').filter_map(|(at, _)| {
        let rest = &text[at + 1..];
        let (word, after) = rest.split_at(rest.find(|c: char| !c.is_alphanumeric() && !"_.".contains(c))?);
        let is_escaped = text[..at].ends_with('{') && after.starts_with("}}");
        after.starts_with('}').then_some(Brace { word, at, is_escaped })
    })
}

/// Replaces the words for which there is a value, with all their braces.
pub fn replace(text: &str, mut value: impl FnMut(Brace<'_>) -> Option<String>) -> String {
    let (mut out, mut done) = (String::new(), 0);
    for brace in find(text) {
        if let Some(value) = value(brace) {
            let more = usize::from(brace.is_escaped);
            out += &text[done..brace.at - more];
            out += &value;
            done = brace.at + brace.word.len() + 2 + more;
        }
    }
    out + &text[done..]
}

/// Whose the word at an offset is, in the argument that follows `before`.
pub fn owner(before: &[&str], text: &str, at: usize, word: &str) -> Owner {
    let (mut before, mut text, mut at, mut is_escaped) = (before.to_vec(), text, at, false);
    for _ in 0..DEPTH_MAX {
        if !shell::scripts(&[&before[..], &["script"]].concat()).contains(&before.len()) {
            break;
        }
        let inner = shell::word_at(text, at);
        // The shell sees the braces first.
        if inner.quote != Quote::Single && text[..at].ends_with('$') {
            return Owner::Language;
        }
        (before, text, at, is_escaped) = (inner.before, inner.text, inner.at, inner.quote == Quote::Double);
        if inner.is_document {
            return in_program(program(&before).unwrap_or_default(), text, at, word, false);
        }
    }
    let program = Language::of_text(&before, text).and_then(|_| program(&before));
    in_program(program.unwrap_or_default(), text, at, word, is_escaped)
}

/// The name of the last interpreter among these words.
fn program<'a>(words: &[&'a str]) -> Option<&'a str> {
    let word = (0..words.len()).rev().find(|&at| Language::of(&words[at..=at]).is_some()).map(|at| words[at])?;
    word.rsplit('/').next().map(|name| name.trim_end_matches(|c: char| c.is_ascii_digit() || c == '.'))
}

/// `program`: the interpreter, or empty. `is_escaped`: the text has `\"` for a quote.
fn in_program(program: &str, text: &str, at: usize, word: &str, is_escaped: bool) -> Owner {
    let (before, is_number) = (&text[..at], ["index", "seed", "events", "skip", "first"].contains(&word));
    let is_own = match program {
        // There `${index}` is the field with the job's number.
        "awk" | "gawk" | "mawk" | "nawk" => false,
        _ if before.ends_with('$') => true,
        "python" | "pypy" => {
            is_pythons(&if is_escaped { text.replace("\\\"", "\u{1}\"") } else { text.into() }, at, word)
        }
        "ruby" => before.ends_with('#'),
        "perl" => before.ends_with("->") || before.trim_end_matches(is_in_name).ends_with(['$', '@']),
        "jq" | "yq" | "node" | "nodejs" => !is_number && quote_at_end(before) == Quote::None,
        _ => false,
    };
    let is_file = ["input", "inputs", "output"].contains(&word);
    match program {
        _ if is_own => Owner::Language,
        "" => Owner::Moso,
        _ if is_file && !text.contains("format") => Owner::Moso,
        _ => Owner::Unsure,
    }
}

fn is_in_name(character: char) -> bool {
    character.is_ascii_alphanumeric() || character == '_'
}

/// Whether Python has a value for a word: in an f-string if the program has such a variable, or by `format`.
fn is_pythons(text: &str, at: usize, word: &str) -> bool {
    let strings = strings(text);
    let Some(&(start, end)) = strings.iter().find(|(start, end)| (*start..*end).contains(&at)) else { return false };
    let name = word.split('.').next().unwrap_or_default();
    let mut uses =
        text.match_indices(name).map(|(at, _)| (at, &text[..at], text[at + name.len()..].trim_start_matches(' ')));
    let is_name = |at: usize, before: &str| {
        !before.ends_with(|c| is_in_name(c) || ".{".contains(c))
            && !text[at + name.len()..].starts_with(is_in_name)
            && !strings.iter().any(|(start, end)| (*start..*end).contains(&at))
    };
    let is_set = |after: &str| after.starts_with('=') && !after.starts_with("==");
    if let Some(call) = text[end..].strip_prefix(".format") {
        return call.starts_with("_map")
            || call.starts_with("(**")
            || uses.any(|(at, before, after)| at > end && is_name(at, before) && is_set(after));
    }
    let prefix = text[..start].trim_end_matches('\u{1}').rsplit(|c| !is_in_name(c)).next().unwrap_or_default();
    let is_variable = |(place, before, after): (usize, &str, &str)| {
        let is_argument = is_set(after)
            && before.trim_end().ends_with(['(', ','])
            && before.matches('(').count() > before.matches(')').count();
        let is_this = is_set(after) && place < start && !text[place..start].contains([';', '\n']);
        is_name(place, before) && !after.starts_with('(') && !is_argument && !is_this
    };
    ["f", "rf", "fr"].contains(&&*prefix.to_ascii_lowercase()) && uses.any(is_variable)
}

/// Where the strings of a Python program begin and end.
fn strings(text: &str) -> Vec<(usize, usize)> {
    let (bytes, mut at, mut found) = (text.as_bytes(), 0, Vec::new());
    while at < bytes.len() {
        let Some(quote) =
            [&b"'''"[..], b"\"\"\"", b"'", b"\""].into_iter().find(|quote| bytes[at..].starts_with(quote))
        else {
            at += if bytes[at] == b'#' { text[at..].find('\n').unwrap_or(bytes.len()) } else { 1 };
            continue;
        };
        let start = at;
        at += quote.len();
        while at < bytes.len() && !bytes[at..].starts_with(quote) {
            at += if bytes[at] == b'\\' { 2 } else { 1 };
        }
        at = bytes.len().min(at + quote.len());
        found.push((start, at));
    }
    found
}
