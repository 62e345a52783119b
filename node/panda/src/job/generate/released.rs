//! The template language of tasks under [`Rules::V0_3`](crate::job::body::Rules::V0_3).
//!
//! This code must not change, even where it differs from PanDA: the jobs that such a task has finished, and those that
//! older nodes hand out, were made with it.

use super::{Names, allow_missing, job, job_files, set_apart, written};
use crate::job::attempt;
use crate::job::body::TaskBody;
use crate::job::compat::split::JobInput;
use crate::job::params::Item;
use crate::job::params::{Params, items, name_of};
use crate::job::spec::{self, Spec};
use serde_json::Value;

/// Adds a job's files and arguments to its specification.
pub(super) fn complete(job: &mut Spec, names: &Names<'_>, body: &TaskBody, attempt: u32) {
    let name = |(item, _): (&Params, &str)| ["value", "dataset"].map(|key| names.fill(&spec::text(item, key), 0));
    job.insert("Files".into(), job_files(names, written(names.params).map(name)).into());
    let arguments = allow_missing(names.arguments(), job, !names.params.contains_key("transPath"));
    job.insert("jobParameters".into(), arguments.into());
    set_apart(job, body, names.asked);
    attempt::name_files(job, attempt);
}

/// Names the first placeholder of a step that has no value.
pub fn problem(body: TaskBody) -> Option<String> {
    let job = job(&TaskBody { inputs: body.follows.then(|| vec!["input".into()]), ..body }, 1, 0, "");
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

impl Names<'_> {
    /// Fills in all placeholders that have a value.
    fn fill(&self, template: &str, offset: i64) -> String {
        let template =
            template.replace("$JEDITASKID", &self.task).replace("%25CORE_NUMBER", &self.asked.cores().to_string());
        let mut out = String::new();
        let mut rest = template.as_str();
        while let Some((before, (name, after))) =
            rest.split_once("${").and_then(|(before, after)| Some((before, after.split_once('}')?)))
        {
            out += before;
            out += &self.value(name, offset).unwrap_or_else(|| format!("${{{name}}}"));
            rest = after;
        }
        out + rest
    }

    fn value(&self, placeholder: &str, offset: i64) -> Option<String> {
        let (name, form) = placeholder.split_once('/').unwrap_or((placeholder, ""));
        let number = |number: u64| Some(i64::try_from(number).unwrap_or(i64::MAX).saturating_add(offset).to_string());
        let JobInput { files, skip, first, events, .. } = self.job_input;
        match name {
            "TASKID" => Some(self.task.clone()),
            "SN" => Some(self.serial.clone()),
            "SURL" => Some(self.source.clone()),
            "LIB" => self.library.clone(),
            "SEQNUMBER" | "RNDMSEED" => number(u64::from(self.position) + 1),
            "SKIPEVENTS" => Some(skip.to_string()),
            "FIRSTEVENT" if events > 0 => number(first),
            "MAXEVENTS" if events > 0 => Some(events.to_string()),
            // Some programs take 0 for no events at all.
            "MAXEVENTS" => Some("-1".to_owned()),
            "IN" if !files.is_empty() => Some(list(files, form)),
            _ => {
                let (_, own) =
                    self.streams.iter().find(|(item, _)| Item::of(item).value.contains(&format!("${{{name}}}")))?;
                Some(list(own, form))
            }
        }
    }

    fn arguments(&self) -> String {
        let mut out = String::new();
        for item in items(self.params) {
            if item.get("hidden").is_some_and(|hidden| hidden == true) {
                continue;
            }
            out += &self.fill(&spec::text(item, "value"), spec::number(item, "offset"));
            if item.get("padding").is_none_or(|padding| padding != false) {
                out.push(' ');
            }
        }
        out
    }
}
