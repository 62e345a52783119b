//! Parameters from JSON. Numbers keep their spelling, because `1.0` and long ones would not survive a float.

use super::Parameters;
use crate::error::{Error, Result};
use serde::de::{Deserialize, Deserializer, MapAccess, Visitor};
use serde_json::value::RawValue;
use std::fmt;

/// An object's entries in their order, with keys that it has twice.
struct Object<'a>(Vec<(String, &'a RawValue)>);

impl<'de> Deserialize<'de> for Object<'de> {
    fn deserialize<D: Deserializer<'de>>(from: D) -> std::result::Result<Self, D::Error> {
        from.deserialize_map(Object(Vec::new()))
    }
}

impl<'de> Visitor<'de> for Object<'de> {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut map: A) -> std::result::Result<Self, A::Error> {
        while let Some(entry) = map.next_entry()? {
            self.0.push(entry);
        }
        Ok(self)
    }
}

pub fn read(text: &str) -> Result<Parameters> {
    let not_json = |error| not_json(text, &error);
    let entries = serde_json::Deserializer::from_str(text).into_iter::<&RawValue>();
    let entries = match entries.collect::<std::result::Result<Vec<_>, _>>().map_err(not_json)? {
        one if one.len() == 1 && one[0].get().starts_with('[') => {
            serde_json::from_str(one[0].get()).map_err(not_json)?
        }
        one if one.len() == 1 && has_lists(one[0]) => {
            return Err(Error::Invalid(
                "expected an array with an object for each job, but found a single object containing lists".into(),
            ));
        }
        lines => lines,
    };
    let (mut table, mut keys) = (Parameters::default(), Vec::new());
    for (number, entry) in (1..).zip(entries) {
        let failed = |why: &dyn fmt::Display| Error::Invalid(format!("entry {number}: {why}"));
        let Object(given) = match entry.get().starts_with('{') {
            true => serde_json::from_str(entry.get()).map_err(|error| failed(&error))?,
            false => Object(vec![("value".into(), entry)]),
        };
        if number == 1 {
            keys = given.iter().map(|(key, _)| key.clone()).collect();
            table = Parameters::new(&keys).map_err(|error| failed(&error))?;
        }
        let values = keys.iter().filter_map(|key| given.iter().find(|(own, _)| own == key));
        let values = values.map(|(_, value)| text_of(value)).collect::<std::result::Result<Vec<_>, _>>();
        let values = values.map_err(|error| failed(&error))?;
        if values.len() != keys.len() || given.len() != keys.len() {
            let own: Vec<&String> = given.iter().map(|(key, _)| key).collect();
            return Err(failed(&format!(
                "this object's keys are {own:?}, but the first object has {keys:?}: all objects must have the same keys"
            )));
        }
        table.push(&values).map_err(|error| failed(&error))?;
    }
    Ok(table)
}

/// The parser gives only a position, so this shows what stands there.
fn not_json(text: &str, error: &serde_json::Error) -> Error {
    let line = text.lines().nth(error.line().saturating_sub(1)).unwrap_or_default();
    let found: String = line.get(error.column().saturating_sub(1)..).unwrap_or_default().chars().take(20).collect();
    let remedy = match found.chars().next() {
        Some('/' | '#') => ": JSON has no comments, so delete it",
        Some('N' | 'I' | 'T' | 'F' | '\'') => {
            ": write null, true or false, or put the value in double quotes, as in \"NaN\""
        }
        _ => "",
    };
    Error::Invalid(format!("invalid JSON: {error}, at {found:?}{remedy}"))
}

/// Whether this looks like a whole table by columns or under a key, rather than like one job.
fn has_lists(entry: &RawValue) -> bool {
    let is_nested = |(_, value): &(String, &RawValue)| value.get().starts_with(['[', '{']);
    serde_json::from_str(entry.get()).is_ok_and(|Object(entries)| entries.iter().any(is_nested))
}

fn text_of(value: &RawValue) -> serde_json::Result<String> {
    match value.get() {
        "null" => Ok(String::new()),
        text if text.starts_with('"') => serde_json::from_str(text),
        text => Ok(text.to_owned()),
    }
}
