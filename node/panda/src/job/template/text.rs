//! A text with placeholders, and its parser.

use super::formula::Formula;
use moso_queue::base::codec::cut;
use moso_queue::base::limits::ARRAY_JOBS_MAX;

/// The digits of a padded serial number, as in PanDA.
pub const SERIAL_DIGITS: usize = 6;
/// Maximum number of digits in `${SN:0Nd}`: those of the largest 64-bit number.
const DIGITS_MAX: usize = 20;
/// Maximum length of a placeholder that an error repeats, bytes.
const QUOTED_BYTES_MAX: usize = 80;
/// The placeholders that cannot be the name of an input.
const BUILT_IN: &str = "TASKID SURL LIB ATTEMPTNR MIDDLENAME SN SEQNUMBER RNDMSEED FIRSTEVENT SKIPEVENTS MAXEVENTS";

#[derive(Clone, Debug, PartialEq)]
pub enum Part {
    Literal(String),
    TaskId,
    Cores,
    SourceUrl,
    Library,
    Attempt,
    MiddleName,
    Number {
        counter: Counter,
        offset: i64,
        form: NumberForm,
    },
    Files(Vec<Source>, ListForm),
    /// The name of the file in which the pilot lists a stream's files.
    ListFile(Source),
    /// `UNMERGED,…:MERGED` for each output whose stream begins with this word.
    Merges(&'static str),
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Counter {
    /// The job's position in its task, from 1.
    Position,
    FirstEvent,
    SkipEvents,
    MaxEvents,
}

#[derive(Clone, Debug, PartialEq)]
pub enum NumberForm {
    Padded(usize),
    Formula(Formula),
    /// PanDA treats sequence numbers as files, so they have the forms of a list.
    List(ListForm),
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum ListForm {
    Joined { separator: &'static str, quote: &'static str },
    Python,
}

/// Where the files of a stream come from.
#[derive(Clone, Debug, PartialEq)]
pub enum Source {
    Primary,
    /// A secondary input, or the unmerged files of a merge job.
    Named(String),
    /// The output or log at this index of the template.
    Output(usize),
}

/// The names that have a meaning in a task.
#[derive(Default)]
pub struct Scope {
    /// The first entry with a name applies, here and in `counters`.
    pub streams: Vec<(String, Source)>,
    /// The numbers that can have an offset, and the task's offset for each.
    pub counters: Vec<(String, Counter, i64)>,
    pub has_library: bool,
    pub merges: bool,
}

/// What depends on the item in which a text appears.
#[derive(Clone, Copy)]
pub struct Place {
    /// The text names a file or dataset, so no shell will see it.
    pub is_name: bool,
    pub serial_offset: i64,
    /// Replaces the task's offsets of seeds and event numbers.
    pub own_offset: Option<i64>,
}

/// The name of each placeholder in a text, without its form.
pub fn names(text: &str) -> impl Iterator<Item = &str> {
    text.split("${").skip(1).filter_map(|rest| rest.split_once('}')?.0.split('/').next())
}

/// The name that an input's value gives to its stream.
pub fn stream_name(value: &str) -> Option<&str> {
    names(value).find(|name| !BUILT_IN.split(' ').any(|known| known == *name))
}

impl ListForm {
    fn parse(form: &str) -> Result<ListForm, String> {
        let has = |letter| form.split('/').any(|given| given == letter);
        if form == "T" {
            Ok(ListForm::Python)
        } else if matches!(form, "" | "E") || form.split('/').all(|letter| matches!(letter, "L" | "S" | "A")) {
            Ok(ListForm::Joined { separator: if has("S") { " " } else { "," }, quote: if has("A") { "'" } else { "" } })
        } else {
            Err("use /L, /L/S, /L/A, /E, /T or /F for files, and /P or /M[FORMULA] for numbers".to_owned())
        }
    }
}

impl Scope {
    /// Parses a text. A placeholder that is wrong adds a problem, and is kept as a literal.
    pub fn parse(&self, text: &str, place: Place, problems: &mut Vec<String>) -> Vec<Part> {
        let (mut parts, mut literal_from, mut at) = (Vec::new(), 0, 0);
        while let Some(ahead) = text[at..].find(['$', '%']) {
            at += ahead;
            let Some((part, length)) = self.leading(&text[at..], place, problems) else {
                at += 1;
                continue;
            };
            parts.extend((literal_from < at).then(|| Part::Literal(text[literal_from..at].to_owned())));
            parts.push(part);
            at += length;
            literal_from = at;
        }
        parts.extend((literal_from < text.len()).then(|| Part::Literal(text[literal_from..].to_owned())));
        parts
    }

    /// The placeholder with which the text begins, and its length.
    fn leading(&self, text: &str, place: Place, problems: &mut Vec<String>) -> Option<(Part, usize)> {
        // `prun` encodes its command as a URL, which turns `%CORE_NUMBER` into the second of these.
        for (word, part) in [("$JEDITASKID", Part::TaskId), ("%25CORE_NUMBER", Part::Cores)] {
            if text.starts_with(word) {
                return Some((part, word.len()));
            }
        }
        // In a shell's `${NAME:-${SN}}`, only the inner braces are a placeholder.
        let rest = text.strip_prefix("${")?;
        let Some(end) = rest.find(['{', '}']) else {
            // `prun` cuts the second placeholder of a word before its brace. The shell would replace it by nothing.
            if matches!(self.placeholder(rest, place), Ok(Some(_))) {
                problems.push(format!(
                    "the placeholder ${{{} is not closed in its item: add the brace, or with prun, put a space or a \
                     comma between two placeholders",
                    cut(rest, QUOTED_BYTES_MAX)
                ));
            }
            return None;
        };
        let inner = rest[..=end].strip_suffix('}')?;
        let remedy = match self.placeholder(inner, place) {
            Ok(part) if place.is_name && !part.as_ref().is_some_and(Part::fits_a_name) => {
                "it has no value in the name of an output or dataset, so remove it".to_owned()
            }
            Ok(part) => return part.map(|part| (part, inner.len() + "${}".len())),
            Err(remedy) => remedy,
        };
        problems.push(format!("the placeholder ${{{}}} cannot be filled in: {remedy}", cut(inner, QUOTED_BYTES_MAX)));
        None
    }

    /// Returns `None` for a variable of the shell.
    fn placeholder(&self, inner: &str, place: Place) -> Result<Option<Part>, String> {
        let (name, form) = inner.split_once('/').unwrap_or((inner, ""));
        let serial = |digits| number(Counter::Position, place.serial_offset, digits, form);
        let plain = |part| if form.is_empty() { Ok(part) } else { Err(format!("write ${{{name}}}")) };
        let part = match name {
            "TASKID" => plain(Part::TaskId),
            "SURL" => plain(Part::SourceUrl),
            "LIB" if self.has_library => plain(Part::Library),
            "LIB" => Err("the task has no build; write a shell variable as $LIB".to_owned()),
            "ATTEMPTNR" => plain(Part::Attempt),
            "MIDDLENAME" => plain(Part::MiddleName),
            "SN" => serial(if place.is_name { SERIAL_DIGITS } else { 0 }),
            "SKIPEVENTS" => number(Counter::SkipEvents, 0, 0, form),
            "MAXEVENTS" => number(Counter::MaxEvents, 0, 0, form),
            "TRN_OUTPUT:OUTPUT" if self.merges => plain(Part::Merges("OUTPUT")),
            "TRN_LOG:LOG" if self.merges => plain(Part::Merges("LOG")),
            _ => match (serial_digits(name), self.counters.iter().find(|(known, ..)| known == name)) {
                (Some(digits), _) => serial(digits),
                (_, Some(&(_, counter, offset))) => number(counter, place.own_offset.unwrap_or(offset), 0, form),
                _ if has_width(name) => Err("use /P for six digits, or write a width as in ${SN:04d}".to_owned()),
                _ => return self.files(name, form),
            },
        };
        part.map(Some)
    }

    fn files(&self, names: &str, form: &str) -> Result<Option<Part>, String> {
        let source = |name| self.streams.iter().find(|(known, _)| known == name).map(|(_, source)| source.clone());
        let Some(sources) = names.split(',').map(source).collect::<Option<Vec<_>>>() else {
            return match names.split([',', '[']).any(|name| is_reserved(name) || source(name).is_some()) {
                true => Err("the task has no stream of this name; write a shell variable without braces".to_owned()),
                false => Ok(None),
            };
        };
        match (form, &sources[..]) {
            ("F", [source @ (Source::Primary | Source::Named(_))]) => Ok(Some(Part::ListFile(source.clone()))),
            ("F", _) => Err("use /F with a single input".to_owned()),
            _ => Ok(Some(Part::Files(sources, ListForm::parse(form)?))),
        }
    }
}

impl Part {
    /// Names are also computed when outputs are registered, so they cannot depend on the pilot's call.
    fn fits_a_name(&self) -> bool {
        match self {
            Part::Files(sources, _) => !sources.iter().any(|source| matches!(source, Source::Output(_))),
            part => {
                !matches!(part, Part::SourceUrl | Part::Library | Part::Attempt | Part::ListFile(_) | Part::Merges(_))
            }
        }
    }
}

/// Whether a name is more likely to be a mistake than a variable of the shell.
fn is_reserved(name: &str) -> bool {
    let is_numbered = |word: &str| name.strip_prefix(word).is_some_and(|index| index.parse::<u32>().is_ok());
    ["IN", "TRN_"].iter().any(|start| name.starts_with(start))
        || ["OUTPUT", "LOG"].into_iter().any(is_numbered)
        || matches!(name, "DBR" | "SEGMENT_ID" | "SEGMENT_NAME" | "XML_EXESTR" | "XML_OUTMAP")
}

/// Whether a built-in name is followed by a width, as in `RNDMSEED:5d`.
fn has_width(name: &str) -> bool {
    name.split_once(':').is_some_and(|(name, width)| {
        width.starts_with(|c: char| c.is_ascii_digit()) && BUILT_IN.split(' ').any(|known| known == name)
    })
}

/// The width in `SN:04d`.
fn serial_digits(name: &str) -> Option<usize> {
    name.strip_prefix("SN:0")?.strip_suffix('d')?.parse().ok().filter(|&digits| digits <= DIGITS_MAX)
}

fn number(counter: Counter, offset: i64, digits: usize, form: &str) -> Result<Part, String> {
    let form = match (form, form.strip_prefix("M[").and_then(|rest| rest.strip_suffix(']'))) {
        ("", _) => NumberForm::Padded(digits),
        ("P", _) => NumberForm::Padded(SERIAL_DIGITS),
        (_, Some(formula)) => {
            let formula = Formula::parse(formula)?;
            let fits = |position: u32| formula.apply(offset.saturating_add(position.into())).is_some();
            if !fits(1) || !fits(ARRAY_JOBS_MAX) {
                return Err("the result can exceed 64 bits, so use smaller numbers".to_owned());
            }
            NumberForm::Formula(formula)
        }
        _ => NumberForm::List(ListForm::parse(form)?),
    };
    Ok(Part::Number { counter, offset, form })
}
