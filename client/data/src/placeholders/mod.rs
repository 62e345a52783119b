//! Puts the names of a job's files into its command, so that they stay text.
//!
//! A name of letters, digits and `/._-+=@%:,` is put in as it is. For other names, the placeholder's position decides:
//!
//! - In an argument of its own, or in one like `--in={input}`, the name is put in as it is.
//! - In the script of a shell, also behind `timeout`, `env` or a container, the name becomes a variable that the script
//!   defines first. The reference to it fits the quotes around the placeholder.
//! - In text that another program may run, such as that of `python -c`, `su -c` or `ssh`, moso cannot quote. A name
//!   that could start a command there, or become other names, is refused.
//!
//! `{{input}}` stands for the text `{input}`. Braces that belong to the shell or an interpreter stay: see `braces`.
//!
//! The value of a parameter is treated like a name, but may be an option, or a whole script as in `sh -c {line}`.
//!
//! Some names are refused although they are quoted: see `evaluation` and `hazard`.

mod braces;
mod directory;
mod evaluation;
mod hazard;
mod language;
mod length;
mod shell;

use crate::error::{Error, Result};
use crate::location::Input;
use crate::parameters;
use crate::split::Jobs;
use crate::target::{Target, Targets};
use braces::{Brace, Owner};
use hazard::Hazard;
use language::is_plain;
use moso_client::StagedCommand;
use shell::{Position, Quote};
use std::collections::BTreeMap;

pub(crate) use directory::{common_directory, fills_cwd};
pub(crate) use length::check_length;
pub use length::move_long_scripts;

/// The placeholders of every command.
const WORDS: [&str; 9] = ["inputs", "input", "output", "index", "stem", "seed", "events", "skip", "first"];
/// The names of so many files fit into any command.
const SHORT_FILES_MAX: usize = 25;
/// And so do values of this size, bytes.
const SHORT_VALUE_BYTES: usize = 1 << 10;

/// The command of a job, with `{inputs}`, `{input}`, `{output}`, `{index}`, `{name}` and `{stem}` filled in. An
/// argument `{inputs}` becomes one argument for each file. In the script of a shell, names are separated by spaces, and
/// elsewhere by commas.
///
/// ```
/// use moso_data::{Input, placeholders::fill};
///
/// let argv = ["nice", "sh", "-c", "wc {inputs}"].map(String::from);
/// let inputs = [Input::new("/data/a", 1), Input::new("/data/$(b)", 1)];
/// assert_eq!(fill(&argv, &inputs, None, 0)?[3], r#"export MOSO_INPUT_1='/data/$(b)'; wc /data/a "${MOSO_INPUT_1}""#);
/// # Ok::<(), moso_data::Error>(())
/// ```
///
/// # Errors
/// [`Error::Refused`] if a name could run as a part of the command.
pub fn fill(argv: &[String], inputs: &[Input], output: Option<&str>, index: u32) -> Result<Vec<String>> {
    Values { inputs, output, index, ..Values::default() }.fill(argv)
}

/// The variable that has the path of `{output.LABEL}`.
pub fn extra_variable(label: &str) -> String {
    format!("MOSO_OUTPUT_{}", label.to_ascii_uppercase())
}

/// Refuses a placeholder that will have no value. Returns whether the command needs a worker that knows
/// [`fills`](StagedCommand::fills). `has_inputs`, `parameters`, `targets`: those of any job of the task.
pub(crate) fn check_words(
    body: &StagedCommand,
    has_inputs: bool,
    parameters: &[(String, String)],
    targets: &Targets,
) -> Result<bool> {
    body.command.argv.iter().try_for_each(|text| check_spelling(text, parameters))?;
    let (input, argv) = ([Input::new("x", 0)], &body.command.argv);
    let extra: Vec<_> = targets.extra.keys().map(|label| (label.as_str(), String::new())).collect();
    let numbers = [
        ("seed", body.seed.is_some()),
        ("events", body.events.is_some()),
        ("skip", body.events.is_some()),
        ("first", body.events.is_some()),
    ];
    let numbers: Vec<_> = numbers.into_iter().filter(|(_, is_given)| *is_given).map(|(word, _)| (word, 0)).collect();
    let inputs = if has_inputs { &input[..] } else { &[] };
    let values = Values {
        inputs,
        output: targets.output.as_ref().map(|_| "x"),
        extra: &extra,
        numbers: &numbers,
        parameters,
        index: 0,
    };
    let (words, has_files) =
        (argv.iter().map(String::as_str).collect::<Vec<_>>(), has_inputs || values.output.is_some());
    let mut needs_rules = !parameters.is_empty() || !targets.streams.is_empty();
    for (number, text) in words.iter().enumerate() {
        for Brace { word, at, is_escaped } in braces::find(text).filter(|brace| values.knows(brace.word)) {
            match (braces::owner(&words[..number], text, at, word), values.of(word).is_empty()) {
                _ if is_escaped => needs_rules = true,
                (Owner::Language, is_empty) => needs_rules |= has_files && !is_empty,
                (Owner::Unsure, true) => {}
                (Owner::Moso, true) if !parameters.is_empty() && !word.starts_with("output") => {
                    let known = parameters::listed(parameters);
                    return Err(Error::Invalid(format!(
                        "the command uses {{{word}}}, which is not a parameter of this task: use one of \
                         {known}, or write {{{{{word}}}}} for the literal text"
                    )));
                }
                (Owner::Moso, true) => return Err(without_value(word)),
                (_, false) => needs_rules |= !has_files,
            }
        }
    }
    Ok(needs_rules)
}

