//! `moso job`, `moso jobs`, `moso explain`.

use super::partial::Partial;
use crate::cli::exit::Usage;
use crate::cli::output::{Output, Table, say};
use crate::cli::{array_index, input, last};
use crate::format::job::{details, history, last_change, memory, outcome, reason, to_json};
use crate::format::panda;
use crate::format::payload::Payload;
use crate::format::task::awaited_outputs;
use crate::format::{indices, states, terminal, text};
use anyhow::Result;
use bytes::Bytes;
use clap::builder::NonEmptyStringValueParser;
use clap::{ArgAction, Args};
use futures::{StreamExt as _, TryStreamExt as _};
use moso_client::{Client, Code};
use moso_data::JobFiles;
use moso_data::outputs::Outputs;
use moso_overview::names;
use moso_proto::v1::{Attempt, Explanation, JobView, ListRequest, Selector, TaskView, WaitCause};
use moso_proto::{JobStage, JobState, ListOrder};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::Duration;

/// Lines of a failed job's output that are shown with its task.
const FAILURE_LINES: usize = 5;
/// Maximum number of input files that are shown with a job.
const FILES: usize = 10;
/// Number of tasks in which another spelling of a name is looked for.
const SPELLINGS: u32 = 200;
/// Maximum number of tasks that are read to rule out that a list lacks jobs. More would delay the list noticeably.
const TASKS_CHECKED: u32 = 1_000;

#[derive(Debug, Args)]
pub struct Job {
    /// Job ID, TASK:INDEX such as scan:3, or `last` for the last job that you submitted from this shell.
    #[arg(value_parser = array_index::parse)]
    id: last::Named,
    /// Also print the job's body (its command or other payload).
    #[arg(long)]
    body: bool,
}

impl Job {
    pub async fn run(self, client: &Client, out: &Output) -> Result<()> {
        let last::Named::Ids(ids) = array_index::resolve(client, self.id).await? else {
            return Err(Usage("that is the name of a task: append the job's index, such as :0".into()).into());
        };
        let job = find(client, *ids.start(), self.body).await?;
        let (files, mut json) = (files_of(client, &job).await, to_json(&job));
        if let Some(files) = &files {
            json["files"] = json!(files);
        }
        let mut lines = files.map(|files| crate::format::job::files(&files, FILES)).unwrap_or_default();
        let panda_files = panda::job_files(client, &job, 0).await;
        if !panda_files.is_empty() {
            json["panda_files"] = json!(panda_files.iter().map(panda::FileRow::from).collect::<Vec<_>>());
            lines = panda::job_lines(&panda_files, FILES);
        }
        if let Some((_, index)) = indices::of(client, std::slice::from_ref(&job)).await.pop_first() {
            json["array_index"] = json!(index);
            lines.insert(0, ("index", index));
        }
        let mut shown = show(&job, &lines);
        if let Some(typed) = Payload::of(client, &job).await {
            shown = format!("{}\n\n{}", shown.trim_end(), typed.details());
            json["typed"] = json!(typed);
        }
        out.show(&json, |_| shown)
    }
}

/// `None`: the job has no files, or they are another user's, or the cluster has forgotten them.
pub async fn files_of(client: &Client, job: &JobView) -> Option<JobFiles> {
    // The audit log would record the attempt.
    if client.user().is_some_and(|user| user != job.owner) {
        return None;
    }
    JobFiles::of(client, &client.task(job.task_id).await.ok()?, job.job_id).await.ok()?
}

/// The payload and value of a task that consists of one typed job.
pub async fn payload_of(client: &Client, task: &TaskView) -> Option<Payload> {
    if task.jobs != 1 || !Payload::is_kind(&task.body_type) {
        return None;
    }
    Payload::of(client, &client.job(task.first_job_id).await.ok()?).await
}

/// The job with an id that a user has typed.
pub async fn find(client: &Client, id: u64, body: bool) -> Result<JobView> {
    let id = last::job(client, id)?;
    match if body { client.job_with_body(id).await } else { client.job(id).await } {
        Ok(job) => Ok(job),
        Err(error) => Err(names::no_job(client, id, error).await.into()),
    }
}

