//! The objects within a task's parameters: the items of `jobParameters`, the log, and the build and merge steps.

use super::scope_and_name;
use super::value::{Amount, Count, Names, Parse, Parsed, Text, parameters};
use serde_json::Value;

parameters! {
    /// An item of `jobParameters`, or the task's `log`.
    Item<'a> {
        "type" => item_type: ItemType,
        "param_type" => param_type: ParamType,
        "value" => value: Text<'a>,
        "dataset" => dataset: Text<'a>,
        "hidden" => hidden: bool,
        "padding" => padding: Option<bool>,
        "offset" => offset: i64,

        // Inputs.
        "files" => files: &'a [Value],
        "include" => include: Names<'a>,
        "exclude" => exclude: Names<'a>,
        "expand" => expand: bool,

        // Secondary inputs.
        "nFilesPerJob" => n_files_per_job: Count,
        "ratio" => ratio: Amount,
        "reusable" => reusable: bool,
        "random" => random: bool,
        "attributes" => attributes: Attributes,

        // Outputs.
        "container" => container: Text<'a>,
        "destination" => destination: Text<'a>,
        "destinationSE" => destination_se: Text<'a>,
        "token" => token: Text<'a>,
        "allowNoOutput" => allow_no_output: Option<&'a Value>,
    }
}

impl Item<'_> {
    /// The `container`, unless it only repeats the `dataset`, as it does in the tasks of `prun`.
    pub fn other_container(&self) -> Option<&str> {
        let (container, dataset) = (&*self.container, &*self.dataset);
        let is_same =
            container.is_empty() || container == dataset || scope_and_name(container) == scope_and_name(dataset);
        (!is_same).then_some(container)
    }
}

parameters! {
    /// `buildSpec` or `mergeSpec`.
    StepParams<'a> {
        "transPath" => trans_path: Text<'a>,
        "jobParameters" => job_parameters: Text<'a>,
        "archiveName" => archive_name: Text<'a>,
        "prodSourceLabel" => prod_source_label: Text<'a>,
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ItemType {
    #[default]
    Template,
    Constant,
}

impl Parse<'_> for ItemType {
    fn parse(value: &Value) -> Parsed<Self> {
        match value.as_str() {
            Some("template") => Ok(ItemType::Template),
            Some("constant") => Ok(ItemType::Constant),
            _ => Err("template or constant"),
        }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ParamType {
    /// The item is only text.
    #[default]
    None,
    Input,
    /// A sequence of numbers.
    PseudoInput,
    Number,
    Output,
    Log,
}

impl Parse<'_> for ParamType {
    fn parse(value: &Value) -> Parsed<Self> {
        match value.as_str() {
            Some("input") => Ok(ParamType::Input),
            Some("pseudo_input") => Ok(ParamType::PseudoInput),
            Some("number") => Ok(ParamType::Number),
            Some("output") => Ok(ParamType::Output),
            Some("log") => Ok(ParamType::Log),
            _ => Err("input, pseudo_input, number, output or log"),
        }
    }
}

/// How jobs share the files of a secondary input.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Attributes {
    /// Each job gets all files.
    pub nosplit: bool,
    /// Several jobs may get the same file.
    pub repeat: bool,
}

impl Parse<'_> for Attributes {
    fn parse(value: &Value) -> Parsed<Self> {
        Names::parse(value)?.into_iter().try_fold(Attributes::default(), |all, name| match name {
            "nosplit" => Ok(Attributes { nosplit: true, ..all }),
            "repeat" => Ok(Attributes { repeat: true, ..all }),
            _ => Err("nosplit, repeat or both"),
        })
    }
}
