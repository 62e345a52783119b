//! Splits what a source has delivered, checks the resulting jobs, and tells the owner what is unexpected about them.

use super::files::{self, LUMI_BLOCK, description};
use super::{names, rule};
use crate::http::reply::Refusal;
use crate::job::body::TaskBody;
use crate::job::needs::{self, Defaults};
use crate::job::params::{self, Item, Reasons, TaskParams, name_of};
use crate::job::select::CANNOT_SKIP;
use crate::job::template::{self, Template};
use moso_proto::v1;
use moso_queue::base::limits::ARRAY_JOBS_MAX;
use moso_queue::leader::feeding::{Delivery, FeedState, Obstacle, Turn, secondary_bytes};
use moso_queue::records::plan::InputSizes;
use moso_queue::records::plan::feed::{InputFile, JobSlice, List, Lists, SourceState};

/// Splits the files. Afterwards the body has the files of the jobs that checks look at.
pub fn split(
    body: &mut TaskBody,
    state: &FeedState,
    unsplit: Vec<InputFile>,
    delivery: Delivery,
    defaults: &Defaults,
) -> Result<Turn, Refusal> {
    let rule = rule::of(body, defaults.input_bytes);
    let limits_size = rule.limits.bytes.is_some() && rule.limits.range_events.is_none();
    if limits_size && TaskParams::of(&body.params).n_gb_per_job.0.is_some() {
        check_sizes(&delivery.files)?;
    }
    let mut turn = rule.turn(state, unsplit, delivery);
    let bytes: Vec<_> =
        turn.slices.iter().map(|slice| copied_bytes(body, &turn.commit.lists, slice, turn.files_of(slice))).collect();
    if bytes.iter().any(|&bytes| bytes > 0) {
        let output = needs::output_bytes(body);
        let bytes = || bytes.iter().map(|bytes| bytes.saturating_add(output));
        let sizes =
            if state.jobs == 0 { v1::InputSizes::of(bytes) } else { v1::InputSizes::of_added(state.jobs, bytes) };
        turn.commit.lists.largest.input_mib = state.feed.lists.largest.input_mib.max(sizes.largest_mib());
        turn.commit.sizes =
            Some(InputSizes { usual_mib: sizes.usual_mib, larger: sizes.jobs.into_iter().zip(sizes.mib).collect() });
    }
    body.largest = turn.commit.lists.largest;
    turn.commit.expected_s = needs::of(body, defaults).expected_s;
    load_sample(body, &turn);
    let mut reasons = Reasons::default();
    let shares_files = rule::has_primary(&body.params) && turn.slices.iter().any(|slice| slice.skip > 0);
    reasons.extend((shares_files && !TaskParams::of(&body.params).can_skip_events()).then(|| CANNOT_SKIP.to_owned()));
    reasons.extend(template::check(body, state.jobs + turn.commit.jobs));
    reasons.finish().map(|()| turn)
}

pub fn check_sizes(files: &[InputFile]) -> Result<(), Refusal> {
    match files.iter().all(|file| file.bytes.is_some()) {
        true => Ok(()),
        false => {
            Err(Refusal::new("nGBPerJob: moso does not know the sizes of explicitly listed files: use --nFilesPerJob"))
        }
    }
}

/// The input that a job's pilot copies. The payload itself opens the files of a `pfnList`.
pub fn copied_bytes(body: &TaskBody, lists: &Lists, slice: &JobSlice, files: &[InputFile]) -> u64 {
    let files = if body.params.get("pfnList").is_some_and(params::is_set) { &[] } else { files };
    files.iter().filter_map(|file| file.bytes).fold(secondary_bytes(&lists.supplies, slice), u64::saturating_add)
}

/// Gives the body the files of one of the turn's jobs.
pub fn load(body: &mut TaskBody, turn: &Turn, position: u32) {
    let (primary, base) = turn.files();
    let row = |list, n: u32| match list {
        List::Primary => primary.get((n - base) as usize),
        List::Secondary => turn.secondary.get((n - turn.commit.lists.secondary().start) as usize),
    };
    if let Some(slice) = turn.slices.get((position - turn.first_job) as usize) {
        body.jobs.insert(position, files::of_job(body, slice.clone(), row));
    }
}

fn load_sample(body: &mut TaskBody, turn: &Turn) {
    let (template, jobs) =
        (Template::parse(&body.params, body.role), turn.first_job..turn.first_job + turn.commit.jobs);
    load(body, turn, jobs.start);
    if template.names_need_input() {
        let middle = |file| template.middle_name.of(Some(&description(file)));
        let first = turn.slices.first().map(|slice| middle(&turn.files_of(slice)[0]));
        let differs = |slice| turn.files_of(slice).iter().any(|file| Some(middle(file)) != first);
        let other = jobs.clone().zip(&turn.slices).find(|(_, slice)| differs(slice)).map(|(position, _)| position);
        names::sample(jobs.clone()).chain(other).for_each(|position| load(body, turn, position));
    }
}