/// Refuses a selector that has matched nothing because a number in it is of the wrong kind or unknown.
pub async fn check_numbers(client: &Client, selector: &Selector) -> Result<()> {
    if let [task] = selector.tasks[..] {
        names::task(client, task).await?;
    }
    if let [job] = selector.jobs[..] {
        find(client, job, false).await?;
    }
    if !selector.batch_job.is_empty() {
        let batch_job = selector.batch_job.clone();
        if client.stream_jobs(Selector { batch_job, ..Selector::default() }).try_next().await?.is_none() {
            let message = format!("found no moso jobs that ran in the batch job {:?}", selector.batch_job);
            return Err(moso_client::Error::Refused { code: Code::NotFound, message }.into());
        }
    }
    warn_of_case(client, selector).await;
    Ok(())
}

/// Says if a name that has matched nothing is that of a newer task in another letter case.
pub async fn warn_of_case(client: &Client, selector: &Selector) {
    if [&selector.owner, &selector.group, &selector.label].iter().all(|name| name.is_empty()) {
        return;
    }
    let (tasks, _) = client.newest_tasks(Selector::default(), SPELLINGS).await.unwrap_or_default();
    let names = tasks.iter().flat_map(|task| {
        [(&selector.owner, &task.owner), (&selector.group, &task.group), (&selector.label, &task.label)]
    });
    if let Some((given, known)) =
        names.into_iter().find(|(given, known)| given != known && given.to_lowercase() == known.to_lowercase())
    {
        say(format!(
            "nothing matches {given:?} (did you mean {known:?}?): user, group and label names are case-sensitive"
        ));
    }
}

/// Selects jobs; a job must match all specified filters.
#[derive(Clone, Debug, Default, Args)]
pub struct Filter {
    /// Job IDs, separated by commas, or ranges such as 5-9, or `last`.
    #[arg(long = "job", value_delimiter = ',', value_parser = input::ids, value_name = "ID")]
    pub jobs: Vec<RangeInclusive<u64>>,
    /// Comma-separated task IDs, names or ID ranges, or `last` for the last task that you submitted from this shell.
    #[arg(long = "task", value_delimiter = ',', value_parser = input::tasks, value_name = "TASK")]
    pub tasks: Vec<last::Named>,
    /// Job states, separated by commas: scheduled, retrying, waiting, held, ready, running, finished, failed, cancelled or
    /// closed. `deferred` stands for the first four.
    #[arg(long = "state", value_delimiter = ',', value_parser = states::word, value_name = "STATE")]
    pub states: Vec<String>,
    /// Only jobs in this queue, or submitted to this list of queues.
    #[arg(long)]
    pub queue: Option<String>,
    /// Only jobs of this owner.
    #[arg(long)]
    pub owner: Option<String>,
    /// Only jobs of this group.
    #[arg(long)]
    pub group: Option<String>,
    /// Only jobs of this share.
    #[arg(long)]
    pub share: Option<String>,
    /// Only jobs with this label.
    #[arg(long)]
    pub label: Option<String>,
    /// Only jobs of this kind (body type).
    #[arg(long, value_parser = NonEmptyStringValueParser::new())]
    pub kind: Option<String>,
    /// Only failed jobs of this group, as `moso jobs --by-failure` names it.
    #[arg(long, value_parser = NonEmptyStringValueParser::new(), value_name = "TEXT")]
    pub failure: Option<String>,
    /// Only jobs that ended with this exit code or error code.
    #[arg(long, value_name = "CODE", allow_negative_numbers = true)]
    pub error: Option<i32>,
    /// Only jobs that ended within this time, such as 2h.
    #[arg(long, value_parser = input::offset, value_name = "TIME")]
    pub since: Option<Duration>,
    /// Only jobs that ended longer ago than this.
    #[arg(long, value_parser = input::offset, value_name = "TIME")]
    pub before: Option<Duration>,
    /// Only jobs that PanDA pilots ran in this batch job. Specify a batch ID, or a Harvester worker such as
    /// CERN_central_A/812.
    #[arg(long, value_parser = batch_job, value_name = "ID")]
    pub batch_job: Option<String>,
}

