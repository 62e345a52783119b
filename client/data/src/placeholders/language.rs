//! The characters that a name may have in the program text of an interpreter, where moso cannot quote it.

use super::shell::{Quote, is_one_of, is_prefix, may_be_code, quote_at_end};

/// What a shell takes as it is, besides letters, digits and `/._-`.
pub const IN_WORDS: &str = "+=@%:,";
/// What can neither end a string nor start a command in it.
pub const IN_STRINGS: &str = "+=@%:, []*?#~!^()";

/// The first character of a name that is not a letter, a digit, one of `/._-` or one of those allowed.
pub fn other_than(allowed: &str, name: &str) -> Option<char> {
    name.chars().find(|&c| {
        let is_letter = c.is_alphanumeric() || !c.is_ascii() && !c.is_control() && !c.is_whitespace();
        !is_letter && !"/._-".contains(c) && !allowed.contains(c)
    })
}

/// Whether a shell takes this for a single word, in whatever quotes it stands.
pub fn is_plain(name: &str) -> bool {
    other_than(IN_WORDS, name).is_none()
}

/// Whether a program's text seems to hand strings to a shell.
pub fn runs_commands(text: &str) -> bool {
    const CALLS: [&str; 10] =
        ["system", "system2", "popen", "qx", "execSync", "shell_exec", "passthru", "getoutput", "esyscmd", "Exec"];
    text.split(|c: char| !c.is_alphanumeric() && c != '_').any(|word| CALLS.contains(&word))
        || ["`", "shell=True", "%x", "| getline", "|getline", "|\"", ".shell"].iter().any(|sign| text.contains(sign))
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Language {
    Awk,
    Make,
    Perl,
    Ruby,
    Sed,
    /// DuckDB and ROOT take the name of a file for a pattern.
    Matching,
    /// Its program is an operand.
    Query,
    /// Its program follows an option.
    General,
}

impl Language {
    /// That of the last interpreter among these words.
    pub fn of(words: &[&str]) -> Option<Language> {
        (0..words.len()).rev().find_map(|at| {
            let program = words[at].rsplit('/').next().unwrap_or_default();
            Some(match program.trim_end_matches(|c: char| c.is_ascii_digit() || c == '.') {
                "awk" | "gawk" | "mawk" | "nawk" => Language::Awk,
                "make" | "gmake" if is_before_program(&words[..at]) => Language::Make,
                "perl" => Language::Perl,
                "ruby" => Language::Ruby,
                "sed" | "gsed" => Language::Sed,
                "duckdb" => Language::Matching,
                "root" if is_before_program(&words[..at]) => Language::Matching,
                "sqlite" | "jq" | "yq" => Language::Query,
                "python" | "pypy" | "php" | "node" | "nodejs" | "R" | "Rscript" | "julia" | "lua" | "gnuplot"
                | "psql" | "mysql" => Language::General,
                _ => return None,
            })
        })
    }

    /// The language of an argument after these, if it is a program.
    pub fn of_text(before: &[&str], text: &str) -> Option<Language> {
        let is_option = |word: &str| {
            let is_short =
                word.starts_with('-') && !word.starts_with("--") && word.ends_with(['c', 'e', 'E', 'p', 'r']);
            is_short || ["--eval", "--print", "--expression"].contains(&word.split('=').next().unwrap_or_default())
        };
        let is_attached = ["-e", "-c", "--eval=", "--expression="].iter().any(|option| text.starts_with(option));
        let follows_option = is_attached || before.last().is_some_and(|word| is_option(word));
        Language::of(before).filter(|language| match language {
            Language::Make => true,
            Language::Sed => follows_option || may_be_code(text) || is_sed_command(text),
            Language::Awk | Language::Matching | Language::Query => may_be_code(text),
            Language::Perl | Language::Ruby => {
                let is_eval = |word: &&str| word.starts_with('-') && word.len() <= 6 && word.ends_with(['e', 'E']);
                text.starts_with("-e")
                    || before.last().is_some_and(is_eval) && !text.starts_with(['{', '$'])
                    || follows_option && may_be_code(text)
            }
            Language::General => follows_option && may_be_code(text),
        })
    }

    /// A character of a name that is more than text at an offset in a program.
    pub fn in_program(self, text: &str, at: usize, name: &str) -> Option<char> {
        let (before, quote) = (&text[..at], quote_at_end(&text[..at]));
        let without_delimiters =
            |allowed: &str| allowed.replace(|c| delimiters(before).any(|(_, delimiter)| delimiter == c), "");
        let is_replacement = || delimiters(before).any(|(at, delimiter)| before[at..].matches(delimiter).count() == 2);
        let mut allowed = match (self, quote) {
            (Language::Make, _) if before.contains('=') => IN_WORDS.into(),
            (Language::Make, _) => IN_WORDS.replace('=', ""),
            (Language::Sed, _) if is_replacement() => without_delimiters(IN_STRINGS),
            (Language::Sed, _) => without_delimiters("+=@%:, #~!()"),
            (Language::Perl, Quote::None) => without_delimiters("+=%:, ~!"),
            (Language::Perl, Quote::Double) => IN_STRINGS.replace('@', ""),
            (Language::Ruby, Quote::Double) if name.contains("#@") => IN_STRINGS.replace('#', ""),
            (_, Quote::None) => IN_WORDS.into(),
            _ => IN_STRINGS.to_owned(),
        };
        if self == Language::Matching || text.contains("glob") {
            allowed.retain(|c| !"[]*?".contains(c));
        }
        // The string may become a command, whose own quotes would then count.
        let inner = before.rsplit(if quote == Quote::Single { '\'' } else { '"' }).next().unwrap_or_default();
        if runs_commands(text) && inner.contains(' ') && quote_at_end(inner) == Quote::None {
            allowed.retain(|c| IN_WORDS.contains(c));
        }
        other_than(&allowed, name)
    }

    /// A character of a name that is more than text after `lead` in an argument that is not a program.
    pub fn in_operand(self, lead: &str, name: &str) -> Option<char> {
        let is_variable = |word: &str| word.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
        match self {
            // `<>` opens files as `open` with two arguments does.
            Language::Perl => {
                let first = name.chars().next().filter(|c| lead.is_empty() && "|<> ".contains(*c));
                first.or(name.chars().last().filter(|&c| c == '|' || c.is_whitespace()))
            }
            Language::Awk if lead.contains('=') => name.contains('\\').then_some('\\'),
            Language::Awk if lead.is_empty() => name.split_once('=').filter(|(left, _)| is_variable(left)).map(|_| '='),
            _ => None,
        }
    }
}

/// Whether a program may follow these words. Names such as `make` and `root` also have other uses.
fn is_before_program(words: &[&str]) -> bool {
    const WRAPPERS: [&str; 12] = [
        "apptainer",
        "conda",
        "docker",
        "env",
        "exec",
        "nice",
        "nohup",
        "podman",
        "singularity",
        "srun",
        "sudo",
        "timeout",
    ];
    !matches!(words.last(), Some(&("-u" | "--user")))
        && words.iter().find(|word| !is_prefix(word)).is_none_or(|first| is_one_of(&WRAPPERS, first))
}

/// The characters that delimit patterns and strings in sed and Perl, as the comma of `s,a,b,`, with their offsets.
fn delimiters(text: &str) -> impl Iterator<Item = (usize, char)> {
    text.char_indices().filter(move |&(at, c)| {
        let word = text[..at].rsplit(|c: char| !c.is_ascii_alphabetic()).next().unwrap_or_default();
        c.is_ascii_punctuation() && ["s", "y", "m", "q", "qq", "qr", "qw", "qx", "tr", "es"].contains(&word)
    })
}

/// Whether an argument of `sed` is a command such as `s,a,b,` or `/a/d`, and not a path.
fn is_sed_command(text: &str) -> bool {
    let is_replacement =
        |rest: &str| rest.chars().next().is_some_and(|c| rest.matches(c).count() >= 3 && !c.is_alphanumeric());
    text.trim_start_matches(|c: char| c.is_ascii_digit() || ",$".contains(c))
        .strip_prefix('s')
        .is_some_and(is_replacement)
        || text.starts_with('/') && (text.ends_with("/d") || text.ends_with("/p") || text.contains("/s/"))
}
