//! `task/get_datasets_and_files`: a task's datasets and files, with their states.

use crate::http::reply::{Done, Refusal, Reply};
use crate::service::{Call, PandaService};
use crate::task::files::datasets_of;
use crate::task::known;
use moso_proto::v1::{Dataset, DatasetFile, DatasetKind};
use serde_json::{Value, json};
use std::collections::HashMap;

pub async fn get_datasets_and_files(service: &PandaService, call: &Call) -> Reply {
    let task = known(service, call).await?;
    let types = if call.args.get("dataset_types").is_some() { call.args.list("dataset_types")? } else { Vec::new() };
    let with_files = !call.args.flag("dataset_only")?;
    let (files, mut rows) = (task.files(service).await?, Vec::new());
    if types.is_empty() || types.contains(&"input".into()) {
        let inputs = match &files {
            Some(files) => [files.primary().await?, files.secondary().await?],
            None => task.files_without_states(service).await?,
        };
        for input in &inputs {
            let datasets = files.as_ref().map_or_else(|| datasets_of(input), |files| files.input_datasets(input));
            add_rows(&mut rows, "input", &datasets, if with_files { input } else { &[] });
        }
    }
    for (name, kind) in [("output", DatasetKind::Output), ("log", DatasetKind::Log)] {
        if !types.contains(&name.into()) {
            continue;
        }
        let Some(files) = &files else {
            return Err(Refusal::new(
                "cannot list the outputs of a task that an earlier version of moso has accepted: look them up in Rucio",
            ));
        };
        let written = if with_files { files.written(kind).await? } else { Vec::new() };
        add_rows(&mut rows, name, &files.written_datasets(kind).await?, &written);
    }
    Ok(Done::with(rows))
}

fn add_rows(rows: &mut Vec<Value>, kind: &str, datasets: &[Dataset], files: &[DatasetFile]) {
    let or_null = |text: &str| if text.is_empty() { Value::Null } else { text.into() };
    let mut contents = HashMap::<&str, Vec<Value>>::new();
    for (file, id) in files.iter().zip(1_u64..) {
        contents.entry(&file.dataset).or_default().push(json!({
            "lfn": file.name, "scope": or_null(&file.scope), "id": id, "dataset": file.dataset,
            "status": or_null(&file.state),
        }));
    }
    for set in datasets {
        let dataset = json!({
            "name": set.name, "id": rows.len() + 1, "type": kind, "status": or_null(&set.state),
            "nFiles": set.files, "nFilesFinished": set.finished, "nFilesFailed": set.failed,
        });
        rows.push(json!({"dataset": dataset, "files": contents.remove(set.name.as_str()).unwrap_or_default()}));
    }
}
