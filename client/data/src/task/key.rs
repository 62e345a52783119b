//! Tells whether a submission with a key repeats the one that has taken the key.

use super::FileTask;
use crate::environment::{self, script};
use crate::error::Result;
use crate::find::absolute;
use crate::{chain, stamp};
use moso_client::Command;
use serde_json::json;

impl FileTask {
    /// Stands for what the task runs, reads and writes, as its submitter has named it. It leaves out what differs between
    /// two runs of the same submission: inherited variables, and the files that a name matches. Stored tasks have it, so
    /// its value must never change.
    pub(super) fn command_digest(&self) -> Result<u64> {
        let place = |word: &String| match word.starts_with(chain::TASK) {
            true => word.clone(),
            false => absolute(word).unwrap_or_else(|_| word.clone()),
        };
        let script = Command::decode(&self.spec.body).ok().and_then(|command| script::digest_of(&command));
        let directory = self.is_here.then(environment::directory).transpose()?;
        let merge = self.merge.as_ref().map(|merge| (&merge.command, &merge.location, merge.jobs_per_job));
        let sent: Vec<_> = self.sent.iter().map(|path| place(&path.to_string_lossy().into_owned())).collect();
        let inputs: Vec<_> = self.inputs.iter().map(place).collect();
        let outputs = [&self.output, &self.stdout, &self.stderr].map(|word| word.as_ref().map(place));
        let rows = self.parameters.as_ref().map(|parameters| parameters.digest());
        let split = (self.array.unwrap_or(1), self.rule.files, self.rule.bytes, self.rule.events, self.events);
        let runs = json!([self.spec.body_type, script, directory, self.image, self.build, merge, sent, self.seed]);
        let files = json!([inputs, outputs, self.extra_outputs, rows, split]);
        Ok(stamp::digest(&[self.spec.body.escape_ascii().to_string(), runs.to_string(), files.to_string()]))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn only_what_changes_the_results_changes_the_digest() {
        let task = |word: &str| FileTask::command("Q", Command::new(["fit", word]));
        let digest = |task: FileTask| task.command_digest().unwrap();
        let a = || task("a");
        let others = [a(), task("b"), a().array(2), a().input("/in"), a().output("/out"), a().seed(1), a().here(true)];
        assert_eq!(BTreeSet::from(others.map(digest)).len(), 7);
        assert_eq!(digest(a()), digest(FileTask::command("R", Command::new(["fit", "a"])).overwrite(true)));
    }
}
