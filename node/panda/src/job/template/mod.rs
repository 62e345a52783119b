//! The templates of a task's arguments and output names. `docs/templates.md` describes the language.

mod fill;
mod formula;
pub mod middle_name;
mod text;
mod validate;

pub use fill::{Input, Values};
pub use text::{SERIAL_DIGITS, Source, stream_name};
pub use validate::{StepInput, check, check_with, problems};

use crate::job::params::{self, Item, ParamType, Params, TaskParams};
use crate::job::spec::Role;
use middle_name::MiddleName;
use text::{Counter, Part, Place, Scope};

/// The parsed `jobParameters` and `log` of one step of a task.
pub struct Template {
    pub arguments: Vec<Part>,
    /// In the order of the parameters, with the log last.
    pub outputs: Vec<Output>,
    pub middle_name: MiddleName,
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
    /// A container for the dataset, other than the one that its name implies.
    pub container: Option<Vec<Part>>,
}

const LOG: &str = "LOG0";
/// The prefix of outputs whose names the payload chooses.
const REGEX: &str = "regex|";

impl Output {
    /// Whether the name ends with a placeholder, or with only digits after one.
    pub fn ends_with_placeholder(&self) -> bool {
        let is_digits = |part: &Part| matches!(part, Part::Literal(text) if text.bytes().all(|b| b.is_ascii_digit()));
        self.name.iter().rfind(|part| !is_digits(part)).is_some_and(|part| !matches!(part, Part::Literal(_)))
    }

    fn unmerged_stream(&self) -> String {
        format!("TRN_{}", self.stream)
    }
}

/// The offset that an item gives to the seeds and event numbers in it. That of an input or output means something else.
fn own_offset(item: &Item<'_>) -> Option<i64> {
    let counts_files = matches!(item.param_type, ParamType::Input | ParamType::Output);
    (item.offset != 0 && !counts_files && !is_sequence(item)).then_some(item.offset)
}

/// The offset of a sequence whose placeholder has another offset in an earlier item. Sharing that would repeat seeds.
fn later_sequence_offset(item: &Item<'_>, counters: &[(String, Counter, i64)]) -> Option<i64> {
    if !is_sequence(item) || item.offset == 0 {
        return None;
    }
    let name = text::names(&item.value).next()?;
    let (_, _, shared) = counters.iter().find(|(known, ..)| known == name)?;
    (*shared != item.offset).then_some(item.offset)
}

