//! `moso data`: the files of tasks.

pub(super) mod missing;

use crate::cli::exit::Usage;
use crate::cli::output::{Output, Table, say};
use crate::cli::{input, last};
use crate::format::panda::{DatasetRow, FileRow};
use crate::format::task::awaited_outputs;
use crate::format::{job, text};
use anyhow::{Result, ensure};
use clap::{Subcommand, ValueEnum};
use moso_client::Client;
use moso_data::storage::rucio;
use moso_data::{FileState, FileStatus, Input, Location, Manifest, RowStatus, TaskFiles, find, locality, panda};
use moso_overview::names;
use moso_proto::object::kind::QUEUE;
use moso_proto::v1::DatasetKind;
use moso_proto::{TaskState, pilot};
use serde::Serialize;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

#[derive(Debug, Subcommand)]
pub enum Data {
    /// List a task's input files or parameters with their states, or the files in a directory.
    Ls {
        /// Task ID or name, `last`, or a location such as file:/data/run7.
        what: String,
        /// Only files in these states, separated by commas: waiting, running, done, failed, missing, excluded.
        #[arg(long = "state", value_delimiter = ',', value_name = "STATE")]
        states: Vec<String>,
        /// For a PanDA task: which files to list. Default: input.
        #[arg(long, value_enum)]
        kind: Option<Kind>,
        /// For a PanDA task: list its datasets with their states and numbers of files.
        #[arg(long, conflicts_with_all = ["kind", "states"])]
        datasets: bool,
    },
    /// Copy a task's output files to a directory. If the task has a merge step, copies the merged files.
    ///
    /// Without --output, these are the files that the jobs wrote in their private working directories.
    Get {
        /// Task ID or name, or `last`.
        #[arg(value_parser = input::task)]
        task: last::Named,
        #[arg(default_value = ".")]
        folder: PathBuf,
        /// Copy the individual job outputs instead of the merged files.
        #[arg(long)]
        unmerged: bool,
        /// Overwrite existing files in the directory, even if they were not created by an earlier `moso data get`.
        #[arg(long)]
        overwrite: bool,
    },
    /// Show which queues can access a directory.
    Where {
        /// A location such as file:/data/run7.
        location: String,
    },
    /// Show why some of a task's input files have not been processed yet.
    Stuck {
        /// Task ID or name, or `last`.
        #[arg(value_parser = input::task)]
        task: last::Named,
    },
}

#[derive(Clone, Copy, Debug, ValueEnum)]
pub enum Kind {
    Input,
    Secondary,
    Output,
    Unmerged,
    Log,
}

#[derive(Serialize)]
struct Row {
    file: String,
    bytes: u64,
    #[serde(skip_serializing_if = "str::is_empty")]
    state: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    job: Option<u64>,
}