/// An empty name would select all jobs.
fn batch_job(text: &str) -> Result<String, &'static str> {
    Some(text.trim().to_owned()).filter(|name| !name.is_empty()).ok_or("the name is empty")
}

impl Filter {
    /// An empty name, such as that from an unset shell variable, matches all jobs.
    fn refuse_empty_names(&self) -> Result<(), Usage> {
        let names = [
            ("queue", &self.queue),
            ("owner", &self.owner),
            ("group", &self.group),
            ("share", &self.share),
            ("label", &self.label),
        ];
        match names.into_iter().find(|(_, name)| name.as_ref().is_some_and(|name| name.trim().is_empty())) {
            Some((option, _)) => Err(Usage(format!("--{option} is empty: specify a name, or leave the option out"))),
            None => Ok(()),
        }
    }

    /// `changes`: the jobs are to be acted on, so a name must leave no doubt.
    pub async fn selector(&self, client: &Client, changes: bool) -> Result<Selector> {
        if changes {
            self.refuse_empty_names()?;
        }
        let mut jobs: Vec<u64> =
            self.jobs.iter().cloned().flatten().map(|id| last::job_for(client, id, changes)).collect::<Result<_>>()?;
        let (mut tasks, mut has_indices) = (Vec::new(), false);
        for named in &self.tasks {
            if let Some(found) = array_index::jobs(client, named, changes).await? {
                jobs.extend(found);
                has_indices = true;
                continue;
            }
            match named {
                last::Named::Name(_) if !changes => tasks.push(named.to_read(client).await?),
                last::Named::Ids(ids) if !changes && *ids.start() == last::LAST => {
                    tasks.push(named.to_read(client).await?)
                }
                _ => tasks.extend(named.to_change(client).await?),
            }
        }
        if has_indices && !tasks.is_empty() {
            return Err(
                Usage("specify either whole tasks or jobs, each of them as TASK:INDEX: scan:3,scan:5".into()).into()
            );
        }
        let [ended_from_ms, ended_before_ms] = [self.since, self.before]
            .map(|ago| ago.map_or(0, |ago| text::now_ms().saturating_sub(ago.as_millis() as u64).max(1)));
        Ok(Selector {
            jobs,
            tasks,
            queue: names::queue(client, self.queue.as_deref().unwrap_or_default()).await,
            states: states::to_select(&self.states).map_err(Usage)?,
            owner: self.owner.clone().unwrap_or_default(),
            group: self.group.clone().unwrap_or_default(),
            share: self.share.clone().unwrap_or_default(),
            label: self.label.clone().unwrap_or_default(),
            kind: self.kind.clone().unwrap_or_default(),
            failure: self.failure.clone().unwrap_or_default(),
            error: self.error,
            ended_from_ms,
            ended_before_ms,
            batch_job: self.batch_job.clone().unwrap_or_default(),
            ..Selector::default()
        })
    }
}

#[derive(Debug, Args)]
pub struct Jobs {
    #[command(flatten)]
    filter: Filter,
    /// List at most this many jobs. Default: 100, or no limit with --count.
    #[arg(long)]
    limit: Option<u32>,
    /// Count the matching jobs by state instead of listing them.
    #[arg(long, action = ArgAction::SetTrue)]
    count: bool,
    /// Count the matching failed jobs by their error instead of listing them.
    #[arg(long, conflicts_with_all = ["count", "partial"])]
    by_failure: bool,
    #[command(flatten)]
    partial: Partial,
}

impl Jobs {
    pub async fn run(self, client: &Client, out: &Output) -> Result<()> {
        self.partial.run(client, async |client| self.list(client, out).await).await
    }

