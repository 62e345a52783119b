//! Cuts the unsuccessful jobs of an ended task into smaller ones, and excludes input that cannot be processed.
//!
//! One extension does both. Its jobs are closed, and the ordinary retry that follows starts those that are not
//! excluded. A repeat finds nothing left to cut, and only retries.

use crate::error::{Error, Result, refuse};
use crate::location::Location;
use crate::manifest::{self, Manifest};
use crate::split::{Jobs, SplitRule};
use crate::{check, locality, sites, steps};
use futures::TryStreamExt as _;
use moso_client::v1::{DroppedJobs, ExtendRequest, InputSizes, Positions, Selector, TaskView};
use moso_client::{Client, StagedCommand};
use moso_proto::object::kind::QUEUE;
use moso_proto::step::Role;
use moso_proto::{JobState, pilot};
use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::sync::Arc;

/// What a retry does with unsuccessful jobs other than running them as they are.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Cut {
    pub files_per_job: Option<u32>,
    pub excluded_files: Vec<String>,
    pub excludes_failed: bool,
    pub includes_excluded: bool,
}

/// The work jobs that have ended without success, by their positions.
#[derive(Clone, Debug, Default, PartialEq)]
struct Unsuccessful {
    /// Those that a retry would run.
    open: BTreeSet<u32>,
    replaced: BTreeSet<u32>,
    excluded: BTreeSet<u32>,
}

impl Unsuccessful {
    async fn of(client: &Client, task: &TaskView) -> Result<Unsuccessful> {
        // Jobs that were closed before they ran have no record, so those of an ended task are found by elimination.
        let has_ended = task.ended_ms > 0;
        let states = JobState::ALL.into_iter().filter(|state| state.is_final());
        let states = states.filter(|state| (*state == JobState::Finished) == has_ended).map(|state| state.to_string());
        let selector = Selector { tasks: vec![task.task_id], states: states.collect(), ..Selector::default() };
        let listed: BTreeSet<u32> = client
            .stream_jobs(selector)
            .try_filter_map(async |job| Ok((job.step == Role::Work.name()).then_some(job.index)))
            .try_collect()
            .await?;
        let finished = task.counts.iter().find(|count| count.state == JobState::Finished.name());
        if has_ended && listed.len() < finished.map_or(0, |count| count.jobs as usize) {
            refuse!("cannot list all finished jobs of task {}, which may have been retried: try again", task.task_id);
        }
        let set = |ranges: &[Positions]| BTreeSet::from_iter(ranges.iter().flat_map(Positions::range));
        let (replaced, excluded) = (set(&task.replaced), set(&task.excluded));
        let is_open = |at: &u32| listed.contains(at) != has_ended && !replaced.contains(at) && !excluded.contains(at);
        Ok(Unsuccessful { open: (0..task.jobs).filter(is_open).collect(), replaced, excluded })
    }
}

impl Cut {
    fn names_files(&self) -> bool {
        self.files_per_job.is_some() || !self.excluded_files.is_empty()
    }

    /// Does nothing if the task's jobs are as wanted already. `overwrites`: the retry lets outputs replace other files.
    pub async fn apply(&self, client: &Client, id: u64, overwrites: bool) -> Result<()> {
        if *self == Cut::default() {
            return Ok(());
        }
        let task = client.task(id).await?;
        self.check(&task)?;
        let manifest = if self.names_files() { Some(manifest_of(client, &task).await?) } else { None };
        let mut jobs = Jobs::default();
        if let Some(manifest) = &manifest {
            jobs = manifest.jobs().await?;
        }
        let before = Unsuccessful::of(client, &task).await?;
        let after = self.plan(&task, &mut jobs, before.clone())?;
        if after == before {
            return Ok(());
        }
        if task.ended_ms == 0 {
            refuse!(
                "cannot split or exclude jobs before task {id} has ended: run `moso wait {id}` or `moso kill {id}`"
            );
        }
        if after.replaced.len() + after.excluded.len() == task.jobs.max(jobs.count) as usize {
            refuse!("no job of task {id} has finished, so nothing would be left: correct the task, and retry it");
        }
        let (replaced, excluded) = (ranges(&after.replaced), ranges(&after.excluded));
        let dropped = Some(DroppedJobs { ended_ms: task.ended_ms, replaced, excluded });
        let added = match manifest.filter(|_| jobs.count > task.jobs) {
            Some(manifest) => Box::pin(extension(client, &task, &manifest, jobs, overwrites)).await?,
            None => ExtendRequest::default(),
        };
        client.extend(ExtendRequest { task_id: id, from: task.jobs, dropped, ..added }).await?;
        Ok(())
    }