/// Refuses a column's heading in braces if the placeholder is spelled otherwise, because it would stay as it is.
fn check_spelling(text: &str, row: &[(String, String)]) -> Result<()> {
    for (heading, _) in text.split('{').skip(1).filter_map(|rest| rest.split_once('}')) {
        let name = parameters::as_name(heading);
        let is_known = |word: &str| parameters::value(row, word).is_some();
        if heading.starts_with(char::is_alphabetic)
            && !heading.contains([':', '!', ';'])
            && is_known(&name)
            && !is_known(heading)
        {
            return Err(Error::Invalid(format!(
                "the command uses {{{heading}}}: write {{{name}}} to refer to that column"
            )));
        }
    }
    Ok(())
}

/// Whether a command has a placeholder for one of these parameters.
pub fn uses_parameters(argv: &[String], parameters: &[(String, String)]) -> bool {
    let filled = |parameters: &[(String, String)]| Values { parameters, ..Values::default() }.fill(argv).ok();
    let with = |value: &str| parameters.iter().map(|(name, _)| (name.clone(), value.to_owned())).collect::<Vec<_>>();
    filled(&with("a")) != filled(&with("b"))
}

fn without_value(word: &str) -> Error {
    let option = match word {
        "output" => "--output",
        "seed" => "--seed",
        "events" | "skip" | "first" => "--events-per-job",
        _ if word.starts_with("output.") => "--extra-output with this label",
        _ => "--input",
    };
    Error::Invalid(format!(
        "the command uses {{{word}}}, which has no value without {option}: add that option, or write \
         {{{{{word}}}}} for the literal text"
    ))
}

/// Refuses the jobs from `first` on if a name of one of them could run.
pub(crate) fn check(body: &StagedCommand, jobs: &Jobs, first: u32, targets: &Targets) -> Result<()> {
    let end = if jobs.differ() { jobs.count } else { jobs.count.min(1) };
    let example: Vec<_> = jobs.parameters.names().iter().map(|name| (name.clone(), "x".to_owned())).collect();
    let is_output_inert =
        targets.of_work().all(|target| is_inert(&target.file_with(0, &[Input::new("x", 0)], &example).to_string()));
    for index in first..end {
        let inputs = jobs.files(index);
        if !is_output_inert
            || inputs.len() > SHORT_FILES_MAX
            || !inputs.iter().all(|input| is_inert(&input.path) && is_inert(input.name()))
            || !jobs.parameters.values(index as usize).all(|value| is_inert(value) && value.len() < SHORT_VALUE_BYTES)
        {
            let parameters = &jobs.parameters.row(index);
            let file = |target: &Target| target.file_with(index, inputs, parameters).to_string();
            let extra: Vec<_> = targets.extra.iter().map(|(label, target)| (label.as_str(), file(target))).collect();
            let output = targets.output.as_ref().map(file);
            let values = Values { inputs, output: output.as_deref(), extra: &extra, numbers: &[], parameters, index };
            check_length(&values.fill(&body.command.argv)?)?;
        }
    }
    Ok(())
}

/// What the placeholders of a job stand for.
#[derive(Clone, Copy, Debug, Default)]
#[non_exhaustive]
pub struct Values<'a> {
    /// For `{inputs}`, `{input}`, `{name}` and `{stem}`.
    pub inputs: &'a [Input],
    /// For `{output}`.
    pub output: Option<&'a str>,
    /// The label and the path for each `{output.LABEL}`.
    pub extra: &'a [(&'a str, String)],
    /// Further words with their numbers, such as `seed`.
    pub numbers: &'a [(&'a str, u64)],
    /// The names and values of the job's parameters, which come before all other words.
    pub parameters: &'a [(String, String)],
    /// For `{index}`.
    pub index: u32,
}

