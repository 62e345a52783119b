//! Checks the paths that the worker opens for an isolated job. The worker runs outside the sandbox, so it could
//! otherwise be told to read or replace a file that the job itself cannot see.

use super::{Stage, blocking, cannot};
use crate::sandbox::{Access, View};
use moso_data::{Location, Result};
use std::fs;
use std::path::{Path, PathBuf};

impl Stage<'_> {
    pub(super) fn check_writable(&self, path: &Path) -> Result<()> {
        self.view.as_ref().map_or(Ok(()), |view| view.check(path, Access::Write))
    }

    pub(super) async fn check_inputs_are_readable(&self) -> Result<()> {
        let Some(view) = self.view.clone() else { return Ok(()) };
        let inputs = self.inputs.files.clone();
        blocking(move || {
            inputs.iter().try_for_each(|input| match input.path.parse()? {
                _ if input.is_path() => view.check(Path::new(&input.path), Access::Read),
                Location::Path(path) => view.check(&path, Access::Read),
                _ => Ok(()),
            })
        })
        .await
    }

    /// Fails if the job has left a link that would lead the worker out of the sandbox when it publishes the outputs.
    pub async fn check_results(&self, view: &View) -> Result<()> {
        if self.folders.is_empty() {
            return Ok(());
        }
        let (view, outputs) = (view.clone(), Vec::from_iter(self.output_folders().map(Path::to_owned)));
        let mut written = [&self.folders[..], &outputs, self.built.as_slice()].concat();
        written.extend(self.sent.as_ref().map(|(directory, _)| directory.clone()));
        written.extend(self.outputs.iter().filter_map(|output| Some(output.path()?.parent()?.to_owned())));
        blocking(move || {
            written.iter().try_for_each(|directory| view.check(directory, Access::Write))?;
            check_links(outputs, &view)
        })
        .await
    }
}

fn check_links(mut directories: Vec<PathBuf>, view: &View) -> Result<()> {
    while let Some(directory) = directories.pop() {
        let failed = |error| cannot("list", &directory, error);
        for entry in fs::read_dir(&directory).map_err(failed)? {
            let entry = entry.map_err(failed)?;
            let kind = entry.file_type().map_err(failed)?;
            if kind.is_dir() {
                directories.push(entry.path());
            } else if kind.is_symlink() && view.check(&entry.path(), Access::Read).is_err() {
                return Err(moso_data::Error::Refused(format!(
                    "the output {:?} is a link to a file that this worker does not share with isolated jobs: copy \
                     the file instead of linking to it",
                    entry.file_name()
                )));
            }
        }
    }
    Ok(())
}