impl Data {
    pub async fn run(self, client: &Client, out: &Output) -> Result<()> {
        match self {
            Data::Ls { what, states, kind, datasets } => ls(client, what, &states, kind, datasets, out).await,
            Data::Get { task, folder, unmerged, overwrite } => {
                let id = task.to_read(client).await?;
                let task = names::task(client, id).await?;
                let (fetched, view) = if task.body_type == pilot::BODY_TYPE {
                    let kind = if unmerged { DatasetKind::Unmerged } else { DatasetKind::Output };
                    (panda::fetch(&client.panda_files(id, kind).await?, &folder, overwrite).await?, task)
                } else if Manifest::of_task(client, id).await?.is_none() {
                    (moso_data::fetch_kept(client, &task, &folder, overwrite).await?, task)
                } else {
                    let task = TaskFiles::open(client, task.task_id).await?.overwrite(overwrite);
                    let fetched =
                        if unmerged { task.fetch_unmerged(&folder).await } else { task.fetch_outputs(&folder).await };
                    (fetched?, client.task(id).await?)
                };
                let is_stale = view.steps.iter().any(|step| step.stale > 0);
                if !is_stale && !view.succeeded && view.state != TaskState::Done.name() {
                    say(format!(
                        "task {id} is {}, so outputs are missing: run `moso data stuck {id}` to see why",
                        view.state
                    ));
                }
                missing::tell(client, &view).await?;
                out.show(&fetched, |fetched| {
                    format!(
                        "{} ({}) of task {id} in {}",
                        text::counted(fetched.files, "file"),
                        text::bytes(fetched.bytes),
                        folder.display()
                    )
                })?;
                ensure!(!is_stale, "the files were copied, but task {id} has stale results ({})", view.verdict);
                Ok(())
            }
            Data::Where { location } => match location.parse()? {
                dataset @ Location::Rucio { .. } => out.show(&rucio::sites(&dataset).await?, |sites| {
                    let mut table = Table::new(["SITE", "FILES", "OF"]);
                    sites.iter().for_each(|site| table.row([&site.site, &site.files, &site.of]));
                    table.render()
                }),
                location => queues(client, &location, out).await,
            },
            Data::Stuck { task } => {
                let task = task.to_read(client).await?;
                let view = names::task(client, task).await?;
                let reasons = match view.body_type == pilot::BODY_TYPE {
                    true => panda::stuck(client, view.task_id).await?,
                    false => TaskFiles::open(client, view.task_id).await?.stuck().await?,
                };
                out.show(&reasons, |reasons| {
                    let mut table = Table::new(["FILES", "JOB", "REASON"]);
                    for stuck in reasons.iter() {
                        let job = if stuck.job == 0 { "-".to_owned() } else { stuck.job.to_string() };
                        table.row([&stuck.files, &job, &stuck.reason]);
                    }
                    table.render()
                })?;
                let view = client.task(task).await?;
                missing::tell(client, &view).await?;
                missing::advice(&view).into_iter().for_each(say);
                let awaited = awaited_outputs(&view);
                awaited.map_or(Ok(()), |why| out.cut(format!("… and any files that are still to come: {why}")))
            }
        }
    }
}

async fn ls(
    client: &Client,
    what: String,
    states: &[String],
    kind: Option<Kind>,
    datasets: bool,
    out: &Output,
) -> Result<()> {
    let needs_panda = datasets || kind.is_some();
    let only_for_panda = || Usage("--kind and --datasets can only be used with a PanDA task".into());
    let states = states.iter().map(|state| state.parse()).collect::<Result<Vec<FileState>, _>>()?;
    let is_location =
        what.contains(['/', ':', '*', '?', '[', '{']) || what.starts_with('@') || Path::new(&what).exists();
    let named = input::task(&what).ok().filter(|task| !is_location || matches!(task, last::Named::Ids(_)));
    let Some(task) = named else {
        if !states.is_empty() {
            return Err(Usage("--state can only be used when listing the files of a task".into()).into());
        }
        ensure!(!needs_panda, only_for_panda());
        if !what.contains('/') && !what.starts_with('.') && Path::new(&what).is_dir() {
            say(format!("listing the directory {what:?}; for a task of that name, specify its ID"));
        }
        return list(find(&[what]).await?.into_iter().map(|file| Row::new(file, "", None)), out);
    };
    let view = names::task(client, task.to_read(client).await?).await?;
    let id = view.task_id;
    match view.body_type == pilot::BODY_TYPE {
        true if datasets => return list_datasets(client, id, out).await,
        true => return list_panda_files(client, id, kind, &states, out).await,
        false => ensure!(!needs_panda, only_for_panda()),
    }
    let task = TaskFiles::open_for(client, id, &states).await?;
    if task.has_rows() {
        return list_rows(&task.rows(&states).await?, out);
    }
    let files = task.files().await?.into_iter();
    let wanted = files.filter(|file| states.is_empty() || states.contains(&file.state));
    list(wanted.map(|FileStatus { input, state, job, .. }| Row::new(input, state.name(), Some(job))), out)
}

