//! Selects the listed files that a task lacks, and converts between their descriptions and the rows of its lists.

use super::rule::{declared_events, has_primary};
use crate::http::reply::Refusal;
use crate::job::body::{JobFiles, TaskBody};
use crate::job::merge::{self, Finished};
use crate::job::params::{self, Item, Params, Reasons, TaskParams, name_of, quote};
use crate::job::select::{self, LOST};
use crate::job::split_rule::SplitRule;
use crate::job::template::middle_name::MiddleName;
use crate::job::{parent, restored, spec};
use moso_queue::records::plan::feed::{InputFile, JobSlice, List};
use moso_queue::records::workflow::fingerprint;
use rand::Rng;
use rand::seq::SliceRandom;
use serde_json::Value;
use std::collections::HashMap;

/// The key of a file's luminosity block.
pub const LUMI_BLOCK: &str = "lumiblocknr";
/// Maximum size of a file's description, bytes. One reply between nodes has up to 500 of them.
const DESCRIPTION_BYTES_MAX: usize = 8 << 10;
/// Maximum number of secondary datasets. Each job gets files of each, and PanDA allows a job 1,000 files.
const SUPPLIES_MAX: usize = 1_000;

pub fn description(file: &InputFile) -> Value {
    serde_json::from_str(&file.description).unwrap_or_default()
}

fn row(file: &Value) -> Result<InputFile, Refusal> {
    let description = file.to_string();
    if description.len() > DESCRIPTION_BYTES_MAX {
        let (name, bytes) = (quote(&name_of(file)), description.len());
        return Err(Refusal::new(format!(
            "the entry for the file {name} has {bytes} bytes, but the limit is {DESCRIPTION_BYTES_MAX}: shorten it"
        )));
    }
    Ok(InputFile { bytes: select::bytes_of(file), description: description.into(), ..InputFile::default() })
}

/// The files of a finished job of the parent that are in the datasets of this input.
pub fn outputs_for<'a>(item: &Params, (job, report): &'a Finished) -> impl Iterator<Item = Value> + use<'a> {
    let datasets = parent::named(item);
    let written = spec::files(job, &["output", "log"]);
    written
        .filter(move |file| parent::named(file).iter().any(|set| datasets.contains(set)))
        .filter_map(|file| merge::as_input(file, report))
}

/// Removes one of `files` for each file that is `known`. A name may be listed twice on purpose.
/// `replaced` is `None` unless Rucio has listed the files, in which case all attempts at a file count as that file.
fn drop_known(files: &mut Vec<&Value>, known: &[InputFile], replaced: Option<&[String]>) {
    if known.is_empty() {
        return;
    }
    let key = |file: &Value| (file["scope"].to_string(), name_of(file));
    let known: Vec<_> = known.iter().map(|file| key(&description(file))).collect();
    let names = known.iter().map(|(_, name)| name).chain(replaced.unwrap_or_default()).cloned();
    let names = names.chain(files.iter().map(|file| name_of(file))).collect();
    let version = restored::versions(&names);
    let identity =
        |(scope, name): (String, String)| replaced.map(|_| format!("{scope}:{}", version(&name).0)).unwrap_or(name);
    let mut counts = HashMap::<String, u32>::new();
    known.into_iter().for_each(|file| *counts.entry(identity(file)).or_default() += 1);
    files
        .retain(|file| counts.get_mut(&identity(key(file))).filter(|left| **left > 0).map(|left| *left -= 1).is_none());
}

/// What a source has found for the primary input.
pub struct Found<'a> {
    pub files: Vec<&'a Value>,
    pub storages: &'a dyn Fn(&Value) -> Vec<String>,
    /// The length of the task's list, and those of its rows that may be among `files`.
    pub listed: u32,
    pub known: &'a [InputFile],
    /// The names that the listing has left out in favour of later attempts.
    pub replaced: &'a [String],
}