    fn check(&self, task: &TaskView) -> Result<()> {
        self.files_per_job.into_iter().try_for_each(|files| SplitRule::files(files).check())?;
        let id = task.task_id;
        Err(Error::Invalid(match task.parent {
            _ if self.excludes_failed && (self.files_per_job.is_some() || self.includes_excluded) => {
                "failed jobs cannot be both excluded and run again: retry them first, and then exclude the rest".into()
            }
            _ if task.body_type == pilot::BODY_TYPE => {
                format!(
                    "task {id} was submitted with a PanDA client: use `pbook retry --nFilesPerJob` to split its jobs"
                )
            }
            _ if task.steps.is_empty() => {
                format!("task {id} has no input files or outputs, so there is nothing to split or exclude")
            }
            parent @ 1.. if self.names_files() => format!(
                "the jobs of task {id} read outputs of task {parent}, and can only be excluded as a whole: use \
                 --exclude-failed"
            ),
            _ => return Ok(()),
        }))
    }

    /// Adds the pieces to `jobs`, and returns what becomes of all unsuccessful jobs.
    fn plan(&self, task: &TaskView, jobs: &mut Jobs, mut all: Unsuccessful) -> Result<Unsuccessful> {
        if self.includes_excluded {
            all.open.append(&mut all.excluded);
        }
        let unwanted = self.unwanted(task, jobs, &all)?;
        let size = self.files_per_job.map_or(usize::MAX, |files| files as usize);
        for index in std::mem::take(&mut all.open) {
            let is_unwanted: Vec<bool> = jobs.files(index).iter().map(|file| unwanted.contains(&file.path)).collect();
            // The files of a piece follow each other, which keeps their order in a merge and their events' numbers.
            let pieces: Vec<&[bool]> = is_unwanted.chunk_by(|a, b| a == b).flat_map(|run| run.chunks(size)).collect();
            let mut put = |index, files: &[bool]| match self.excludes_failed || files.contains(&true) {
                true => all.excluded.insert(index),
                false => all.open.insert(index),
            };
            if pieces.len() < 2 || self.excludes_failed {
                put(index, &is_unwanted);
                continue;
            }
            let mut start = 0;
            for files in pieces {
                put(jobs.count, files);
                jobs.push_piece(index, start..start + files.len());
                start += files.len();
            }
            all.replaced.insert(index);
        }
        Ok(all)
    }

    /// The paths of the files to exclude. Refuses one that would still be in the result.
    fn unwanted(&self, task: &TaskView, jobs: &Jobs, all: &Unsuccessful) -> Result<HashSet<String>> {
        let id = task.task_id;
        let mut named = BTreeMap::<&str, BTreeSet<&str>>::new();
        let paths = self.excluded_files.iter().map(|word| Ok(word.parse::<Location>()?.to_string()));
        let paths = paths.collect::<Result<Vec<String>>>()?;
        let words: HashSet<&str> = self.excluded_files.iter().chain(&paths).map(String::as_str).collect();
        for input in &jobs.inputs {
            for word in [&*input.path, input.name()].into_iter().filter(|word| words.contains(word)) {
                named.entry(word).or_default().insert(&input.path);
            }
        }
        let mut unwanted = HashSet::new();
        for (word, path) in self.excluded_files.iter().zip(&paths) {
            match named.get(path.as_str()).or(named.get(word.as_str())) {
                Some(files) if files.len() == 1 => unwanted.extend(files.iter().map(|file| (*file).to_owned())),
                Some(files) => refuse!("{} inputs of task {id} are named {word}: specify the whole path", files.len()),
                None => refuse!("{word} is not an input of task {id}: `moso data ls {id}` lists them"),
            }
        }
        for index in jobs.writers(0).filter(|index| !all.open.contains(index) && !all.excluded.contains(index)) {
            if let Some(file) = jobs.files(index).iter().find(|file| unwanted.contains(&file.path)) {
                let (job, state) =
                    (task.first_job_id + u64::from(index), if task.ended_ms > 0 { "" } else { " or is still to end" });
                refuse!(
                    "cannot exclude {}, because its job {job} has finished{state}: only the input of unsuccessful jobs \
                     can be excluded",
                    file.path
                );
            }
        }
        Ok(unwanted)
    }
}

async fn manifest_of(client: &Client, task: &TaskView) -> Result<Manifest> {
    let manifest = if StagedCommand::is_body_type(&task.body_type) { Manifest::of(client, task).await? } else { None };
    manifest.filter(Manifest::has_inputs).ok_or_else(|| {
        Error::Invalid(format!(
            "task {} has no input files: to go on without its failed jobs, use --exclude-failed",
            task.task_id
        ))
    })
}

