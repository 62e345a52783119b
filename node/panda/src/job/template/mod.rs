//! The templates of a task's arguments and output names. `docs/templates.md` describes the language.
//!
//! A task under [`Rules::Released`](crate::job::body::Rules::Released) keeps the smaller language that it was accepted
//! with, which is in `generate/released.rs`.

mod fill;
mod formula;
pub mod middle_name;
mod text;
mod validate;

pub use fill::{Input, Values};
pub use text::{SERIAL_DIGITS, Source, stream_name};
pub use validate::{check, problems};

use crate::job::params::{self, Params, is_set};
use crate::job::spec::{self, Role};
use serde_json::Value;
use text::{Counter, Part, Place, Scope};

/// The parsed `jobParameters` and `log` of one step of a task.
pub struct Template {
    pub arguments: Vec<Part>,
    /// In the order of the parameters, with the log last.
    pub outputs: Vec<Output>,
    /// The pilot writes a list file for every input.
    lists_inputs: bool,
    /// The pilot gets the arguments in Base64.
    pub encodes_arguments: bool,
    /// What did not parse. Such a task is refused.
    problems: Vec<String>,
}

/// An output or the log.
pub struct Output {
    /// `OUTPUT0`, `OUTPUT1` and so on, or `LOG0`.
    stream: String,
    /// The name as the task gives it.
    pattern: String,
    pub name: Vec<Part>,
    pub dataset: Vec<Part>,
}

const LOG: &str = "LOG0";
/// The prefix of outputs whose names the payload chooses.
const REGEX: &str = "regex|";

impl Output {
    fn unmerged_stream(&self) -> String {
        format!("TRN_{}", self.stream)
    }
}

/// What the template needs of an item of `jobParameters`.
struct Item {
    value: String,
    dataset: String,
    kind: Kind,
    offset: Option<i64>,
    hidden: bool,
    padding: bool,
}

#[derive(PartialEq)]
enum Kind {
    Input,
    Output,
    Sequence,
    Other,
}

impl Item {
    fn read(item: &Params) -> Item {
        let dataset = spec::text(item, "dataset");
        let kind = match &*spec::text(item, "param_type") {
            "input" => Kind::Input,
            "output" => Kind::Output,
            "pseudo_input" if dataset == "seq_number" => Kind::Sequence,
            _ => Kind::Other,
        };
        Item {
            value: spec::text(item, "value"),
            dataset,
            kind,
            offset: item.get("offset").and_then(crate::http::args::whole),
            hidden: item.get("hidden").is_some_and(|hidden| hidden == true),
            padding: item.get("padding").is_none_or(|padding| padding != false),
        }
    }
}

/// The part of an output's value that names the file: what follows the last `=`, without quotes.
fn file_pattern(value: &str) -> &str {
    let name = match value.rsplit_once('=') {
        // `prun --outputs a=b` puts the sign into the name itself.
        Some((before, name)) if !value.starts_with(REGEX) && (name.contains("${") || !before.contains("${SN")) => name,
        _ => value,
    };
    name.trim().trim_matches(['\'', '"'])
}

