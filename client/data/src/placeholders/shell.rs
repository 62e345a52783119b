//! As much of the shell's grammar as tells which argument is a script, and which quotes surround a position in it.
//!
//! Wherever the result is a script, only a reference to a variable is written, so a mistake here cannot make that shell
//! run a name. A script can still hand the value to something that does, for example by writing it to another script.

pub const SHELLS: [&str; 8] = ["sh", "bash", "dash", "zsh", "ksh", "ash", "mksh", "rbash"];
/// Commands that never run their arguments.
pub const PRINTERS: [&str; 2] = ["echo", "printf"];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Quote {
    None,
    Single,
    Double,
}

/// What becomes of text at a position in a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Position {
    /// The program gets it as it is.
    Data,
    /// A shell parses it once, within these quotes.
    Script(Quote),
    /// The shell passes it on unchanged as a part of another shell's script, within these quotes there.
    NestedScript(Quote),
    /// A program that moso does not know may parse it, within these quotes.
    Code(Quote),
}

pub fn is_one_of(programs: &[&str], word: &str) -> bool {
    programs.contains(&word.rsplit('/').next().unwrap_or_default())
}

/// The positions of the arguments that are scripts: the first operand of any shell with the option `c`.
pub fn scripts(argv: &[impl AsRef<str>]) -> Vec<usize> {
    let script_of = |shell: usize| {
        let (mut at, mut has_c) = (shell + 1, false);
        loop {
            match argv.get(at)?.as_ref() {
                "--" | "-" => return has_c.then_some(at + 1),
                "--rcfile" | "--init-file" => at += 1,
                option if option.starts_with("--") => {}
                option if option.starts_with(['-', '+']) => {
                    has_c |= option.contains('c');
                    // As in `-eo pipefail`.
                    at += option.matches(['o', 'O']).count();
                }
                _ => return has_c.then_some(at),
            }
            at += 1;
        }
    };
    (0..argv.len()).filter(|&at| is_one_of(&SHELLS, argv[at].as_ref())).filter_map(script_of).collect()
}

/// Whether the arguments after these are joined and parsed again, as `ssh` does.
pub fn is_remote(before: &[impl AsRef<str>]) -> bool {
    // `rsync -e ssh` passes its own arguments on as they are.
    let is_transport = |at: usize| at > 0 && ["-e", "--rsh"].contains(&before[at - 1].as_ref());
    (0..before.len()).any(|at| is_one_of(&["ssh"], before[at].as_ref()) && !is_transport(at))
}

/// Whether text has more than a path or an option, so that it may be a program.
pub fn may_be_code(text: &str) -> bool {
    text.contains(|c: char| c.is_whitespace() || ";&|<>()`'\"".contains(c))
}

/// The quotes that are open at the end of a text.
pub fn quote_at_end(text: &str) -> Quote {
    Scanner::read(text).level().quote
}

/// What becomes of the text at an offset in a script.
pub fn position(script: &str, at: usize) -> Position {
    let (before, after) = script.split_at(at);
    let scanner = Scanner::read(before);
    let nested = |start: usize, end: usize| match position(&script[start..end], at - start) {
        Position::Script(quote) => Position::NestedScript(quote),
        other => other,
    };
    match scanner.document {
        Some((start, true)) => return nested(start, script.len()),
        Some((start, false)) => return Position::Code(quote_at_end(&before[start..])),
        None => {}
    }
    let Level { quote, quote_start, command_start, .. } = *scanner.level();
    let command = &before[command_start..if quote == Quote::None { at } else { quote_start - 1 }];
    let words: Vec<&str> = command.split_whitespace().skip_while(|word| is_prefix(word)).collect();
    let is_evaluated = words.first() == Some(&"eval") || is_remote(&words);
    if is_evaluated
        || piped_to(after).any(is_shell_without_script)
        || scanner.levels.iter().any(|level| level.is_arithmetic)
    {
        return Position::Code(Quote::None);
    }
    let end = match quote {
        Quote::None => return Position::Script(quote),
        Quote::Single => after.find('\''),
        Quote::Double => after.find('"'),
    };
    let end = at + end.unwrap_or(after.len());
    let is_script = scripts(&[&words[..], &["script"]].concat()).contains(&words.len());
    let is_printed = words.first().is_some_and(|program| is_one_of(&PRINTERS, program));
    match quote {
        Quote::Single if is_script => nested(quote_start, end),
        _ if is_script || may_be_code(&script[quote_start..end]) && !is_printed => {
            Position::Code(quote_at_end(&before[quote_start..]))
        }
        _ => Position::Script(quote),
    }
}