/// The rows to append to the primary list.
pub fn primary(body: &TaskBody, found: Found<'_>, rng: &mut impl Rng) -> Result<Vec<InputFile>, Refusal> {
    let (Found { mut files, storages, listed, known, replaced }, task) = (found, TaskParams::of(&body.params));
    if !has_primary(&body.params) {
        let events = Some(SplitRule::without_input(&task).events_in);
        return Ok(Vec::from_iter((listed == 0).then(|| InputFile { events, ..InputFile::default() })));
    }
    let no_item = Params::new();
    let map = params::primary(&body.params).unwrap_or(&no_item);
    let (item, passes) = (Item::of(map), select::filter(map)?);
    select::check_splittable(&item)?;
    files.retain(|file| passes(file) && !(task.skip_empty_input && select::events_in(file, None, false) == Some(0)));
    drop_known(&mut files, known, (!map.is_empty() && !map.contains_key("files")).then_some(replaced));
    let skipped = select::offset(map).saturating_sub(listed as usize).min(files.len());
    for sample in files[skipped..].chunk_by_mut(|one, next| !item.expand || one["dataset"] == next["dataset"]) {
        if item.random {
            sample.shuffle(rng);
        }
        if task.order_by_lb {
            sample.sort_by_key(|file| file[LUMI_BLOCK].as_u64());
        }
    }
    let middle = MiddleName::parse(&task, &body.params).unwrap_or_default();
    // The parent's last job is often short. A job that took its file for a full one would read into the next job's events.
    let overrides = body.source.is_none_or(|source| !source.has_parents_counts);
    let convert = |file: &Value| {
        let keys = [(item.expand, "dataset"), (task.respect_lb, LUMI_BLOCK), (file.get(LOST).is_some(), "lfn")];
        let section: String = keys.iter().filter(|(counts, _)| *counts).map(|(_, key)| file[key].to_string()).collect();
        Ok(InputFile {
            events: select::events_in(file, declared_events(&task), overrides),
            section: fingerprint(section.as_bytes()),
            group: if middle.of_file { fingerprint(middle.of(Some(file)).as_bytes()) } else { 0 },
            storages: storages(file),
            ..row(file)?
        })
    };
    files.into_iter().map(convert).collect()
}

/// The supplies of the secondary inputs, whose items must list their files.
pub fn secondary(params: &Params, rng: &mut impl Rng) -> Result<Vec<(u16, Vec<InputFile>)>, Refusal> {
    let (mut supplies, mut reasons) = (Vec::new(), Reasons::default());
    for (input, map) in (0..=u16::MAX).zip(params::input_items(params).1) {
        let Item { dataset, files, expand, random, .. } = Item::of(map);
        let groups = select::chosen_groups(map, select::filter(map)?, expand);
        reasons.extend(groups.is_empty().then(|| select::no_secondary_files(&dataset, files.len())));
        for mut group in groups {
            if random {
                group.shuffle(rng);
            }
            supplies.push((input, group.into_iter().map(|at| row(&files[at])).collect::<Result<_, _>>()?));
        }
    }
    if supplies.len() > SUPPLIES_MAX {
        let count = supplies.len();
        reasons.push(format!(
            "each job would read {count} secondary datasets, but the limit is {SUPPLIES_MAX}: remove expand"
        ));
    }
    reasons.finish().map(|()| supplies)
}

/// The task's supplies, followed by the files that a new listing has in addition. Empty if there are no such files.
pub fn grown_supplies(
    mut known: Vec<(u16, Vec<InputFile>)>,
    listed: &[(u16, Vec<InputFile>)],
    replaced: &[String],
) -> Result<Vec<(u16, Vec<InputFile>)>, Refusal> {
    let dataset = |files: &[InputFile]| files.first().map(|file| description(file)["dataset"].clone());
    let mut has_grown = false;
    for of_input in known.chunk_by_mut(|one, next| one.0 == next.0) {
        let listed: Vec<_> = listed
            .iter()
            .filter(|supply| supply.0 == of_input[0].0)
            .map(|(_, files)| (dataset(files), files))
            .collect();
        let is_single = of_input.len() == 1 && listed.len() == 1;
        for (_, files) in of_input {
            let own = dataset(files);
            let found: Vec<_> = listed
                .iter()
                .filter(|(set, _)| is_single || *set == own)
                .flat_map(|(_, files)| *files)
                .map(description)
                .collect();
            let mut new = found.iter().collect();
            drop_known(&mut new, files, Some(replaced));
            for file in new {
                files.push(row(file)?);
                has_grown = true;
            }
        }
    }
    Ok(if has_grown { known } else { Vec::new() })
}

/// The files of the job with this slice. `row` finds a row of the task's lists.
pub fn of_job<'a>(body: &TaskBody, slice: JobSlice, row: impl Fn(List, u32) -> Option<&'a InputFile>) -> JobFiles {
    let rows = slice.files.clone().filter_map(|n| row(List::Primary, n)).filter(|file| !file.description.is_empty());
    let mut primary: Vec<Value> = rows.clone().map(description).collect();
    // The order in which the parent's jobs have finished matters only to a job that begins or ends within a file.
    let events = rows.filter_map(|file| file.events).fold(0, u64::saturating_add);
    if body.source.is_some_and(|source| source.reads_parent) && slice.events.is_none_or(|own| own == events) {
        primary.sort_by_cached_key(name_of);
    }
    let secondary = slice.secondary.iter().flat_map(|(input, files)| files.clone().map(|n| (*input, n)));
    let secondary = secondary.filter_map(|(input, n)| Some((input, description(row(List::Secondary, n)?)))).collect();
    JobFiles { slice, primary, secondary }
}
