//! Finds the uploads that a backup of an earlier version names but does not contain.

use crate::objects::Stored;
use crate::uploads::{content_of, params_of};
use moso_proto::object::kind::{PANDA_FILE, PANDA_PARAMS, PANDA_TASK};
use moso_queue::meta::MetaMachine;
use std::collections::BTreeSet;
use std::fmt;

/// Displays as a warning for the operator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MissingUploads {
    pub files: usize,
    /// IDs of the tasks that use them.
    pub tasks: BTreeSet<u64>,
}

/// Reads the meta group of a backup. `None`: the backup lacks nothing.
pub fn missing_uploads(meta: &MetaMachine) -> Option<MissingUploads> {
    let list = |kind| meta.list(kind).cloned().map(Stored::from);
    let uploads: Vec<Stored> = list(PANDA_FILE).filter(|upload| content_of(upload).is_some()).collect();
    let names: BTreeSet<&str> = uploads.iter().map(Stored::name).collect();
    let mut tasks: BTreeSet<u64> = uploads.iter().map(|upload| upload.number("task")).filter(|&id| id > 0).collect();
    let mut params = BTreeSet::new();
    for task in list(PANDA_TASK) {
        let uses_upload = ["sandbox", "library"].iter().filter_map(|field| task.text(field)).any(|n| names.contains(n));
        if uses_upload || params_of(&task).is_some() {
            tasks.insert(task.number("id"));
        }
        params.extend(params_of(&task));
    }
    // Version 0.1 names a task's sandbox only in its parameters.
    for task_params in list(PANDA_PARAMS) {
        let items = task_params.fields.get("jobParameters").and_then(|items| items.as_array()).into_iter().flatten();
        let mut sandboxes = items.filter_map(|item| item["value"].as_str()?.strip_prefix("-a ")?.split(' ').next());
        if sandboxes.any(|name| names.contains(name)) {
            tasks.extend(task_params.name().parse::<u64>().ok());
        }
    }
    let files = uploads.len() + params.len();
    (files > 0).then_some(MissingUploads { files, tasks })
}

impl fmt::Display for MissingUploads {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "the backup lacks uploaded files that an earlier version kept outside the shards ({}). ",
            self.files
        )?;
        if !self.tasks.is_empty() {
            let tasks: Vec<String> = self.tasks.iter().map(u64::to_string).collect();
            write!(f, "These tasks cannot run jobs without them: {}. ", tasks.join(", "))?;
        }
        f.write_str(
            "If you still have the old nodes' data directories, copy the files in their sandboxes/ directories to \
             sandboxes/ in a restored data directory before you start any node",
        )
    }
}
