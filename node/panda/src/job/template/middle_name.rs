//! `${MIDDLENAME}`: fields of the name of a job's input, which `addNthFieldToLFN` puts into the names of its outputs.

use super::fill::bare_dataset;
use crate::job::params::{Item, Params, TaskParams, name_of, primary};
use regex::Regex;
use serde_json::Value;
use std::num::NonZeroUsize;
use std::sync::LazyLock;

static SEPARATOR: LazyLock<Regex> = LazyLock::new(|| Regex::new(r"\.|_tid[0-9]+").expect("the expression is valid"));

#[derive(Default)]
pub struct MiddleName {
    /// Positions in the name, from 1.
    fields: Vec<NonZeroUsize>,
    /// The fields come from the name of the job's first file, and not from that of its dataset.
    pub of_file: bool,
    /// The dataset of files that name none.
    dataset: String,
}

impl MiddleName {
    pub fn parse(task: &TaskParams<'_>, params: &Params) -> Result<MiddleName, String> {
        let given = &task.add_nth_field_to_lfn;
        if given.is_empty() {
            return Ok(MiddleName::default());
        }
        let fields = given.split(',').map(str::trim).filter(|field| !field.is_empty()).map(str::parse);
        let fields = fields
            .collect::<Result<_, _>>()
            .map_err(|_| format!("addNthFieldToLFN must list positions from 1, such as 2,6, not {given}"))?;
        let dataset = primary(params).map(|item| Item::of(item).dataset.into_owned()).unwrap_or_default();
        Ok(MiddleName { fields, of_file: task.use_file_as_source_lfn, dataset })
    }

    pub fn is_set(&self) -> bool {
        !self.fields.is_empty()
    }

    /// The value for a job that begins with this file. Missing fields are left out in the way that PanDA does it.
    pub fn of(&self, file: Option<&Value>) -> String {
        let source = match self.of_file {
            true => file.map(name_of).unwrap_or_default().rsplit('/').next().unwrap_or_default().to_owned(),
            false => bare_dataset(file.and_then(|file| file["dataset"].as_str()).unwrap_or(&self.dataset)).to_owned(),
        };
        if self.fields.is_empty() || source.is_empty() {
            return String::new();
        }
        let all: Vec<&str> = SEPARATOR.split(&source).collect();
        let chosen = self.fields.iter().map_while(|field| all.get(field.get() - 1));
        let chosen: Vec<String> = chosen.map(|field| format!(".{field}")).collect();
        if self.of_file || chosen.len() == self.fields.len() { chosen.concat() } else { String::new() }
    }
}

/// Writes the middle name of the task's first job into the parameters of a step that has no input to take one from.
pub fn hand_down<'a>(work: &Params, first_file: impl FnOnce() -> Option<&'a Value>, step: &mut Params) {
    let rule = MiddleName::parse(&TaskParams::of(work), work).unwrap_or_default();
    if rule.fields.is_empty() {
        return;
    }
    fill_in(&rule.of(first_file()), step);
}

pub fn fill_in(name: &str, step: &mut Params) {
    step.values_mut().for_each(|value| replace(value, name));
}

fn replace(value: &mut Value, name: &str) {
    match value {
        Value::String(text) => *text = text.replace("${MIDDLENAME}", name),
        Value::Array(list) => list.iter_mut().for_each(|value| replace(value, name)),
        Value::Object(map) => map.values_mut().for_each(|value| replace(value, name)),
        _ => {}
    }
}