async fn list_panda_files(
    client: &Client,
    task: u64,
    kind: Option<Kind>,
    states: &[FileState],
    out: &Output,
) -> Result<()> {
    let listed = match kind {
        None | Some(Kind::Input) => DatasetKind::Input,
        Some(Kind::Secondary) => DatasetKind::Secondary,
        Some(Kind::Output) => DatasetKind::Output,
        Some(Kind::Unmerged) => DatasetKind::Unmerged,
        Some(Kind::Log) => DatasetKind::Log,
    };
    let mut files = client.panda_files(task, listed).await?;
    if files.is_empty() && kind.is_none() {
        say(format!("task {task} has no input files: use --kind output to list its outputs"));
    }
    files.retain(|file| states.is_empty() || panda::state(file).is_some_and(|state| states.contains(&state)));
    out.show(&files.iter().map(FileRow::from).collect::<Vec<_>>(), |rows| {
        let mut table = Table::new(["FILE", "SIZE", "STATE", "JOB"]);
        for row in rows {
            let job = row.job.map_or_else(String::new, |job| job.to_string());
            table.row([&row.file, &row.bytes.map(text::bytes).unwrap_or_default(), &row.state, &job]);
        }
        table.render()
    })
}

async fn list_datasets(client: &Client, task: u64, out: &Output) -> Result<()> {
    let list = client.panda_datasets(task).await?;
    if !list.note.is_empty() {
        say(list.note);
    }
    out.show(&list.datasets.into_iter().map(DatasetRow::from).collect::<Vec<_>>(), |rows| {
        let mut table = Table::new(["DATASET", "KIND", "STATE", "FILES", "DONE", "FAILED"]);
        for row in rows {
            table.row([&row.name, &row.kind, &row.state, &row.files, &row.finished, &row.failed]);
        }
        table.render()
    })
}

impl Row {
    fn new(input: Input, state: &'static str, job: Option<u64>) -> Row {
        Row { file: input.path, bytes: input.bytes, state, job }
    }
}

fn list(rows: impl Iterator<Item = Row>, out: &Output) -> Result<()> {
    out.show(&rows.collect::<Vec<_>>(), |rows| {
        let mut table = Table::new(["FILE", "SIZE", "STATE", "JOB"]);
        for row in rows {
            let job = row.job.map_or_else(String::new, |job| job.to_string());
            table.row([&row.file, &text::bytes(row.bytes), &row.state, &job]);
        }
        table.render()
    })
}

fn list_rows(rows: &[RowStatus], out: &Output) -> Result<()> {
    #[derive(Serialize)]
    struct Shown<'a> {
        job: u64,
        parameters: BTreeMap<&'a str, &'a str>,
        state: &'static str,
    }
    let shown = rows.iter().map(|row| {
        let parameters = row.parameters.iter().map(|(name, value)| (name.as_str(), value.as_str())).collect();
        Shown { job: row.job, parameters, state: row.state.name() }
    });
    out.show(&shown.collect::<Vec<_>>(), |_| {
        let mut table = Table::new(["JOB", "STATE", "PARAMETERS"]);
        rows.iter().for_each(|row| table.row([&row.job, &row.state, &job::parameters(&row.parameters)]));
        table.render()
    })
}

/// Shows the queues that see a folder.
async fn queues(client: &Client, folder: &Location, out: &Output) -> Result<()> {
    let queues = client.find_objects(QUEUE).await?;
    let (seen, silent) = locality::seen_by(&queues, folder.to_string().as_ref());
    out.show(&serde_json::json!({ "seen_by": seen, "unknown": silent }), |_| {
        let mut table = Table::new(["QUEUE", "SEES IT"]);
        seen.iter().for_each(|queue| table.row([queue, &"yes"]));
        silent.iter().for_each(|queue| table.row([queue, &"unknown (no tag)"]));
        table.render()
    })
}