    async fn list(self, client: &Client, out: &Output) -> Result<()> {
        let selector = self.filter.selector(client, false).await?;
        if self.by_failure {
            return crate::cli::kinds::failures(client, selector, self.limit.unwrap_or(100), out).await;
        }
        states::left_out(&selector).into_iter().for_each(say);
        if self.count {
            return self.count(client, selector, out).await;
        }
        let limit = self.limit.unwrap_or(100);
        let found = client.stream_jobs(selector.clone());
        let mut jobs: Vec<JobView> = found.take(limit as usize + 1).try_collect().await?;
        if jobs.is_empty() {
            check_numbers(client, &selector).await?;
        }
        let more = jobs.len() > limit as usize;
        if !more {
            let listed = jobs.iter().filter(|job| states::may_be_unstarted(&job.state)).count();
            note_unstarted(client, selector, listed as u64).await;
        }
        jobs.truncate(limit as usize);
        let indices = indices::of(client, &jobs).await;
        let mut rows: Vec<_> = jobs.iter().map(to_json).collect();
        for (row, index) in rows.iter_mut().zip(&jobs).filter_map(|(row, job)| Some((row, indices.get(&job.job_id)?))) {
            row["array_index"] = json!(index);
        }
        out.show(&rows, |_| {
            let mut table = Table::new([
                "JOB", "TASK", "STATE", "QUEUE", "OWNER", "PRIO", "TRY", "SINCE", "WORKER", "STEP", "INDEX", "KIND",
                "REASON",
            ]);
            for job in &jobs {
                table.row([
                    &job.job_id,
                    &job.task_id,
                    &job.state,
                    &job.queue,
                    &job.owner,
                    &job.priority,
                    &format!("{}/{}", job.attempt, job.max_attempts),
                    &text::time(last_change(job)),
                    &job.worker,
                    &job.step,
                    &indices.get(&job.job_id).map_or("", String::as_str),
                    &if Payload::is_kind(&job.body_type) { &job.body_type[..] } else { "" },
                    &reason(job),
                ]);
            }
            table.without_empty("STEP").without_empty("INDEX").without_empty("KIND").render()
        })?;
        match more {
            true => out.cut(format!("… and more: raise --limit (currently {limit})")),
            false => Ok(()),
        }
    }

    async fn count(&self, client: &Client, selector: Selector, out: &Output) -> Result<()> {
        let mut counts: BTreeMap<(JobStage, &str), u64> = BTreeMap::new();
        // Counters know no limit, and need all shards.
        let (stages, others) = match self.limit.is_some() || self.partial.is_set() {
            true => (BTreeMap::new(), Some(selector.clone())),
            false => client.count_stages(selector.clone()).await?,
        };
        counts.extend(stages.into_iter().map(|(stage, jobs)| ((stage, stage.name()), jobs)));
        let has_all_phases = selector.states.is_empty() || selector.states.iter().any(|word| word == "running");
        let mut jobs = futures::stream::iter(others).flat_map(|others| client.stream_jobs(others));
        let mut counted = jobs.by_ref().take(self.limit.map_or(usize::MAX, |limit| limit as usize));
        while let Some(job) = counted.try_next().await? {
            let state: JobState = job.state.parse()?;
            let stage = JobStage::of(state, job.attempt);
            let word = if state.is_leased() && !has_all_phases { state.name() } else { stage.name() };
            *counts.entry((stage, word)).or_default() += 1;
        }
        if counts.is_empty() {
            check_numbers(client, &selector).await?;
        }
        let more = self.limit.is_some() && jobs.try_next().await?.is_some();
        if !more {
            let listed: u64 =
                counts.iter().filter(|((_, word), _)| states::may_be_unstarted(word)).map(|(_, jobs)| jobs).sum();
            note_unstarted(client, selector, listed).await;
        }
        let rows: Vec<_> = counts.iter().map(|((_, word), jobs)| json!({ "state": word, "jobs": jobs })).collect();
        out.show(&rows, |_| {
            let mut table = Table::new(["STATE", "JOBS"]);
            counts.iter().for_each(|((_, word), jobs)| table.row([word, jobs]));
            table.render()
        })?;
        match more {
            true => out.cut("… and more: raise --limit"),
            false => Ok(()),
        }
    }
}