/// The surroundings of an offset in a script.
pub struct Word<'a> {
    /// The words of its command before its own.
    pub before: Vec<&'a str>,
    /// What its word has before the open quotes, or else before the offset.
    pub lead: &'a str,
    pub quote: Quote,
    /// The text in the quotes, the here-document, or else the word; and the offset in that.
    pub text: &'a str,
    pub at: usize,
    pub is_document: bool,
    /// The offset of the `$(` or backquote that it is in.
    pub substitution: Option<usize>,
    /// The commands that read the output of its own.
    pub readers: Vec<Vec<&'a str>>,
}

pub fn word_at(script: &str, at: usize) -> Word<'_> {
    let (scanner, after) = (Scanner::read(&script[..at]), &script[at..]);
    let Level { quote, quote_start, command_start, start, end, .. } = *scanner.level();
    let opening = if end == b'`' { "`" } else { "$(" };
    let substitution = script[..start].strip_suffix(opening).map(str::len);
    if let Some((start, _)) = scanner.document {
        let before = script[..start].lines().last().unwrap_or_default().split_whitespace().collect();
        let (text, at, readers) = (&script[start..], at - start, Vec::new());
        return Word { before, lead: "", quote: Quote::None, text, at, is_document: true, substitution, readers };
    }
    let head = &script[command_start..if quote == Quote::None { at } else { quote_start - 1 }];
    let lead = head.rsplit([' ', '\t', '\n', '<', '>']).next().unwrap_or_default();
    let (start, length) = match quote {
        Quote::None => (at - lead.len(), after.find(|c: char| c.is_whitespace() || ";&|<>)".contains(c))),
        Quote::Single => (quote_start, after.find('\'')),
        Quote::Double => (quote_start, after.find('"')),
    };
    let end = at + length.unwrap_or(after.len());
    let before = head[..head.len() - lead.len()].split_whitespace().collect();
    let readers = piped_to(&script[end..]).map(|command| command.split_whitespace().collect()).collect();
    Word { before, lead, quote, text: &script[start..end], at: at - start, is_document: false, substitution, readers }
}

/// Whether a word can stand before the name of a command.
pub fn is_prefix(word: &str) -> bool {
    const WORDS: [&str; 11] = ["if", "elif", "then", "else", "while", "until", "do", "{", "!", "time", "command"];
    WORDS.contains(&word) || word.contains('=')
}

/// Whether a text ends within a `case` command.
fn is_in_case(text: &str) -> bool {
    let words: Vec<&str> =
        text.split(|c: char| c.is_whitespace() || ";(".contains(c)).filter(|word| !word.is_empty()).collect();
    let opened = words.windows(3).filter(|words| words[0] == "case" && words[2] == "in").count();
    opened > words.iter().filter(|word| word.trim_end_matches([')', '"']) == "esac").count()
}

/// The commands in the rest of a pipeline, without their redirections.
fn piped_to(rest: &str) -> impl Iterator<Item = &str> {
    let pipeline = [";", "&&", "||", "\n"].iter().fold(rest, |rest, end| rest.split(end).next().unwrap_or_default());
    pipeline
        .split('|')
        .skip(1)
        .map(|command| command.split([')', '>', '`']).next().unwrap_or_default().trim_end_matches('2'))
}

/// Whether a command ends with a shell that reads its script from standard input.
fn is_shell_without_script(command: &str) -> bool {
    command.split_whitespace().rfind(|word| !word.starts_with('-')).is_some_and(|word| is_one_of(&SHELLS, word))
}

/// The script itself, or a command in brackets or backquotes, where quoting starts anew.
#[derive(Clone, Copy)]
struct Level {
    /// The character that ends it.
    end: u8,
    is_arithmetic: bool,
    quote: Quote,
    /// Offsets of the level itself, of the text in the open quotes, and of the current command.
    start: usize,
    quote_start: usize,
    command_start: usize,
}