impl Template {
    pub fn parse(params: &Params, role: Role) -> Template {
        let items: Vec<Item> = params::items(params).map(Item::read).collect();
        let log = params.get("log").and_then(Value::as_object).map(Item::read);
        let written = items.iter().filter(|item| item.kind == Kind::Output).enumerate();
        let written = written.map(|(index, item)| (format!("OUTPUT{index}"), item));
        let written: Vec<_> = written.chain(log.iter().map(|log| (LOG.to_owned(), log))).collect();

        let mut scope = Scope {
            streams: input_streams(params),
            counters: counters(&items),
            has_library: params.get("buildSpec").is_some_and(is_set),
            merges: role == Role::Merge,
        };
        let (mut outputs, mut problems) = (Vec::new(), Vec::new());
        for (stream, item) in &written {
            let place = Place { is_name: true, serial_offset: item.offset.unwrap_or(0), own_offset: None };
            let pattern = file_pattern(&item.value).to_owned();
            let [name, dataset] = [&pattern, &item.dataset].map(|text| scope.parse(text, place, &mut problems));
            outputs.push(Output { stream: stream.clone(), pattern, name, dataset });
        }
        for (index, output) in outputs.iter().enumerate() {
            scope.streams.push((output.stream.clone(), Source::Output(index)));
            if scope.merges {
                scope.streams.push((output.unmerged_stream(), Source::Named(output.unmerged_stream())));
            }
        }

        let serial_offset = written.iter().map(|(_, item)| item.offset.unwrap_or(0)).max().unwrap_or(0);
        let mut arguments = Vec::new();
        for item in items.iter().filter(|item| !item.hidden) {
            let own_offset = item.offset.filter(|_| item.kind == Kind::Other);
            let value = outputs.iter().fold(item.value.clone(), refer_to);
            arguments.extend(scope.parse(&value, Place { is_name: false, serial_offset, own_offset }, &mut problems));
            arguments.extend(item.padding.then(|| Part::Literal(" ".to_owned())));
        }
        let is_on = |name: &str| params.get(name).is_some_and(|value| value == true);
        let (lists_inputs, encodes_arguments) = (is_on("writeInputToFile"), is_on("encJobParams"));
        Template { arguments, outputs, lists_inputs, encodes_arguments, problems }
    }
}

fn input_streams(params: &Params) -> Vec<(String, Source)> {
    let name = |item: &Params| stream_name(item.get("value")?.as_str()?).map(str::to_owned);
    let (primary, secondaries) = params::input_items(params);
    let is_listed = params.get("pfnList").is_some_and(is_set);
    let first = if is_listed { Some("IN".to_owned()) } else { primary.and_then(name) };
    let mut streams = Vec::from_iter(first.map(|name| (name, Source::Primary)));
    streams.extend(secondaries.filter_map(name).map(|name| (name.clone(), Source::Named(name))));
    streams.extend(primary.map(|_| ("IN".to_owned(), Source::Primary)));
    streams
}

/// Finds the offsets that hold for the whole task, also those of hidden items.
fn counters(items: &[Item]) -> Vec<(String, Counter, i64)> {
    let sequences = items.iter().filter(|item| item.kind == Kind::Sequence).filter_map(|item| {
        Some((text::names(&item.value).next()?.to_owned(), Counter::Position, item.offset.unwrap_or(0)))
    });
    let offset = |name: &str| {
        let given = items.iter().filter(|item| item.kind == Kind::Other && item.offset.is_some());
        given.rev().find(|item| text::names(&item.value).any(|used| used == name))?.offset
    };
    let built_in =
        [("SEQNUMBER", Counter::Position), ("RNDMSEED", Counter::Position), ("FIRSTEVENT", Counter::FirstEvent)];
    sequences.chain(built_in.map(|(name, counter)| (name.to_owned(), counter, offset(name).unwrap_or(0)))).collect()
}

/// Replaces an output's name, where the arguments spell it out, by the placeholder of its stream. The arguments then
/// agree with the file whatever its offset, and however a retry or a merge renames it.
fn refer_to(mut text: String, output: &Output) -> String {
    let pattern = &output.pattern;
    if !pattern.contains("${") || !text.contains("${") {
        return text;
    }
    let in_name = |c: char| c.is_alphanumeric() || "._-".contains(c);
    for spelling in [pattern.clone(), pattern.replace("${SN}", "${SN/P}"), pattern.replace("${SN/P}", "${SN}")] {
        let (mut out, mut copied) = (String::new(), 0);
        for (at, _) in text.match_indices(&spelling) {
            let (before, after) = (&text[..at], &text[at + spelling.len()..]);
            let follows_escape = before.bytes().nth_back(2) == Some(b'%');
            let begins = follows_escape || !before.ends_with(|c| in_name(c) || c == '}');
            if begins && !after.starts_with(|c| in_name(c) || c == '$') {
                out.extend([&text[copied..at], "${", output.stream.as_str(), "}"]);
                copied = at + spelling.len();
            }
        }
        if copied > 0 {
            text = out + &text[copied..];
        }
    }
    text
}

#[cfg(test)]
mod jedi_tests;
#[cfg(test)]
mod tests;