/// Says why a task cannot get more than so many jobs.
pub fn obstacle_text(body: &TaskBody, obstacle: &Obstacle, jobs: u32) -> String {
    match obstacle {
        Obstacle::NoJobIds if jobs >= ARRAY_JOBS_MAX => {
            format!("the task has too many jobs: at most {ARRAY_JOBS_MAX} are allowed")
        }
        Obstacle::NoJobIds => {
            format!("the task has IDs for only {jobs} jobs: submit a new task for the remaining input")
        }
        Obstacle::Shortage(supply) => {
            let dataset =
                params::input_items(&body.params).1.nth(supply.input.into()).map(Item::of).unwrap_or_default().dataset;
            format!(
                "the secondary dataset {dataset} has {} files, which are enough for only {jobs} job(s): use fewer files \
                 per job, or allow files to be reused (reuseSecOnDemand or reusable)",
                supply.files.len()
            )
        }
    }
}

/// Says why the job with this slice cannot run, if the events of its file are unknown.
pub fn missing_count(body: &TaskBody, slice: &JobSlice, file: impl FnOnce() -> String) -> Option<String> {
    let limits = slice.events.is_none().then(|| rule::of(body, 0).limits).filter(|limits| limits.needs_counts())?;
    Some(format!(
        "{}: moso does not know how many events the input file {} has: specify nEventsPerFile (--nEventsPerFile), or \
         write NAME^EVENTS in the list of files",
        if limits.range_events.is_some() { "nEventsPerJob" } else { "nEvents" },
        file()
    ))
}

/// Refuses a turn that would not process all its files. This is for requests whose caller can still correct them.
pub fn check_whole(body: &TaskBody, turn: &Turn) -> Result<(), Refusal> {
    let mut reasons = Reasons::default();
    let uncounted = turn.slices.iter().find(|slice| slice.events.is_none());
    reasons.extend(
        uncounted.and_then(|slice| missing_count(body, slice, || name_of(&description(&turn.files_of(slice)[0])))),
    );
    reasons
        .extend(turn.obstacle.iter().map(|obstacle| obstacle_text(body, obstacle, turn.first_job + turn.commit.jobs)));
    reasons.finish()
}

/// Tells the owner where the turn's jobs differ from what the parameters suggest.
pub fn notes(body: &TaskBody, turn: &Turn, defaults: &Defaults) -> Vec<String> {
    let (task, lists, mut notes) = (TaskParams::of(&body.params), &turn.commit.lists, Vec::new());
    if lists.shares_secondary {
        notes.push(
            "jobs that read the same input file get the same secondary files, because there are too few for each job"
                .to_owned(),
        );
    }
    let used = || turn.slices.iter().flat_map(|slice| turn.files_of(slice));
    notes.extend(needs::size_note(lists.largest.input_mib, defaults, || {
        used().max_by_key(|file| file.bytes).map(description)
    }));
    if !rule::has_primary(&body.params) {
        return notes;
    }
    let (by_events, total) = (rule::range_events(&task).is_some(), lists.next.events);
    let has_files_left =
        turn.commit.source == SourceState::Enough && task.n_files.is_none_or(|max| u64::from(lists.next.file) < max);
    if let Some(asked) = task.n_events.filter(|&asked| total < asked && has_files_left) {
        notes.push(format!(
            "the jobs will process {total} events, because the next range of events would pass nEvents ({asked})"
        ));
    }
    if !by_events && task.n_events_per_job.is_some() {
        let text = "nEventsPerJob has no effect, because nFilesPerJob gives whole files to the jobs: remove \
                    nFilesPerJob to split by events";
        notes.push(text.to_owned());
    }
    let first = used().next().map(description);
    if let Some(file) = first.filter(|file| (task.respect_lb || task.order_by_lb) && file[LUMI_BLOCK].is_null()) {
        notes.push(format!("{} has no {LUMI_BLOCK}: all such files count as one luminosity block", name_of(&file)));
    }
    if by_events && rule::declared_events(&task).is_some() {
        notes.extend(turn.new_files().iter().find_map(miscounted));
    }
    notes
}

fn miscounted(file: &InputFile) -> Option<String> {
    let (assumed, file) = (file.events?, description(file));
    let real = file["events"].as_u64().filter(|&real| real != assumed)?;
    Some(format!(
        "{} has {real} events, but is split as if it had {assumed}, so events may be lost or repeated: remove \
         nEventsPerFile and nEventsPerInputFile to use the real numbers",
        name_of(&file)
    ))
}
