//! Recognises the outputs of attempts that a restore has undone. Only their names are left to go by.

use crate::job::attempt::stem;
use std::collections::BTreeSet;

/// Who has written a file that no finished job accounts for.
#[derive(Debug, PartialEq)]
pub enum Writer {
    ThisTask,
    Unknown,
    Other,
}

/// The names that a task's jobs may have written to one dataset.
#[derive(Default)]
pub struct Names {
    task: u64,
    is_own_dataset: bool,
    /// The names without the numbers of attempts.
    stems: BTreeSet<String>,
    /// These also match the outputs of jobs that existed only before the restore.
    shapes: BTreeSet<String>,
    may_lack_jobs: bool,
    has_regex: bool,
}

/// Whether the name has the task's ID as a number of its own, which keeps it apart from those of other tasks.
pub fn has_task_id(name: &str, task: u64) -> bool {
    let id = task.to_string();
    name.split(|c: char| !c.is_ascii_digit()).any(|number| number == id)
}

impl Names {
    /// `may_lack_jobs`: the same input may have been split into more jobs before the restore.
    pub fn new(task: u64, dataset: &str, may_lack_jobs: bool) -> Names {
        Names { task, is_own_dataset: has_task_id(dataset, task), may_lack_jobs, ..Names::default() }
    }

    /// Adds an output by a name that ends with the number of an attempt.
    pub fn add(&mut self, name: &str) {
        self.has_regex |= name.starts_with("regex|");
        self.shapes.insert(self.shape(stem(name)));
        self.stems.insert(stem(name).to_owned());
    }

    /// The name with `#` in place of each number other than the task's ID.
    fn shape(&self, name: &str) -> String {
        let id = self.task.to_string();
        let runs = name.as_bytes().chunk_by(|a, b| a.is_ascii_digit() == b.is_ascii_digit());
        runs.map(|run| if run[0].is_ascii_digit() && run != id.as_bytes() { b"#" } else { run })
            .map(String::from_utf8_lossy)
            .collect()
    }

    pub fn writer(&self, file: &str) -> Writer {
        let forms = [file, stem(file)];
        let is_named = forms.iter().any(|name| self.stems.contains(*name));
        let is_alike = forms.iter().any(|name| self.shapes.contains(&self.shape(name)));
        if (is_alike && has_task_id(file, self.task)) || (is_named && self.is_own_dataset) {
            Writer::ThisTask
        } else if is_named || (is_alike && (self.may_lack_jobs || self.is_own_dataset)) || self.has_regex {
            // Any task may have had more jobs, if it was retried in smaller ones after the backup.
            Writer::Unknown
        } else {
            Writer::Other
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Writer::*;
    use super::*;

    #[test]
    fn only_the_task_id_proves_who_has_written_a_file() {
        for (output, dataset, may_lack_jobs, file, writer) in [
            ("a.77._01.root.2", "all", false, "a.77._01.root", ThisTask),
            ("a.77._01.root.2", "all", false, "a.77._09.root.1800000001", ThisTask),
            ("a.77._01.root.2", "all", true, "a.78._01.root", Other),
            ("a.77._01.root.2", "own.77", true, "a.77._01.log", Other),
            ("a.77.76._01.2", "all", true, "a.78.77._01", Other),
            ("a.01.2", "own.77", false, "a.01", ThisTask),
            ("a.01.2", "own.77", false, "a.01.3", ThisTask),
            ("a.01.2", "own.77", false, "a.02", Unknown),
            ("a.01.2", "all", false, "a.02", Other),
            ("a.01.2", "all", false, "a.01", Unknown),
            ("a.01.2", "all", true, "a.02", Unknown),
            ("regex|a.*", "own.77", false, "abc", Unknown),
        ] {
            let mut names = Names::new(77, dataset, may_lack_jobs);
            names.add(output);
            assert_eq!(names.writer(file), writer, "{file} in {dataset}");
        }
    }
}