/// Prints a note unless the `listed` cancelled and closed jobs are all that the matching tasks have.
async fn note_unstarted(client: &Client, selector: Selector, listed: u64) {
    if !selector.failure.is_empty()
        || selector.has_ending()
        || !selector.batch_job.is_empty()
        || !selector.tasks.is_empty()
        || !selector.jobs.is_empty()
        || !selector.states.is_empty()
    {
        return;
    }
    let Ok((tasks, false)) = client.newest_tasks(selector, TASKS_CHECKED).await else {
        return say(states::UNSTARTED);
    };
    let plain = tasks.iter().filter(|task| task.steps.is_empty()).flat_map(|task| &task.counts);
    let counts = plain.chain(tasks.iter().flat_map(|task| &task.steps).flat_map(|step| &step.counts));
    let expected: u64 =
        counts.filter(|count| states::may_be_unstarted(&count.state)).map(|count| u64::from(count.jobs)).sum();
    if expected > listed {
        say(states::UNSTARTED);
    }
}

#[derive(Debug, Args)]
pub struct Explain {
    /// Job ID, TASK:INDEX or `last`. With a task ID or name, explains the task's first waiting job.
    #[arg(value_parser = input::task)]
    id: last::Named,
}

impl Explain {
    pub async fn run(mut self, client: &Client, out: &Output) -> Result<()> {
        self.id = array_index::resolve(client, self.id).await?;
        let id = match &self.id {
            last::Named::Ids(ids) => last::job(client, *ids.start())?,
            named => named.to_read(client).await?,
        };
        let explanation = match client.explain(id).await {
            Err(error) if error.code() == Some(Code::NotFound) => {
                let task = if matches!(self.id, last::Named::Name(_)) { id } else { self.id.to_read(client).await? };
                let Ok(task) = client.task(task).await else { return Err(error.into()) };
                if task.jobs == 0 && task.steps.iter().all(|step| step.jobs == 0) {
                    let verdict = awaited_outputs(&task).unwrap_or(task.verdict);
                    let cause = if task.ended_ms > 0 { WaitCause::Ended } else { WaitCause::NoJobs }.into();
                    let text = format!("task {} is {}, and has no jobs: {verdict}", task.task_id, task.state);
                    return out
                        .show(&Explanation { state: task.state, verdict, cause, ..Explanation::default() }, |_| text);
                }
                client.explain(waiting_job(client, &task).await?).await?
            }
            explained => explained?,
        };
        out.show(&explanation, explain)
    }
}

/// The first job of a task that waits, or else its first one.
async fn waiting_job(client: &Client, task: &TaskView) -> Result<u64> {
    let waits = JobState::ALL.into_iter().filter(|state| !state.is_leased() && !state.is_final());
    let states = waits.map(|state| state.to_string()).collect();
    let selector = Some(Selector { tasks: vec![task.task_id], states, ..Selector::default() });
    let page = client.list_jobs(ListRequest { selector, limit: 1, ..ListRequest::default() }).await?;
    Ok(page.jobs.first().map_or(task.first_job_id, |job| job.job_id))
}

/// Why a job of a task has failed, and the end of its output. Empty: the cluster knows no failed job.
pub async fn failure(client: &Client, task: u64) -> String {
    let selector =
        Some(Selector { tasks: vec![task], states: vec![JobState::Failed.to_string()], ..Selector::default() });
    let request = ListRequest::first_page(selector, ListOrder::ByShard, 1);
    let Some(job) = client.list_jobs(request).await.ok().and_then(|mut page| page.jobs.pop()) else {
        return String::new();
    };
    let output = terminal::log(&String::from_utf8_lossy(&job.output));
    let lines: Vec<&str> = output.lines().collect();
    let end = lines[lines.len().saturating_sub(FAILURE_LINES)..].join("\n");
    let more: String = job
        .errors
        .iter()
        .skip(1)
        .filter(|error| error.source == "worker")
        .map(|error| format!("; {}", error.text))
        .collect();
    format!("job {} failed: {}{more}\n{end}", job.job_id, reason(&job)).trim_end().to_owned()
}

fn explain(explanation: &Explanation) -> String {
    let mut table = Table::new(["GATE", "", "DETAIL"]);
    for gate in &explanation.gates {
        let passed = if gate.passed { "pass" } else { "STOP" };
        table.row([&gate.name, &passed, &gate.detail]);
    }
    format!("job {} is {}: {}\n\n{}", explanation.job_id, explanation.state, explanation.verdict, table.render())
}

