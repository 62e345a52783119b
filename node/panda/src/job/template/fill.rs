//! Fills in a template for one job.

use super::Template;
use super::text::{Counter, ListForm, NumberForm, Part, Source};
use crate::job::split_rule::JobInput;

/// The files that a job has of one input.
pub struct Input {
    pub source: Source,
    /// Empty if the files are given by their full names.
    pub dataset: String,
    pub files: Vec<String>,
}

/// What the placeholders stand for in one job.
pub struct Values<'a> {
    pub template: &'a Template,
    pub task: &'a str,
    pub position: u32,
    pub attempt: u32,
    pub cores: u32,
    pub source_url: &'a str,
    pub library: &'a str,
    pub middle_name: String,
    pub job_input: &'a JobInput<'a>,
    /// The job must process all events of its files, of which there may be more than the task has declared.
    pub reads_whole_files: bool,
    pub inputs: Vec<Input>,
    /// The final names of the template's outputs. Empty while these names are being made.
    pub outputs: Vec<String>,
}

impl ListForm {
    pub fn write<'a>(self, names: impl IntoIterator<Item = &'a String>) -> String {
        let names = names.into_iter();
        match self {
            ListForm::Joined { separator, quote } => {
                names.map(|name| format!("{quote}{name}{quote}")).collect::<Vec<_>>().join(separator)
            }
            ListForm::Python => {
                let quoted = names.map(|name| format!("'{}'", name.replace('\\', r"\\").replace('\'', r"\'")));
                format!("[{}]", quoted.collect::<Vec<_>>().join(", "))
            }
        }
    }
}

/// The first dataset that an input names, without its scope.
pub fn bare_dataset(datasets: &str) -> &str {
    let first = datasets.split(',').next().unwrap_or_default();
    first.rsplit(':').next().unwrap_or_default().trim().trim_end_matches('/')
}

impl Input {
    fn list_file(&self) -> String {
        format!("tmpin_{}", bare_dataset(&self.dataset))
    }
}

impl Values<'_> {
    pub fn fill(&self, parts: &[Part]) -> String {
        let mut out = String::new();
        for part in parts {
            match part {
                Part::Literal(text) => out += text,
                Part::TaskId => out += self.task,
                Part::Cores => out += &self.cores.to_string(),
                Part::SourceUrl => out += self.source_url,
                Part::Library => out += self.library,
                Part::Attempt => out += &self.attempt.to_string(),
                Part::MiddleName => out += &self.middle_name,
                Part::Number { counter, offset, form } => out += &self.number(*counter, *offset, form),
                Part::Files(sources, form) => out += &form.write(sources.iter().flat_map(|source| self.files(source))),
                Part::ListFile(source) => out.extend(self.input(source).map(Input::list_file)),
                Part::Merges(kind) => out += &self.merges(kind),
            }
        }
        out
    }

    /// The pilot's `writeToFile`: the list files that it must write, each with its content. Empty if there are none.
    pub fn list_files(&self) -> String {
        let is_wanted = |input: &&Input| {
            let names_it = |part: &Part| matches!(part, Part::ListFile(source) if *source == input.source);
            !input.dataset.is_empty() && (self.template.lists_inputs || self.template.arguments.iter().any(names_it))
        };
        let list = |input: &Input| format!("{}:{}", input.list_file(), input.files.join(","));
        self.inputs.iter().filter(is_wanted).map(list).collect::<Vec<_>>().join("^")
    }

    fn input(&self, source: &Source) -> Option<&Input> {
        self.inputs.iter().find(|input| input.source == *source)
    }

    fn files(&self, source: &Source) -> &[String] {
        match source {
            Source::Output(index) => self.outputs.get(*index).map(std::slice::from_ref),
            source => self.input(source).map(|input| &input.files[..]),
        }
        .unwrap_or_default()
    }

    fn number(&self, counter: Counter, offset: i64, form: &NumberForm) -> String {
        let signed = |number: u64| i64::try_from(number).unwrap_or(i64::MAX);
        let number = offset.saturating_add(match counter {
            Counter::Position => i64::from(self.position) + 1,
            Counter::FirstEvent => signed(self.job_input.first),
            Counter::SkipEvents => signed(self.job_input.skip),
            // Some programs take 0 for no events at all.
            Counter::MaxEvents if self.reads_whole_files || self.job_input.events == 0 => -1,
            Counter::MaxEvents => signed(self.job_input.events),
        });
        match form {
            NumberForm::Padded(digits) => format!("{number:0digits$}", digits = *digits),
            // The parser tries only two values. A word makes the payload fail, where a wrong number would go unnoticed.
            NumberForm::Formula(formula) => {
                formula.apply(number).map_or_else(|| "overflow".to_owned(), |n| n.to_string())
            }
            NumberForm::List(form) => form.write([&number.to_string()]),
        }
    }

    fn merges(&self, kind: &str) -> String {
        let outputs = self.template.outputs.iter().zip(&self.outputs);
        let pairs = outputs.filter(|(output, _)| output.stream.starts_with(kind)).filter_map(|(output, merged)| {
            let unmerged = self.files(&Source::Named(output.unmerged_stream()));
            (!unmerged.is_empty()).then(|| format!("{}:{merged}", unmerged.join(",")))
        });
        pairs.collect::<Vec<_>>().join(" ")
    }
}
