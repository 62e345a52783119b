//! Gives a job the directory and limits of its submitter's shell.

use super::Stage;
use crate::process::account;
use crate::sandbox::Access;
use moso_client::JobOutcome;
use moso_data::environment::limits;
use std::path::Path;

impl Stage<'_> {
    /// Returns the job if this worker cannot use its submitter's directory, because another one may.
    pub(super) async fn check_directory(&self, has_placeholders: bool) -> Result<(), JobOutcome> {
        let Some(cwd) = self.command.cwd.as_deref().filter(|_| self.inherits) else { return Ok(()) };
        let is_common = |path: &&Path| !has_placeholders || !path.to_string_lossy().contains('{');
        let directory = Path::new(cwd).ancestors().find(is_common).unwrap_or(Path::new("/"));
        // The dot makes the call require permission to enter the directory.
        match tokio::fs::metadata(directory.join(".")).await {
            // The directory may exist only in the image.
            Err(_) if self.image.is_some() && self.is_outside_home(directory) => Ok(()),
            Err(error) => Err(JobOutcome::unsuitable(format!(
                "{} cannot enter the working directory {}: {error}. Create it on a shared file system and let that \
                 account in, or upload your files with --send",
                account::described(),
                directory.display()
            ))),
            Ok(_) => self
                .view
                .iter()
                .try_for_each(|view| view.check(directory, Access::Read))
                .map_err(|why| JobOutcome::unsuitable(why.to_string())),
        }
    }

    fn is_outside_home(&self, directory: &Path) -> bool {
        self.command.env.get("HOME").is_none_or(|home| !directory.starts_with(home))
    }

    /// The limit on the stack must be set before the program starts, so the worker cannot do that from outside.
    pub(super) fn prepare_limits(
        &mut self,
        wanted: &std::collections::BTreeMap<String, Option<u64>>,
    ) -> Result<(), JobOutcome> {
        let (options, notes) = limits::prlimit_options(wanted);
        if options.is_empty() {
            return Ok(());
        }
        let missing =
            || JobOutcome::unsuitable("cannot pass limits to the job: install prlimit (util-linux) on this worker");
        let program = ["/usr/bin/prlimit", "/bin/prlimit"]
            .into_iter()
            .find(|path| Path::new(path).exists())
            .ok_or_else(missing)?;
        self.launcher = [vec![program.into()], options, vec!["--".into()]].concat();
        self.notes().extend(notes);
        Ok(())
    }
}
