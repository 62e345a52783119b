//! Recognises the outputs of attempts that a restore has undone. Only their names are left to go by.

use crate::job::attempt::stem;
use crate::job::progress::of_state;
use crate::job::spec::Role;
use moso_proto::v1::TaskView;
use std::collections::BTreeSet;

/// Who has written a file that no finished job accounts for.
#[derive(Debug, PartialEq)]
pub enum Writer {
    ThisTask,
    Unknown,
    Other,
}

/// Which of a task's leftovers the outputs of its finished jobs replace. The others may be the only files with their
/// events.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Replaced {
    All,
    OfFinishedJobs,
    Nothing,
}

impl Replaced {
    /// `has_all_input` is false if the task follows a parent that has ended incomplete. `keeps_jobs`: a job with the
    /// same serial number read the same input before the restore.
    pub fn in_task(task: &TaskView, has_all_input: bool, keeps_jobs: bool) -> Replaced {
        // An earlier merged file may hold the events of a job that has failed since, so all steps count.
        let mut steps = task.steps.iter().filter(|step| step.step != Role::Build.name());
        let has_finished = steps.all(|step| of_state(&step.counts, "finished") == step.jobs);
        if has_finished && has_all_input && task.stopped_by.is_empty() {
            Replaced::All
        } else if keeps_jobs {
            Replaced::OfFinishedJobs
        } else {
            Replaced::Nothing
        }
    }
}

/// The names that a task's jobs may have written to one dataset.
#[derive(Default)]
pub struct Names {
    task: u64,
    is_own_dataset: bool,
    /// The names without the numbers of attempts.
    stems: BTreeSet<String>,
    /// Those of jobs that have not finished.
    unfinished: BTreeSet<String>,
    /// These also match the outputs of jobs that existed only before the restore.
    shapes: BTreeSet<String>,
    may_lack_jobs: bool,
    has_regex: bool,
    is_reserved: bool,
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

    /// Says whether other tasks were refused the names of its jobs.
    pub fn reserved(self, is_reserved: bool) -> Names {
        Names { is_reserved, ..self }
    }

    /// Adds an output by a name that ends with the number of an attempt.
    pub fn add(&mut self, name: &str, is_finished: bool) {
        if !is_finished {
            self.unfinished.insert(stem(name).to_owned());
        }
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

    /// Whether a leftover of this task can be detached without losing events.
    pub fn is_replaced(&self, file: &str, replaced: Replaced) -> bool {
        let is_in = |stems: &BTreeSet<String>| stems.contains(file) || stems.contains(stem(file));
        match replaced {
            Replaced::All => true,
            Replaced::OfFinishedJobs => is_in(&self.stems) && !is_in(&self.unfinished),
            Replaced::Nothing => false,
        }
    }

    pub fn writer(&self, file: &str) -> Writer {
        let forms = [file, stem(file)];
        let is_named = forms.iter().any(|name| self.stems.contains(*name));
        let is_alike = forms.iter().any(|name| self.shapes.contains(&self.shape(name)));
        if (is_alike && has_task_id(file, self.task)) || (is_named && (self.is_own_dataset || self.is_reserved)) {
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
    use moso_proto::v1::{StateCount, StepView};

    #[test]
    fn only_a_complete_task_replaces_all_its_leftovers() {
        let step = |role: Role, finished| StepView {
            step: role.name().into(),
            jobs: 2,
            counts: vec![StateCount { state: "finished".into(), jobs: finished }],
            ..StepView::default()
        };
        for (work, merge, stopped_by, has_all_input, keeps_jobs, expected) in [
            (2, 2, "", true, false, Replaced::All),
            (1, 2, "", true, true, Replaced::OfFinishedJobs),
            (1, 2, "", true, false, Replaced::Nothing),
            (2, 1, "", true, false, Replaced::Nothing),
            (2, 2, "kill", true, false, Replaced::Nothing),
            (2, 2, "finish", true, false, Replaced::Nothing),
            (2, 2, "", false, false, Replaced::Nothing),
        ] {
            let steps = vec![step(Role::Build, 1), step(Role::Work, work), step(Role::Merge, merge)];
            let task = TaskView { steps, stopped_by: stopped_by.into(), ..TaskView::default() };
            assert_eq!(Replaced::in_task(&task, has_all_input, keeps_jobs), expected, "{task:?}");
        }
    }

    #[test]
    fn a_finished_job_replaces_only_its_own_leftovers() {
        for (finished, failed, file, is_replaced) in [
            ("a.01.root.2", "a.02.root.2", "a.01.root", true),
            ("a.01.root.2", "a.02.root.2", "a.01.root.1800000001", true),
            ("a.01.root.2", "a.02.root.2", "a.02.root", false),
            ("a.01.root.2", "a.02.root.2", "a.02.root.3", false),
            ("a.01.root.2", "a.02.root.2", "a.03.root", false),
            ("a.01.2", "a.02.2", "a.01", true),
            ("a.01.2", "a.02.2", "a.02", false),
            ("a.2", "a.2", "a.01", false),
        ] {
            let mut names = Names::new(77, "own.77", false);
            names.add(finished, true);
            names.add(failed, false);
            assert_eq!(names.is_replaced(file, Replaced::OfFinishedJobs), is_replaced, "{file}");
            assert!(names.is_replaced(file, Replaced::All) && !names.is_replaced(file, Replaced::Nothing));
        }
    }

    #[test]
    fn a_reserved_name_is_the_tasks_own() {
        let mut names = Names::new(77, "all", true).reserved(true);
        names.add("a.01.2", true);
        assert_eq!(["a.01.3", "a.02"].map(|file| names.writer(file)), [ThisTask, Unknown]);
    }

    #[test]
    fn otherwise_only_the_task_id_proves_who_has_written_a_file() {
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
            names.add(output, true);
            assert_eq!(names.writer(file), writer, "{file} in {dataset}");
        }
    }
}
