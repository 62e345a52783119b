//! Replaces a task's table with a corrected one. Rows are matched by position, so each keeps its job and its seed.

use super::NewList;
use crate::error::{Result, blocking, refuse};
use crate::manifest::{self, Manifest};
use crate::parameters::{INDEX, Parameters};
use crate::split::Jobs;
use crate::{stale, storage};
use moso_client::Client;
use moso_client::v1::TaskView;
use moso_proto::JobState;
use std::collections::{BTreeSet, HashSet};

/// Returns `None` if no row has changed.
pub(super) async fn corrected(client: &Client, task: &TaskView, table: &Parameters) -> Result<Option<NewList>> {
    let id = task.task_id;
    let Some(manifest) = Manifest::of(client, task).await?.filter(|manifest| !manifest.columns().is_empty()) else {
        refuse!("task {id} was not submitted with a table or list, so there is none to correct");
    };
    if task.steps.is_empty() {
        refuse!("cannot correct the table of task {id}, which is stored without steps: submit a new task");
    }
    let old = manifest.jobs().await?.parameters;
    let new = aligned(&old, table)?;
    let changed = changed_rows(&old, &new)?;
    if changed.is_empty() {
        tracing::warn!("no row differs from the table that task {id} already has");
        return Ok(None);
    }
    if manifest.targets().folders().any(storage::must_be_closed) {
        for job in changed.iter().map(|&at| task.first_job_id + u64::from(at)) {
            let state = client.job(job).await?.state.parse::<JobState>();
            if state.is_ok_and(|state| state == JobState::Finished || state.is_leased()) {
                refuse!(
                    "task {id} was not changed, because job {job} has started with its old values, and its output \
                         in Rucio cannot be replaced: submit a new task"
                );
            }
        }
    }
    if let Some(target) = manifest.output() {
        let file = |table: &Parameters, at: u32| target.file_with(at, &[], &table.row(at));
        if let Some(&at) = changed.iter().find(|&&at| file(&old, at) != file(&new, at)) {
            tracing::warn!("some output names change; existing files such as {} are not deleted", file(&old, at));
        }
    }
    let (jobs, targets) = (Jobs { parameters: new, ..Jobs::default() }, manifest.targets().clone());
    let manifest = blocking(move || Ok(manifest::write(&jobs, targets, None))).await?;
    Ok(Some(NewList { manifest, changed_jobs: stale::ranges(changed) }))
}

/// The new table with the old one's selection of rows and order of columns.
fn aligned(old: &Parameters, new: &Parameters) -> Result<Parameters> {
    let names = |names: &[String]| names.iter().cloned().collect::<BTreeSet<_>>();
    if old.names().split_last().is_some_and(|(last, own)| last == INDEX && names(own) == names(new.names())) {
        return aligned(old, &new.select(old)?);
    }
    if names(old.names()) != names(new.names()) {
        refuse!(
            "the table has the columns {:?}, but the task has {:?}: correct only the values, or submit a new task",
            new.names(),
            old.names()
        );
    }
    if old.len() != new.len() {
        refuse!(
            "the table has {} rows, but the task has {}: pass the whole table, without adding or removing rows",
            new.len(),
            old.len()
        );
    }
    let order: Vec<_> = old.names().iter().filter_map(|name| new.names().iter().position(|own| own == name)).collect();
    let mut table = Parameters::new(old.names())?;
    for row in (0..new.len()).map(|at| Vec::from_iter(new.values(at))) {
        table.push(&Vec::from_iter(order.iter().map(|&column| row[column])))?;
    }
    Ok(table)
}

fn changed_rows(old: &Parameters, new: &Parameters) -> Result<Vec<u32>> {
    let changed: Vec<usize> = (0..old.len()).filter(|&at| old.values(at).ne(new.values(at))).collect();
    // Sorting a spreadsheet would otherwise run most rows again, with other seeds.
    let replaced: HashSet<Vec<&str>> = changed.iter().map(|&at| old.values(at).collect()).collect();
    let moved = changed.iter().filter(|&&at| replaced.contains(&Vec::from_iter(new.values(at)))).count();
    if moved > 1 {
        refuse!("{moved} rows have moved to another position: restore their order, which `moso data ls` shows");
    }
    Ok(changed.into_iter().map(|at| at as u32).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    const TABLE: &str = "sample,width\na,1\nb,\nc,3";

    fn changed(old: &Parameters, new: &str) -> Result<Vec<u32>> {
        changed_rows(old, &aligned(old, &Parameters::from_csv(new)?)?)
    }

    #[test]
    fn only_corrected_values_count_as_changes() {
        let old = Parameters::from_csv(TABLE).unwrap();
        assert!(changed(&old, TABLE).unwrap().is_empty());
        assert_eq!(changed(&old, "width;sample\r\n1;a\r\n2;b\r\n3;c\r\n").unwrap(), [1]);
        for (new, reason) in [
            ("sample,width\nb,2\nc,3", "the whole table"),
            ("sample,mass\na,1\nb,2\nc,3", "the columns"),
            ("sample,width\nc,3\nb,2\na,1", "restore their order"),
        ] {
            assert!(changed(&old, new).unwrap_err().to_string().contains(reason), "{reason}");
        }
    }

    #[test]
    fn selected_rows_are_corrected_from_the_whole_table() {
        let select = |rows| Parameters::from_csv(TABLE).unwrap().select(&Parameters::from_range(rows).unwrap());
        let old = select("1-2").unwrap();
        assert_eq!(Vec::from_iter(old.values(1)), ["c", "3", "2"]);
        assert_eq!(changed(&old, "sample,width\na,9\nb,2\nc,3").unwrap(), [0]);
        assert!(select("1-3").unwrap_err().to_string().contains("no row 3"));
    }
}
