//! Restores what `prun` and `pathena` lose when they turn the user's command into items of `jobParameters`.

use super::{Item, Params, Reasons, TaskParams, items, items_mut, primary};
use crate::job::spec;
use serde_json::Value;

/// A number that differs between jobs.
struct Counter {
    /// What the user types after `%`.
    typed: &'static str,
    /// The placeholder that the client sends if the user gives a base.
    sent: &'static str,
    /// The placeholder that stands in if the user gives none.
    bare: &'static str,
}

const COUNTERS: [Counter; 2] = [
    Counter { typed: "RNDM", sent: "${SEQNUMBER}", bare: "${RNDMSEED}" },
    Counter { typed: "FIRSTEVENT", sent: "${FIRSTEVENT}", bare: "${FIRSTEVENT}" },
];
/// The value of the input that the clients make of `%DB` and `--dbRelease`.
const DATABASE: &str = "--dbrFile=${DBR}";

enum Bases {
    Intact,
    /// For each item with the placeholder, how far its base is from the offset that it has.
    Lost(Vec<i64>),
    /// The command line has different bases, but they do not correspond to the items.
    Ambiguous,
}

impl Counter {
    fn is_in(&self, item: &Params) -> bool {
        let item = Item::of(item);
        !item.hidden && item.value.contains(self.sent)
    }

    fn typed_bases(&self, params: &Params) -> Vec<i64> {
        let base =
            |rest: &str| rest.strip_prefix([':', '='])?.split(|c: char| !c.is_ascii_digit()).next()?.parse().ok();
        let line = spec::text(params, "cliParams");
        line.split(&format!("%{}", self.typed)).skip(1).filter_map(base).collect()
    }

    /// PanDA's guide says that the first job gets the base, but PanDA adds 1. moso does the same, so that a task gets
    /// the same seeds from both. Whoever gives the base 0 expects to count from 1, and needs no warning.
    fn warn_of_first_number(&self, params: &Params, reasons: &mut Reasons) {
        let typed = self.typed_bases(params);
        let is_used = items(params).any(|item| self.is_in(item) && typed.contains(&Item::of(item).offset));
        if let Some(base) = typed.into_iter().find(|&base| is_used && base > 0) {
            let effect =
                format!("starts at {}: as in PanDA, the first job gets the base plus 1", base.saturating_add(1));
            reasons.note(&format!("%{}:{base}", self.typed), effect);
        }
    }

    /// The clients send the first base as the offset of every item. The others are only in the command line.
    fn bases(&self, params: &Params) -> Bases {
        let typed = self.typed_bases(params);
        let offsets: Vec<_> = items(params).filter(|item| self.is_in(item)).map(|item| Item::of(item).offset).collect();
        let [first, _, ..] = offsets[..] else { return Bases::Intact };
        // Scripts submit the stored parameters of other tasks, and may change their offsets.
        let is_edited = !typed.contains(&first)
            || offsets.iter().any(|&offset| offset != first)
            || items(params).any(|item| Item::of(item).value.contains(&self.sent.replace('}', "/M[")));
        if is_edited || typed.iter().all(|&base| base == first) {
            Bases::Intact
        } else if typed.len() == offsets.len() && typed[0] == first {
            Bases::Lost(typed.iter().map(|base| base - first).collect())
        } else {
            Bases::Ambiguous
        }
    }

    /// Uses formulas, because an item whose offset is 0 would inherit that of another.
    fn restore_bases(&self, params: &mut Params) {
        let Bases::Lost(shifts) = self.bases(params) else { return };
        for (item, shift) in items_mut(params).filter(|item| self.is_in(item)).zip(shifts) {
            if shift != 0 {
                let shifted = self.sent.replace('}', &format!("/M[#{shift:+}]}}"));
                item.insert("value".into(), spec::text(item, "value").replace(self.sent, &shifted).into());
            }
        }
    }

    /// Puts the placeholder where a text, which is encoded as a URL, has the word without a base.
    fn fill_bare(&self, text: &str) -> String {
        let word = format!("%25{}", self.typed);
        let mut pieces = text.split(&word);
        let mut filled = pieces.next().unwrap_or_default().to_owned();
        for rest in pieces {
            let continues = rest.starts_with(|c: char| c.is_ascii_alphanumeric())
                || ["%3A", "%3D"].iter().any(|separator| rest.starts_with(separator));
            filled.extend([if continues { word.as_str() } else { self.bare }, rest]);
        }
        filled
    }
}

/// PanDA's guide omits the base only for `pathena`. Other tasks have always got the word itself, and may rely on that.
fn fills_bare(task: &TaskParams<'_>) -> bool {
    task.is_kind("athena") && task.trans_path.is_empty()
}

fn is_database(item: &Params) -> bool {
    Item::of(item).value == DATABASE
}

/// Gives every job the database release. Of `DATASET:FILE`, the clients send only the dataset.
fn restore_database(params: &mut Params) {
    if primary(params).is_some_and(is_database) {
        return;
    }
    let line = spec::text(params, "cliParams");
    for item in items_mut(params).filter(|item| is_database(item)) {
        item.entry("attributes").or_insert_with(|| "repeat,nosplit".into());
        let dataset = spec::text(item, "dataset");
        let after = |start: &str| line.split_once(&format!("{start}{dataset}:")).map(|(_, rest)| rest);
        let rest = ["%DB:", "%DB=", "--dbRelease ", "--dbRelease=", "--dbRelease='"].into_iter().find_map(after);
        let file = rest.and_then(|rest| rest.split([' ', '\'', '"', ';', ',']).next());
        if let Some(file) = file.filter(|file| !file.is_empty()) {
            item.entry("include").or_insert_with(|| format!("^{}$", regex::escape(file)).into());
        }
    }
}

pub(super) fn restore(params: &mut Params) {
    let fills_bare = fills_bare(&TaskParams::of(params));
    for counter in &COUNTERS {
        counter.restore_bases(params);
        for item in items_mut(params).filter(|_| fills_bare) {
            if let Some(Value::String(value)) = item.get_mut("value") {
                *value = counter.fill_bare(value);
            }
        }
    }
    restore_database(params);
}

/// Reports what jobs will not get as the user meant it.
pub fn check(params: &Params, task: &TaskParams<'_>, reasons: &mut Reasons) {
    for counter in &COUNTERS {
        let word = format!("%{}", counter.typed);
        let instead =
            format!("use one base, and compute the other numbers in your command, as in $(( {word}:1 + 500 ))");
        if matches!(counter.bases(params), Bases::Ambiguous) {
            reasons.add(&word, format!("the command line does not show which base belongs where: {instead}"));
        }
        counter.warn_of_first_number(params, reasons);
        let is_left = |item: Item<'_>| {
            let value = if fills_bare(task) { counter.fill_bare(&item.value).into() } else { item.value };
            value.contains(&word) || value.contains(&format!("%25{}", counter.typed))
        };
        if task.items().any(is_left) {
            reasons
                .warn(&word, format!("without a base, every job gets this very text: write {word}:0 to count from 1"));
        }
    }
    if task.items().any(|item| item.value == DATABASE && item.dataset == "DBR_LATEST") {
        reasons.push(
            "moso cannot look up the latest database release: in %DB or --dbRelease, replace LATEST by DATASET:FILE",
        );
    }
}

#[cfg(test)]
mod tests;