impl Level {
    fn new(end: u8, start: usize) -> Level {
        Level { end, is_arithmetic: false, quote: Quote::None, start, quote_start: start, command_start: start }
    }
}

/// The shell's state at the end of the beginning of a script.
struct Scanner<'a> {
    text: &'a str,
    levels: Vec<Level>,
    /// The here-documents that begin with the next line: the word that ends each, and whether it is a shell's script
    /// in which nothing is expanded first.
    pending: Vec<(String, bool)>,
    /// The here-document in which the text ends: its offset, and whether it is such a script.
    document: Option<(usize, bool)>,
}

impl<'a> Scanner<'a> {
    fn read(text: &'a str) -> Self {
        let mut scanner = Scanner { text, levels: vec![Level::new(0, 0)], pending: Vec::new(), document: None };
        let mut at = 0;
        while at < text.len() {
            at = scanner.step(at);
        }
        scanner
    }

    fn level(&self) -> &Level {
        self.levels.last().expect("the script's own level never ends")
    }

    /// Reads the token at an offset, and returns the offset of the next one.
    fn step(&mut self, at: usize) -> usize {
        let (bytes, next, is_nested) = (self.text.as_bytes(), at + 1, self.levels.len() > 1);
        let level = self.levels.last_mut().expect("the script's own level never ends");
        let starts_word = at == 0 || b" \t\n;&|(".contains(&bytes[at - 1]);
        match (level.quote, &bytes[at..]) {
            (Quote::Single, [b'\'', ..]) | (Quote::Double, [b'"', ..]) => level.quote = Quote::None,
            (Quote::Single, _) => {}
            (_, [b'\\', ..]) => return at + 2,
            // This bracket ends a pattern.
            (Quote::None, [b')', ..]) if is_in_case(&self.text[level.start..at]) => level.command_start = next,
            (Quote::None, [end, ..]) if is_nested && *end == level.end => drop(self.levels.pop()),
            (_, [b'`', ..]) => self.levels.push(Level::new(b'`', next)),
            (_, [b'$', b'(', rest @ ..]) | (Quote::None, [b'(', rest @ ..]) => {
                let start = bytes.len() - rest.len();
                self.levels.push(Level { is_arithmetic: rest.starts_with(b"("), ..Level::new(b')', start) });
                return start;
            }
            (Quote::Double, _) => {}
            (_, [b'\'', ..]) => (level.quote, level.quote_start) = (Quote::Single, next),
            (_, [b'"', ..]) => (level.quote, level.quote_start) = (Quote::Double, next),
            (_, [b'#', ..]) if starts_word => return self.text[at..].find('\n').map_or(bytes.len(), |end| at + end),
            (_, [b'<', b'<', b'<', ..]) => return at + 3,
            (_, [b'<', b'<', ..]) if !level.is_arithmetic => {
                let word = self.text[at + 2..].trim_start_matches(['-', ' ', '\t']);
                let word = word.split(|c: char| c.is_whitespace() || ";&|<>()".contains(c)).next().unwrap_or_default();
                let delimiter = word.replace(['\'', '"', '\\'], "");
                let is_script = delimiter != word && is_shell_without_script(&self.text[level.command_start..at]);
                self.pending.extend((!delimiter.is_empty()).then_some((delimiter, is_script)));
                return at + 2;
            }
            (_, [b'\n', ..]) => return self.skip_documents(next),
            // Not the `&` of `>&2`.
            (_, [b';' | b'&' | b'|', ..]) if !bytes[..at].ends_with(b">") => level.command_start = next,
            _ => {}
        }
        next
    }

    /// Skips the here-documents that begin at an offset. Returns the offset of the next command.
    fn skip_documents(&mut self, mut at: usize) -> usize {
        for (delimiter, is_script) in std::mem::take(&mut self.pending) {
            let start = at;
            let mut lines = self.text[start..].split_inclusive('\n').inspect(|line| at += line.len());
            if !lines.any(|line| line.trim_start_matches('\t').strip_suffix('\n') == Some(&delimiter)) {
                self.document.get_or_insert((start, is_script));
            }
        }
        self.levels.last_mut().expect("the script's own level never ends").command_start = at;
        at
    }
}