/// Checks the pieces like any new jobs, and stores the manifest that has them.
async fn extension(
    client: &Client,
    task: &TaskView,
    manifest: &Manifest,
    jobs: Jobs,
    overwrites: bool,
) -> Result<ExtendRequest> {
    let (jobs, first) = (Arc::new(jobs), task.jobs);
    let (mut body, replaces) = steps::work_body(client, task, None).await?;
    if body.manifest.as_ref().is_some_and(|name| !task.files.contains(name)) {
        refuse!("task {} was extended or changed while its jobs were being split: try again", task.task_id);
    }
    let mut retried = body.clone();
    retried.overwrites |= overwrites;
    check::work(&retried, &jobs, first, manifest.targets()).await?;
    let sites = sites::of(&client.find_objects(QUEUE).await?, &task.queue);
    let near = locality::near_of(&locality::prefer(&sites, (&jobs, first), None, false).await?);
    let inputs = Some(InputSizes::of_added(first, || jobs.copied(first))).filter(|sizes| sizes.largest_mib() > 0);
    let longer = manifest::write(&jobs, manifest.targets().clone(), manifest.source().cloned());
    body.manifest = Some(client.put_file(longer).await?.name);
    let files = body.manifest.iter().chain(&body.bundle).cloned().collect();
    Ok(ExtendRequest {
        jobs: jobs.count - first,
        body: body.encode(),
        replaces,
        files,
        inputs,
        near,
        ..ExtendRequest::default()
    })
}

fn ranges(positions: &BTreeSet<u32>) -> Vec<Positions> {
    let mut ranges: Vec<Positions> = Vec::new();
    for &at in positions {
        match ranges.last_mut().filter(|last| last.end == at) {
            Some(last) => last.end += 1,
            None => ranges.push(Positions { start: at, end: at + 1 }),
        }
    }
    ranges
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Input, Target};

    /// Two jobs with the files 0 to 4 and 5 to 9, of which the second has failed.
    fn failed(rule: SplitRule) -> (Jobs, Unsuccessful) {
        let mut jobs = Jobs::default();
        jobs.add((0..10).map(|n| Input::new(format!("/in/{n}"), 1)).collect(), rule).unwrap();
        (jobs, Unsuccessful { open: [1].into(), ..Unsuccessful::default() })
    }

    fn plan(cut: &Cut, jobs: &mut Jobs, all: Unsuccessful) -> Result<Unsuccessful> {
        cut.plan(&TaskView { ended_ms: 1, ..TaskView::default() }, jobs, all)
    }

    fn excluding(file: &str) -> Cut {
        Cut { excluded_files: vec![file.into()], ..Cut::default() }
    }

    #[test]
    fn pieces_have_each_file_once_in_its_place_and_a_repeat_changes_nothing() {
        let (mut jobs, all) = failed(SplitRule::files(5));
        let all = plan(&excluding("7"), &mut jobs, all).unwrap();
        assert_eq!(all, Unsuccessful { open: [2, 4].into(), replaced: [1].into(), excluded: [3].into() });
        let cut = Cut { files_per_job: Some(1), ..excluding("file:/in/7") };
        let all = plan(&cut, &mut jobs, all).unwrap();
        assert_eq!(plan(&cut, &mut jobs, all.clone()).unwrap(), all);
        assert_eq!((&all.replaced, ranges(&all.replaced).len()), (&jobs.pieces.replaced, 2));

        let mut order: Vec<u32> = jobs.writers(0).collect();
        order.sort_by_key(|index| jobs.pieces.origins.get(index).copied().unwrap_or((*index, 0)));
        let read: String = order.iter().flat_map(|index| jobs.files(*index)).map(Input::name).collect();
        assert_eq!(read, "0123456789");
        Target::parse("/out", true).unwrap().check_names(&jobs).unwrap();

        let back = plan(&Cut { includes_excluded: true, ..Cut::default() }, &mut jobs, all).unwrap();
        assert_eq!((back.open, back.excluded), ([3, 5, 6, 7, 8].into(), [].into()));
    }

    #[test]
    fn pieces_keep_the_numbers_of_their_events_and_later_files_continue_them() {
        let rule = SplitRule::events(50, 10);
        let (mut jobs, _) = failed(rule);
        plan(&excluding("1"), &mut jobs, Unsuccessful { open: [0].into(), ..Unsuccessful::default() }).unwrap();
        jobs.add(vec![Input::new("/in/new", 1)], rule).unwrap();
        let events: Vec<_> = jobs.events[2..].iter().map(|job| (job.first, job.count)).collect();
        assert_eq!(events, [(1, 10), (11, 10), (21, 30), (101, 10)]);
    }

    #[test]
    fn only_a_known_file_without_a_result_is_excluded() {
        for (file, why) in [("/in/3", "has finished"), ("/other/7", "not an input"), ("9", "the whole path")] {
            let (mut jobs, all) = failed(SplitRule::files(5));
            jobs.push(&[Input::new("/more/9", 1)], None);
            assert!(plan(&excluding(file), &mut jobs, all).unwrap_err().to_string().contains(why), "{file}");
        }
    }
}
