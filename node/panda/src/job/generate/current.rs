//! The arguments and files of a job, from its task's parsed template.

use super::{COPIED, Names, allow_missing, destination, outline, set_apart, written};
use crate::job::attempt;
use crate::job::body::TaskBody;
use crate::job::input::rule;
use crate::job::params::{Item, Params, is_set, name_of, primary};
use crate::job::spec::{self, Spec};
use crate::job::template::{Input, Source, Template, Values, stream_name};
use crate::job::wrapper;
use serde_json::Value;

/// Makes a job. `first_file` gives it its middle name.
pub fn job(names: &Names<'_>, body: &TaskBody, first_file: Option<&Value>, attempt: u32, stamp: Option<u32>) -> Spec {
    let mut job = outline(names, body);
    complete(&mut job, names, body, first_file, attempt, stamp);
    wrapper::complete(&mut job, body, names.library.as_deref());
    job
}

/// Adds a job's files and arguments to its specification.
fn complete(
    job: &mut Spec,
    names: &Names<'_>,
    body: &TaskBody,
    first_file: Option<&Value>,
    attempt: u32,
    stamp: Option<u32>,
) {
    let template = Template::of(names.params, &names.asked, body.role);
    let mut values = Values {
        template: &template,
        task: &names.task.to_string(),
        position: names.position,
        attempt: attempt.max(1),
        cores: names.asked.cores(),
        source_url: &names.source,
        library: names.library.as_deref().unwrap_or_default(),
        middle_name: template.middle_name.of(first_file),
        job_input: &names.job_input,
        reads_whole_files: body.is_fed() && rule::events_per_job(names.params, &names.asked) == 0,
        inputs: inputs(names, body),
        outputs: Vec::new(),
    };
    let mut files = names.input_files();
    for ((item, kind), output) in written(names.params).zip(&template.outputs) {
        let name = [values.fill(&output.name), values.fill(&output.dataset)];
        let mut file = names.output(kind, name, destination::of(item, names.params));
        for (field, key) in COPIED {
            if let Some(value) = item.get(key).filter(|value| is_set(value)) {
                file[field] = value.clone();
            }
        }
        if let Some(container) = &output.container {
            file["container"] = values.fill(container).into();
        }
        files.push(file);
    }
    job.insert("Files".into(), files.into());

    // The files get their final names first, because `${OUTPUT0}` stands for that name.
    let plain = output_names(job);
    set_apart(job, body, &names.asked);
    let first_attempt = output_names(job);
    let keeps_numbers = template.outputs.iter().any(|output| output.ends_with_placeholder());
    attempt::number_files(job, stamp.unwrap_or(attempt), keeps_numbers);
    values.outputs = output_names(job);
    let mut arguments = values.fill(&template.arguments);
    let is_input = |name: &str| values.inputs.iter().any(|input| input.files.iter().any(|file| file == name));
    for ((plain, first), name) in plain.iter().zip(&first_attempt).zip(&values.outputs) {
        if plain != name {
            arguments = attempt::replaced(&arguments, plain, name);
            arguments = attempt::replace_end(arguments, first, name, is_input);
        }
    }
    if !arguments.is_empty() && !arguments.ends_with(' ') {
        arguments.push(' ');
    }
    let arguments = allow_missing(arguments, job, wrapper::is_built_in(body));
    job.insert("jobParameters".into(), arguments.into());

    let lists = values.list_files();
    job.extend((!lists.is_empty()).then(|| ("writeToFile".to_owned(), lists.into())));
    job.extend(template.encodes_arguments.then(|| ("encJobParams".to_owned(), true.into())));
    if let Some(Value::String(release)) = job.get_mut("homepackage") {
        *release = home_package(release);
    }
}

fn inputs(names: &Names<'_>, body: &TaskBody) -> Vec<Input> {
    let input = |source, item: Option<&Params>, files: &[&Value]| Input {
        source,
        dataset: item.map(|item| Item::of(item).dataset.into_owned()).unwrap_or_default(),
        files: files.iter().copied().map(name_of).collect(),
    };
    let mut inputs = vec![input(Source::Primary, primary(names.params), names.job_input.files)];
    for (item, own) in &names.streams {
        let name = stream_name(&Item::of(item).value).unwrap_or_default().to_owned();
        inputs.push(input(Source::Named(name), Some(item), own));
    }
    for (name, files) in &body.streams {
        inputs.push(Input { source: Source::Named(name.clone()), dataset: name.clone(), files: files.clone() });
    }
    inputs
}

fn output_names(job: &Spec) -> Vec<String> {
    spec::files(job, &["output", "log"]).map(|file| spec::text(file, "lfn")).collect()
}

/// Puts a slash before the version in `AthGeneration-23.6.1`, because the pilot splits the name there.
fn home_package(release: &str) -> String {
    let mut parts = release.split('-');
    let mut out = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let is_version = part.split_once('.').is_some_and(|(major, _)| major.parse::<u64>().is_ok());
        out.extend([if is_version { "/" } else { "-" }, part]);
    }
    out.replace('\r', "")
}