impl Values<'_> {
    /// Like the function [`fill`], for all placeholders.
    ///
    /// # Errors
    /// The same as [`fill`].
    pub fn fill(self, argv: &[String]) -> Result<Vec<String>> {
        let (words, scripts) = (argv.iter().map(String::as_str).collect::<Vec<_>>(), shell::scripts(argv));
        let mut filled = Vec::with_capacity(argv.len());
        for (at, argument) in argv.iter().enumerate() {
            let place = Argument {
                text: argument,
                command: &words,
                number: at,
                is_script: scripts.contains(&at),
                is_remote: shell::is_remote(&argv[..at]),
                follows_c: at > 0 && matches!(argv[at - 1].rsplit(' ').next(), Some("-c" | "-lc" | "--command")),
            };
            if argument == "{inputs}" && !self.inputs.is_empty() && !place.is_script {
                for input in self.inputs {
                    filled.push(
                        Argument { text: "{input}", ..place }
                            .fill(Values { inputs: std::slice::from_ref(input), ..self })?,
                    );
                }
            } else if let Some(script) = self.whole_parameter(argument).filter(|_| place.is_script) {
                filled.push(script.to_owned());
            } else {
                filled.push(place.fill(self)?);
            }
        }
        Ok(filled)
    }

    /// The value of an argument that is a parameter's placeholder and nothing else.
    fn whole_parameter(&self, argument: &str) -> Option<&str> {
        parameters::value(self.parameters, argument.strip_prefix('{')?.strip_suffix('}')?)
    }

    /// Whether a word in braces is a placeholder. `{name}` is so common in other programs' templates that a job without
    /// files keeps it. With parameters, any word may be a mistyped one.
    fn knows(&self, word: &str) -> bool {
        if !self.parameters.is_empty() {
            return word.starts_with(char::is_alphabetic) && !word.contains("..");
        }
        let has_files = !self.inputs.is_empty() || self.output.is_some();
        WORDS.contains(&word) || word == "name" && has_files || word.starts_with("output.") && self.output.is_some()
    }

    /// The names that a placeholder stands for, each with the variable that can hold it. Empty: it has no value.
    fn of(&self, word: &str) -> Vec<(String, String)> {
        let one =
            |variable: &str, name: Option<&str>| name.map(|name| (variable.into(), name.into())).into_iter().collect();
        let first = self.inputs.first();
        match word {
            _ if let Some(at) = parameters::position(self.parameters, word) => {
                one(&parameters::variable(self.parameters, at), Some(&self.parameters[at].1))
            }
            "inputs" => {
                (0..).zip(self.inputs).map(|(at, input)| (format!("MOSO_INPUT_{at}"), input.path.clone())).collect()
            }
            "input" => one("MOSO_INPUT_0", first.map(|input| &*input.path)),
            "output" => one("MOSO_OUTPUT", self.output),
            "index" => one("MOSO_ARRAY_INDEX", Some(&self.index.to_string())),
            "name" => one("MOSO_NAME", first.map(Input::name)),
            "stem" => one("MOSO_STEM", first.map(Input::stem)),
            _ => {
                let extra = self.extra.iter().filter(|(label, _)| word.strip_prefix("output.") == Some(label));
                let numbers = self.numbers.iter().filter(|(known, _)| *known == word);
                let numbers = numbers.map(|(_, number)| (String::new(), number.to_string()));
                extra.map(|(label, path)| (extra_variable(label), path.clone())).chain(numbers).collect()
            }
        }
    }
}

/// An argument of the command.
#[derive(Clone, Copy)]
struct Argument<'a> {
    text: &'a str,
    /// The whole command, and this argument's place in it.
    command: &'a [&'a str],
    number: usize,
    /// A shell runs it.
    is_script: bool,
    /// It is joined with its neighbours and parsed again, as by `ssh`.
    is_remote: bool,
    /// It follows `-c`, so it may be a command line, as for `su` or `flock`.
    follows_c: bool,
}

