//! The names of a task's outputs that do not contain its ID, and that another task could therefore write too.

use crate::job::body::{Body, TaskBody};
use crate::job::generate::Generator;
use crate::job::params::scope_and_name;
use crate::job::spec::{self, Role};
use crate::job::template::Template;
use crate::job::{merge, steps};
use moso_queue::records::plan::NameSeries;
use moso_queue::records::workflow::fingerprint;
use moso_rucio::FileName;
use std::collections::BTreeSet;
use std::ops::Range;

/// The number of jobs whose names are looked up in Rucio. Registration checks all names.
const SAMPLE_JOBS: u64 = 250;
/// Maximum number of series in a task's record.
const SERIES_MAX: usize = 64;

/// Positions that are spread evenly over these jobs, from the first to the last.
pub fn sample(jobs: Range<u32>) -> impl Iterator<Item = u32> {
    let (all, count) = (jobs.len() as u64, SAMPLE_JOBS.min(jobs.len() as u64));
    (0..count).map(move |nth| jobs.start + (nth * (all - 1)).checked_div(count - 1).unwrap_or(0) as u32)
}

fn fixed_names(step: &Generator<'_>, position: u32) -> Vec<FileName> {
    fixed_names_of(step, position, &["output", "log"])
}

/// The names of a job's files of these kinds that do not depend on the task's ID.
pub fn fixed_names_of(step: &Generator<'_>, position: u32, kinds: &[&str]) -> Vec<FileName> {
    let [mut one, other] = [1, 2].map(|task| {
        spec::files(&step.spec(task, position, 1, ""), kinds)
            .map(|file| (scope_and_name(&spec::text(file, "dataset")).0, spec::text(file, "lfn")))
            .filter(|(scope, name)| !scope.is_empty() && !name.is_empty() && !name.contains("regex|"))
            .collect::<Vec<_>>()
    });
    one.retain(|name| other.contains(name));
    one
}

/// The steps of a task, unless their names depend on input that is not known yet.
fn named_steps(work: &TaskBody) -> impl Iterator<Item = (Role, Body)> {
    let is_unknown =
        work.is_fed() && work.jobs.is_empty() && Template::parse(&work.params, work.role).names_need_input();
    steps::roles(&work.params).filter(move |_| !is_unknown).map(|role| (role, Body::Task(work.clone().of_step(role))))
}

/// The names of a sample of these work jobs. For a new task, also those of the first job of each other step.
pub fn sampled(work: &TaskBody, jobs: Range<u32>, is_new: bool) -> BTreeSet<FileName> {
    let mut names = BTreeSet::new();
    for (role, body) in named_steps(work).filter(|(role, _)| is_new || role.is_work()) {
        let (step, jobs) = (body.generator(), if role.is_work() { jobs.clone() } else { 0..1 });
        names.extend(
            sample(jobs).map(|position| fixed_names(&step, position)).take_while(|own| !own.is_empty()).flatten(),
        );
    }
    names
}

/// The series of names that a task writes.
pub fn series(work: &TaskBody) -> Vec<NameSeries> {
    let mut all = Vec::new();
    // Nothing can be predicted from the numbers in the names of inputs, so both jobs get the same files.
    let mut work = work.clone();
    work.jobs.extend(work.jobs.get(&0).map(|first| (1, first.clone())));
    for (role, body) in named_steps(&work) {
        let jobs_per_name = match role {
            Role::Build => u32::MAX,
            Role::Merge if !merge::is_sliced(&work) => merge::share(&work.params),
            _ => 1,
        };
        let step = body.generator();
        let names = fixed_names(&step, 0).into_iter().zip(fixed_names(&step, 1));
        all.extend(names.map(|((scope, first), (_, second))| series_of(&scope, &first, &second, jobs_per_name)));
    }
    all.truncate(SERIES_MAX);
    all
}

/// Compares names instead of templates, so that it does not matter which placeholder a task uses for its number.
fn series_of(scope: &str, first: &str, second: &str, jobs_per_name: u32) -> NameSeries {
    let [own, next] =
        [first, second].map(|name| name.as_bytes().chunk_by(|a, b| a.is_ascii_digit() == b.is_ascii_digit()));
    let number = |run: &[u8]| str::from_utf8(run).ok()?.parse::<i64>().ok();
    let (mut pattern, mut serial) = (format!("{scope}:").into_bytes(), None);
    for (own, next) in own.zip(next.chain(std::iter::repeat(&[][..]))) {
        match number(own).zip(number(next)).filter(|(own, next)| own != next) {
            Some((own, next)) => {
                // Further numbers are described by how they depend on the first one.
                let (first, step) = *serial.get_or_insert((own, next - own));
                let constant = i128::from(own) * i128::from(step) - i128::from(first) * i128::from(next - own);
                pattern.extend(format!("#{constant}").bytes());
            }
            None => pattern.extend(own),
        }
    }
    let (first, step) = serial.unwrap_or_default();
    NameSeries { pattern: fingerprint(&pattern), first, step, jobs_per_name }
}