fn show(job: &JobView, files: &[(&str, String)]) -> String {
    let mut shown = details(job);
    for (what, text) in files {
        shown += &format!("{what:<10} {}\n", terminal::line(text));
    }
    for error in &job.errors {
        shown += &format!("error      {} {}: {}\n", error.source, error.code, error.text);
        shown.extend(crate::format::job::meaning(error).map(|meaning| format!("           {meaning}\n")));
    }
    for note in Outputs::decode(&job.details).notes {
        shown += &format!("note       {note}\n");
    }
    shown += &attempts(job);
    if !job.log.is_empty() {
        let mut table = Table::new(["TIME", "STATE", "TRY", "BY", "REASON"]);
        for change in history(job) {
            table.row([&text::time(change.time_ms), &change.state, &change.attempt, &change.who, &change.reason]);
        }
        shown += &format!("\n{}", table.render());
    }
    for batch in &job.batch_jobs {
        shown += &format!("\nbatch job of attempt {}:\n{}", batch.attempt, crate::format::batch_job::details(batch));
    }
    let details = pretty(&job.details);
    let output = Bytes::from(terminal::log(&String::from_utf8_lossy(&job.output)));
    for (name, bytes) in [("report", &details), ("output", &output), ("body", &job.body)] {
        if !bytes.is_empty() {
            shown += &format!("\n{name}:\n{}", String::from_utf8_lossy(bytes));
        }
    }
    shown
}

/// A table of the job's attempts, unless its own fields tell all.
fn attempts(job: &JobView) -> String {
    if job.attempts.iter().all(|attempt| (attempt.number, attempt.ended_ms) == (job.attempt, job.ended_ms)) {
        return String::new();
    }
    let mut table = Table::new(["TRY", "STATE", "QUEUE", "MACHINE", "TOOK", "CPU", "MEMORY", "LOG", "OUTCOME"]);
    for attempt in &job.attempts {
        let Attempt { number, state, queue, machine, log_url, .. } = attempt;
        let (took, cpu) = (text::between_ms(attempt.leased_ms, attempt.ended_ms), text::span_ms(attempt.cpu_ms));
        table.row([
            number,
            state,
            queue,
            machine,
            &took,
            &cpu,
            &memory(attempt.memory_peak_kib),
            log_url,
            &outcome(attempt),
        ]);
    }
    format!("\n{}", table.render())
}

/// Pretty-prints JSON; anything else stays as it is.
fn pretty(details: &Bytes) -> Bytes {
    let value: Result<Value, _> = serde_json::from_slice(details);
    value.and_then(|value| serde_json::to_vec_pretty(&value)).map_or_else(|_| details.clone(), Bytes::from)
}

#[cfg(test)]
mod tests {
    use super::*;
    use moso_proto::v1::{ErrorPair, Needs, StatusChange};

    fn job() -> JobView {
        JobView {
            job_id: 7,
            state: "failed".into(),
            attempt: 3,
            max_attempts: 3,
            exit_code: 2,
            started_ms: 1_000,
            ended_ms: 61_000,
            needs: Some(Needs { cores: 8, tags: vec!["gpu".into()], ..Needs::default() }),
            errors: vec![ErrorPair { source: "exe".into(), code: 2, text: "exit code 2".into() }],
            output: Bytes::from_static(b"no such file\xff\n"),
            log: vec![StatusChange { state: "failed".into(), who: "worker".into(), ..StatusChange::default() }],
            ..JobView::default()
        }
    }

    #[test]
    fn a_job_is_shown_with_its_error_log_and_output() {
        let shown = show(&job(), &[]);
        for part in ["3 of 3", "8 cores, tags gpu", "1m", "exe 2: exit code 2", "worker", "no such file"] {
            assert!(shown.contains(part), "{part} in\n{shown}");
        }
        assert!(!shown.contains("depends on"));
        assert_eq!(reason(&job()), "exit code 2");
        assert!(!show(&JobView { exit_code: 0, ..job() }, &[]).contains("exit code  "));
    }

    #[test]
    fn output_is_text_in_json() {
        let value = to_json(&job());
        assert_eq!(value["output"], "no such file\u{fffd}\n");
        assert_eq!(value["job_id"], 7);
    }
}
