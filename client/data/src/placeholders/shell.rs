//! As much of the shell's grammar as tells which argument is a script, and which quotes surround a position in it.
//!
//! A mistake here cannot make a shell run a name: wherever the result is [`Position::Script`], only a reference to a
//! variable is written.

const SHELLS: [&str; 8] = ["sh", "bash", "dash", "zsh", "ksh", "ash", "mksh", "rbash"];
/// Commands that join their arguments and have a shell parse them again.
const EVALUATORS: [&str; 2] = ["ssh", "eval"];
/// Commands that never run their arguments.
const PRINTERS: [&str; 2] = ["echo", "printf"];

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
    /// A program that moso does not know may parse it, within these quotes.
    Code(Quote),
}

fn is_one_of(programs: &[&str], word: &str) -> bool {
    programs.contains(&word.rsplit('/').next().unwrap_or_default())
}

/// The positions of the arguments that are scripts: the first operand of any shell with the option `c`.
pub fn scripts(argv: &[String]) -> Vec<usize> {
    let script_of = |shell: usize| {
        let (mut at, mut has_c) = (shell + 1, false);
        loop {
            match argv.get(at)?.as_str() {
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
    (0..argv.len()).filter(|&at| is_one_of(&SHELLS, &argv[at])).filter_map(script_of).collect()
}

/// Whether the arguments after these are parsed again.
pub fn is_remote(before: &[impl AsRef<str>]) -> bool {
    // `eval` is no program, but a subcommand of many.
    before.iter().any(|word| is_one_of(&["ssh"], word.as_ref()))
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
    if scanner.is_in_document {
        return Position::Code(quote_at_end(before.rsplit('\n').next().unwrap_or_default()));
    }
    let Level { quote, quote_start, command_start, .. } = *scanner.level();
    let mut words =
        before[command_start..].split_whitespace().skip_while(|word| ["do", "then", "else", "{"].contains(word));
    let program = words.clone().next().unwrap_or_default();
    let is_piped_to_shell = after.split('|').skip(1).any(|command| {
        let mut words = command.split([';', '&', '\n', ')']).next().unwrap_or_default().split_whitespace();
        words.next().is_some_and(|program| is_one_of(&SHELLS, program)) && words.all(|word| word.starts_with('-'))
    });
    let is_evaluated = is_one_of(&EVALUATORS, program) || words.any(|word| is_remote(&[word]));
    if is_evaluated || is_piped_to_shell || scanner.levels.iter().any(|level| level.is_arithmetic) {
        return Position::Code(Quote::None);
    }
    let end = match quote {
        Quote::None => return Position::Script(quote),
        Quote::Single => '\'',
        Quote::Double => '"',
    };
    let (start, rest) = (&before[quote_start..], after.split(end).next().unwrap_or_default());
    match (may_be_code(start) || may_be_code(rest)) && !is_one_of(&PRINTERS, program) {
        true => Position::Code(quote_at_end(start)),
        false => Position::Script(quote),
    }
}

/// The script itself, or a command in brackets or backquotes, where quoting starts anew.
#[derive(Clone, Copy)]
struct Level {
    /// The character that ends it.
    end: u8,
    is_arithmetic: bool,
    quote: Quote,
    /// Offsets of the text in the open quotes, and of the current command.
    quote_start: usize,
    command_start: usize,
}

impl Level {
    fn new(end: u8, start: usize) -> Level {
        Level { end, is_arithmetic: false, quote: Quote::None, quote_start: start, command_start: start }
    }
}

/// The shell's state at the end of the beginning of a script.
struct Scanner<'a> {
    text: &'a str,
    levels: Vec<Level>,
    /// The words that end the here-documents which begin with the next line.
    delimiters: Vec<String>,
    is_in_document: bool,
}

impl<'a> Scanner<'a> {
    fn read(text: &'a str) -> Self {
        let mut scanner =
            Scanner { text, levels: vec![Level::new(0, 0)], delimiters: Vec::new(), is_in_document: false };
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
                self.delimiters.extend(Some(word.replace(['\'', '"', '\\'], "")).filter(|word| !word.is_empty()));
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
        for delimiter in std::mem::take(&mut self.delimiters) {
            let mut lines = self.text[at..].split_inclusive('\n').inspect(|line| at += line.len());
            self.is_in_document |=
                !lines.any(|line| line.trim_start_matches('\t').strip_suffix('\n') == Some(&delimiter));
        }
        self.levels.last_mut().expect("the script's own level never ends").command_start = at;
        at
    }
}