fn is_sequence(item: &Item<'_>) -> bool {
    item.param_type == ParamType::PseudoInput && item.dataset == "seq_number"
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
        Template::of(params, &TaskParams::of(params), role)
    }

    /// Like [`parse`](Self::parse), for a caller that has already read the parameters into `task`.
    pub fn of(params: &Params, task: &TaskParams<'_>, role: Role) -> Template {
        let (items, log) = (task.items().collect::<Vec<_>>(), task.log.map(Item::of));
        let written = items.iter().filter(|item| item.param_type == ParamType::Output).enumerate();
        let written = written.map(|(index, item)| (format!("OUTPUT{index}"), item));
        let written: Vec<_> = written.chain(log.iter().map(|log| (LOG.to_owned(), log))).collect();

        let mut scope = Scope {
            streams: input_streams(params, !task.pfn_list.is_empty()),
            counters: counters(&items),
            has_library: task.build_spec.is_some(),
            merges: role == Role::Merge,
        };
        let (mut outputs, mut problems) = (Vec::new(), Vec::new());
        for (stream, item) in &written {
            let place = Place { is_name: true, serial_offset: item.offset, own_offset: None };
            let pattern = file_pattern(&item.value).to_owned();
            let [name, dataset] = [&*pattern, &*item.dataset].map(|text| scope.parse(text, place, &mut problems));
            let container = item.other_container().map(|text| scope.parse(text, place, &mut problems));
            outputs.push(Output { stream: stream.clone(), pattern, name, dataset, container });
        }
        for (index, output) in outputs.iter().enumerate() {
            scope.streams.push((output.stream.clone(), Source::Output(index)));
            if scope.merges {
                scope.streams.push((output.unmerged_stream(), Source::Named(output.unmerged_stream())));
            }
        }

        let serial_offset = written.iter().map(|(_, item)| item.offset).max().unwrap_or(0);
        let mut arguments = Vec::new();
        for item in items.iter().filter(|item| !item.hidden) {
            let own_offset = own_offset(item).or_else(|| later_sequence_offset(item, &scope.counters));
            let value = outputs.iter().fold(item.value.to_string(), refer_to);
            arguments.extend(scope.parse(&value, Place { is_name: false, serial_offset, own_offset }, &mut problems));
            arguments.extend(item.padding.unwrap_or(true).then(|| Part::Literal(" ".to_owned())));
        }
        let middle_name = MiddleName::parse(task, params).map_err(|problem| problems.push(problem)).unwrap_or_default();
        let (lists_inputs, encodes_arguments) = (task.write_input_to_file, task.enc_job_params);
        Template { arguments, outputs, middle_name, lists_inputs, encodes_arguments, problems }
    }

    /// Whether the names of a job's outputs or datasets depend on what it reads.
    pub fn names_need_input(&self) -> bool {
        let texts =
            self.outputs.iter().flat_map(|output| [&output.name, &output.dataset].into_iter().chain(&output.container));
        texts.flatten().any(|part| match part {
            Part::Number { counter, .. } => *counter != Counter::Position,
            Part::MiddleName => self.middle_name.is_set(),
            part => matches!(part, Part::Files(..)),
        })
    }

    /// Whether two jobs may write to different datasets.
    pub fn has_varying_datasets(&self) -> bool {
        let mut parts = self.outputs.iter().flat_map(|output| &output.dataset);
        parts.any(|part| !matches!(part, Part::Literal(_) | Part::TaskId))
    }
}

fn input_streams(params: &Params, is_listed: bool) -> Vec<(String, Source)> {
    let name = |item: &Params| stream_name(&Item::of(item).value).map(str::to_owned);
    let (primary, secondaries) = params::input_items(params);
    let first = if is_listed { Some("IN".to_owned()) } else { primary.and_then(name) };
    let mut streams = Vec::from_iter(first.map(|name| (name, Source::Primary)));
    streams.extend(secondaries.filter_map(name).map(|name| (name.clone(), Source::Named(name))));
    streams.extend(primary.map(|_| ("IN".to_owned(), Source::Primary)));
    streams
}

/// Finds the offsets that hold for the whole task, also those of hidden items.
fn counters(items: &[Item<'_>]) -> Vec<(String, Counter, i64)> {
    let sequences = items
        .iter()
        .filter(|item| is_sequence(item))
        .filter_map(|item| Some((text::names(&item.value).next()?.to_owned(), Counter::Position, item.offset)));
    let offset = |name: &str| {
        items.iter().rev().filter(|item| text::names(&item.value).any(|used| used == name)).find_map(own_offset)
    };
    let built_in =
        [("SEQNUMBER", Counter::Position), ("RNDMSEED", Counter::Position), ("FIRSTEVENT", Counter::FirstEvent)];
    sequences.chain(built_in.map(|(name, counter)| (name.to_owned(), counter, offset(name).unwrap_or(0)))).collect()
}

/// Gives a build or merge step the sequences and offsets of the work, because its output names may contain them.
pub fn hand_down_counters(work: &Params, step: &mut Params) {
    let Some(serde_json::Value::Array(items)) = step.get_mut("jobParameters") else { return };
    let defines_counter = |item: &Item<'_>| is_sequence(item) || own_offset(item).is_some();
    for mut item in params::items(work).filter(|item| defines_counter(&Item::of(item))).cloned() {
        item.insert("hidden".into(), true.into());
        items.push(item.into());
    }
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
pub mod tests;
