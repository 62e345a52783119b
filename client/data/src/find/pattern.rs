//! Patterns for names, as a shell has them: `*`, `?`, `[a-c]`, `**` and `{a,b}`.

use crate::error::{Error, Result};
use glob::MatchOptions;

/// Maximum number of patterns that braces stand for.
const CHOICES_MAX: usize = 10_000;

pub(crate) struct Pattern(Vec<glob::Pattern>);

pub(crate) fn is_pattern(text: &str) -> bool {
    text.contains(['*', '?', '[']) || first_choice(text).is_some()
}

pub(crate) fn pattern(text: &str) -> Result<Pattern> {
    let parse = |one: String| {
        let advice = "write [[] for a literal bracket and [*] for a literal asterisk";
        glob::Pattern::new(&one)
            .map_err(|error| Error::Refused(format!("{text} is not a valid pattern: {}; {advice}", error.msg)))
    };
    choices(text)?.into_iter().chain([text.to_owned()]).map(parse).collect::<Result<_>>().map(Pattern)
}

impl Pattern {
    pub fn matches(&self, name: &str) -> bool {
        self.matches_with(name, true)
    }

    pub fn would_match_hidden(&self, name: &str) -> bool {
        self.matches_with(name, false)
    }

    fn matches_with(&self, name: &str, require_literal_leading_dot: bool) -> bool {
        let options =
            MatchOptions { case_sensitive: true, require_literal_separator: true, require_literal_leading_dot };
        self.0.iter().any(|pattern| pattern.matches_with(name, options))
    }
}

/// The texts that the braces in a text stand for, in their order. Empty: it has none.
pub(super) fn choices(text: &str) -> Result<Vec<String>> {
    let (mut next, mut done) = (Vec::from_iter(first_choice(text).map(|_| text.to_owned())), Vec::new());
    while let Some(one) = next.pop() {
        match first_choice(&one) {
            Some((before, words, after)) => next.extend(words.rsplit(',').map(|word| format!("{before}{word}{after}"))),
            None => done.push(one),
        }
        if done.len() > CHOICES_MAX {
            return Err(Error::Refused(format!(
                "{text} expands to more than {CHOICES_MAX} names: list them in a file and pass it as @FILE"
            )));
        }
    }
    Ok(done)
}

/// What stands before, in and after the first braces with a comma.
fn first_choice(text: &str) -> Option<(&str, &str, &str)> {
    text.match_indices('}').find_map(|(end, _)| {
        let (before, words) = text[..end].rsplit_once('{')?;
        (words.contains(',') && !words.contains('}')).then(|| (before, words, &text[end + 1..]))
    })
}