impl Argument<'_> {
    fn fill(self, values: Values<'_>) -> Result<String> {
        let (mut variables, mut refusal) = (BTreeMap::new(), None);
        let filled = braces::replace(self.text, |Brace { word, at, is_escaped }| {
            if is_escaped {
                return values.knows(word).then(|| format!("{{{word}}}"));
            }
            let names = values.of(word);
            if names.is_empty() || braces::owner(&self.command[..self.number], self.text, at, word) == Owner::Language {
                return None;
            }
            let is_value = parameters::position(values.parameters, word).is_some();
            if let Some((_, name)) =
                names.iter().find(|(_, name)| names.len() > 1 && !self.is_script && name.contains(','))
            {
                refusal.get_or_insert_with(|| Hazard::Comma.refusal(word, name, is_value));
            }
            let mut doubtful = names.iter().filter(|(_, name)| !is_inert(name));
            let found = doubtful.find_map(|(_, name)| {
                // An empty value is lost wherever one with a blank would be split.
                if name.is_empty() {
                    let is_pasted = self.position(at) == Position::Code(Quote::None) && self.is_shell();
                    return (is_pasted || self.hazard(at, " ").is_some())
                        .then(|| Hazard::Empty.refusal(word, name, true));
                }
                let name_or_option = if is_value { name.trim_start_matches('-') } else { name };
                Some(self.hazard(at, name_or_option)?.refusal(word, name, is_value))
            });
            // An empty value must stay a word.
            let is_plain = |name: &str| !name.is_empty() && is_plain(name);
            let position =
                if names.iter().all(|(_, name)| is_plain(name)) { Position::Data } else { self.position(at) };
            let written = names.into_iter().map(|(variable, name)| match position {
                Position::Script(quote) | Position::NestedScript(quote) if !is_plain(&name) => {
                    // A wrapper of the inner shell may drop the variable. `?` then fails the job.
                    let check = if position == Position::Script(quote) { "" } else { "?" };
                    let reference = reference(&format!("{variable}{check}"), quote);
                    variables.insert(variable, name);
                    reference
                }
                Position::Code(quote) => {
                    if let Some(character) = name.chars().find(|&c| !is_harmless(c, quote, self.is_shell())) {
                        refusal.get_or_insert_with(|| Hazard::Character(character).refusal(word, &name, is_value));
                    }
                    name
                }
                _ => name,
            });
            let written = written.collect::<Vec<_>>().join(if self.is_script { " " } else { "," });
            refusal = refusal.take().or(found);
            Some(written)
        });
        // The script defines the variables itself, because `env -i`, `sudo` and containers do not pass them on.
        let define =
            |(variable, name): (String, String)| format!("export {variable}='{}'; ", name.replace('\'', r"'\''"));
        refusal.map_or_else(|| Ok(variables.into_iter().map(define).collect::<String>() + &filled), Err)
    }

    fn is_shell(self) -> bool {
        self.is_script || self.is_remote || self.follows_c
    }

    fn hazard(self, at: usize, name: &str) -> Option<Hazard> {
        if evaluation::holds_command(name) && evaluation::may_evaluate(self.command) {
            return Some(Hazard::Command);
        }
        hazard::find(&self.command[..self.number], self.text, at, name)
    }

    fn position(self, at: usize) -> Position {
        match self {
            Argument { is_remote: true, .. } => Position::Code(Quote::None),
            Argument { is_script: true, .. } => shell::position(self.text, at),
            _ if shell::may_be_code(self.text) => Position::Code(shell::quote_at_end(&self.text[..at])),
            _ => Position::Data,
        }
    }
}

/// Whether a name means nothing but itself, wherever it stands.
fn is_inert(name: &str) -> bool {
    !name.is_empty() && !name.starts_with('-') && !name.contains("/-") && language::other_than("", name).is_none()
}

/// Whether a character can be put into code as it is. None of these can end a string or start a command. Outside
/// quotes, a shell would still split a name at spaces and take some for a pattern.
fn is_harmless(character: char, quote: Quote, is_shell: bool) -> bool {
    let allowed = match quote {
        Quote::None if is_shell => "",
        Quote::None => " []*?#~!^",
        Quote::Single | Quote::Double => " []*?#~!^()",
    };
    is_plain(character.encode_utf8(&mut [0; 4])) || allowed.contains(character)
}

/// A reference to a variable that is one word within these quotes.
fn reference(variable: &str, quote: Quote) -> String {
    match quote {
        Quote::None => format!("\"${{{variable}}}\""),
        Quote::Double => format!("${{{variable}}}"),
        Quote::Single => format!("'\"${{{variable}}}\"'"),
    }
}

#[cfg(test)]
mod tests;
