//! The template language of 0.3.

use super::Old;
use super::split::JobInput;
use moso_panda::job::attempt;
use moso_panda::job::body::TaskBody;
use moso_panda::job::generate::{self, COPIED, Names, allow_missing, outline, set_apart, written};
use moso_panda::job::params::{Item, Params, items, name_of};
use moso_panda::job::spec::{self, Spec};
use serde_json::Value;

pub fn job(names: &Names<'_>, body: &TaskBody, attempt: u32) -> Spec {
    let (mut job, mut files) = (outline(names, body), names.input_files());
    for (item, kind) in written(names.params) {
        let name = ["value", "dataset"].map(|key| fill(names, &spec::text(item, key), 0));
        let mut file = names.output(kind, name, destination(item, names.params));
        for (field, key) in COPIED {
            if let Some(value) = item.get(key) {
                file[field] = value.clone();
            }
        }
        files.push(file);
    }
    job.insert("Files".into(), files.into());
    let arguments = allow_missing(arguments(names), &job, !names.params.contains_key("transPath"));
    job.insert("jobParameters".into(), arguments.into());
    set_apart(&mut job, body, &names.asked);
    attempt::name_files(&mut job, attempt);
    job
}

/// The storage to which an output or log of the task must go.
pub fn destination(item: &Params, task: &Params) -> Option<String> {
    let own = ["destination", "destinationSE"].iter().find_map(|key| item.get(*key)?.as_str());
    own.or_else(|| task.get("destination")?.as_str()).filter(|storage| !storage.is_empty()).map(str::to_owned)
}

/// Names the first placeholder of a step that has no value.
pub fn problem(body: TaskBody) -> Option<String> {
    let old = Old::of(&body);
    let old = Old { inputs: old.follows.then(|| vec!["input".into()]), ..old.clone() };
    let job = generate::job(&old.into_body(body), 1, 0, "");
    let names =
        spec::files(&job, &["output", "log"]).flat_map(|file| [spec::text(file, "lfn"), spec::text(file, "dataset")]);
    let mut texts = names.chain([spec::text(&job, "jobParameters")]);
    let name = texts.find_map(|text| Some(text.split_once("${")?.1.split('}').next()?.to_owned()))?;
    Some(format!("the placeholder ${{{name}}} has no value in this task: remove it"))
}

/// The names of files: as Python writes them, if `form` is `T`.
fn list(files: &[&Value], form: &str) -> String {
    let quoted = |name: String| format!("'{}'", name.replace('\\', r"\\").replace('\'', r"\'"));
    let names = files.iter().map(|file| name_of(file));
    match form {
        "T" => format!("[{}]", names.map(quoted).collect::<Vec<_>>().join(", ")),
        _ => names.collect::<Vec<_>>().join(","),
    }
}

/// Fills in all placeholders that have a value.
fn fill(names: &Names<'_>, template: &str, offset: i64) -> String {
    let template = template
        .replace("$JEDITASKID", &names.task.to_string())
        .replace("%25CORE_NUMBER", &names.asked.cores().to_string());
    let mut out = String::new();
    let mut rest = template.as_str();
    while let Some((before, (name, after))) =
        rest.split_once("${").and_then(|(before, after)| Some((before, after.split_once('}')?)))
    {
        out += before;
        out += &value(names, name, offset).unwrap_or_else(|| format!("${{{name}}}"));
        rest = after;
    }
    out + rest
}

fn value(names: &Names<'_>, placeholder: &str, offset: i64) -> Option<String> {
    let (name, form) = placeholder.split_once('/').unwrap_or((placeholder, ""));
    let number = |number: u64| Some(i64::try_from(number).unwrap_or(i64::MAX).saturating_add(offset).to_string());
    let JobInput { files, skip, first, events, .. } = names.job_input;
    match name {
        "TASKID" => Some(names.task.to_string()),
        "SN" => Some(names.serial.clone()),
        "SURL" => Some(names.source.clone()),
        "LIB" => names.library.clone(),
        "SEQNUMBER" | "RNDMSEED" => number(u64::from(names.position) + 1),
        "SKIPEVENTS" => Some(skip.to_string()),
        "FIRSTEVENT" if events > 0 => number(first),
        "MAXEVENTS" if events > 0 => Some(events.to_string()),
        // Some programs take 0 for no events at all.
        "MAXEVENTS" => Some("-1".to_owned()),
        "IN" if !files.is_empty() => Some(list(files, form)),
        _ => {
            let (_, own) =
                names.streams.iter().find(|(item, _)| Item::of(item).value.contains(&format!("${{{name}}}")))?;
            Some(list(own, form))
        }
    }
}

fn arguments(names: &Names<'_>) -> String {
    let mut out = String::new();
    for item in items(names.params) {
        if item.get("hidden").is_some_and(|hidden| hidden == true) {
            continue;
        }
        out += &fill(names, &spec::text(item, "value"), spec::number(item, "offset"));
        if item.get("padding").is_none_or(|padding| padding != false) {
            out.push(' ');
        }
    }
    out
}
