//! Checks a task's parameters. Each one has an effect, is listed as having none, causes a warning, or is refused.

pub mod authorship;
#[cfg(test)]
mod effect_tests;
#[cfg(test)]
mod tests;

use crate::http::reply::Refusal;
use crate::job::input::rule::range_events;
use crate::job::params::{self, Item, Params, Problem, Reasons, StepParams, TaskParams, is_set, quote};
use crate::job::template;
use serde_json::Value;

/// Parameters that are accepted but have no effect. `docs/parameters.md` gives the reason for each.
const WITHOUT_EFFECT: &str = "cliParams osInfo ticketID ticketSystemType reqID taskType requestType ttcrTimestamp \
    noEmail respectSplitRule messageDriven pushStatusChanges ddmBackEnd disableReassign noThrottle ioIntensity \
    ioIntensityUnit maxCoreCount retryRamOffset retryRamStep useLocalIO forceStaged allowInputLAN allowInputWAN \
    transferType avoidVP official ignoreMissingInDS dsForIN getNumEventsInMetadata debugMode noOutput \
    countryGroup jediTaskID parentGenerated cloudAsVO workQueueName taskBrokerOnMaster t1Weight fullChain \
    intermediateTask pushJob runOnInstant onlyTagsForFC nChunksToWait prestagingRuleID selfPrestagingRule \
    remove_rule_when_done maxCpuCount walltimeUnit stayOutputOnSite altStageOut allowIncompleteInDS allowEmptyInput \
    useInFilesInContainer esConvertible esFraction esmergeSpec allowPartialFinish decAttOnFailedES inFilePosEvtNum \
    maxAttemptES maxAttemptEsJob maxJumboPerSite mergeEsOnOS nEsConsumers nSitesPerJob notDiscardEvents \
    registerEsFiles resurrectConsumers switchEStoNormal usePrefetcher";
/// The same for the keys of an item of `jobParameters`.
const ITEM_WITHOUT_EFFECT: &str = "consolidate expandedList num_records transient";

/// Parameters that moso cannot obey, and what to do instead.
const REFUSED: &[(&str, &str)] = &[
    ("log_merge", "logs cannot be merged: remove --mergeLog"),
    ("preproSpec waitInput", "moso cannot look up files by run or event: list the input files with --pfnList"),
    ("tgtNumEventsPerJob maxEventsPerJob minGranularity nEventsPerRange tgtMaxOutputForNG", "use nEventsPerJob"),
    (
        "skipFilesUsedBy skipShortInput skipShortOutput orderInputBy useInFilesWithNewAttemptNr usedup indexConsistent check",
        "list the files to use with --pfnList, or in the input's `files` key",
    ),
    (
        "inputPreStaging toStaging panda_data_carousel releasePerLB useZipToPin",
        "moso does not recall files from tape: have Rucio copy the input to a disk first",
    ),
    ("parent_tid parentTaskName workflowHoldup", "name the parent with the argument parent_tid of the call"),
    ("lostFiles oldDatasetName", "submit a new task for the inputs of the lost files"),
    ("onSiteMerging nEventsPerOutputFile mergeOnly outputPostProcessing", "use mergeOutput, or a child task"),
    ("objectStore putLogToOS", "choose a storage with destination"),
    ("output", "describe each output in jobParameters"),
    ("basePlatform", "write it in architecture, as PLATFORM@BASE"),
    ("splitRule", "give each rule as a parameter of its own"),
    ("noExecStrCnv pseudo", "moso always describes a job to its pilot in the same way: remove it"),
    ("tarBallViaDDM", "moso does not fetch datasets: use --noBuild to upload the directory"),
    ("loadXML", "specify the options on the command line instead"),
    (
        "hpoWorkflow hpoRequestData segmentedWork segmentSpecs maxNumJobs totNumJobs",
        "phpo needs iDDS, which moso does not have: submit a separate task for each set of hyperparameter points",
    ),
    ("osMatching nucleus", "choose the queue with --site"),
    (
        "nEventsPerWorker useJobCloning fineGrainedProc nJumboJobs es_only",
        "there is no event service: use nEventsPerJob",
    ),
    ("eventRatio", "give the number of files with ratio or nFilesPerJob"),
];

/// Keys that say how the files of secondary inputs are divided among the jobs.
const SECONDARY: &str = "nFilesPerJob ratio reusable attributes";

/// Parameters that count files, events or jobs.
const COUNTS: &str = "nFiles nFilesPerJob nMaxFilesPerJob nJobs nEvents nEventsPerJob nEventsPerFile \
    nEventsPerInputFile nFilesPerMergeJob nMaxFilesPerMergeJob nEventsPerMergeJob";

pub fn has(names: &str, name: &str) -> bool {
    names.split(' ').any(|known| known == name)
}

/// Those of these keys that have a value.
pub fn given<'a>(map: &'a Params, keys: &'a str) -> impl Iterator<Item = &'a str> {
    keys.split(' ').filter(|key| map.get(*key).is_some_and(is_set))
}

fn wrong_value(expected: &str, value: &Value) -> String {
    format!("the value must be {expected}, not {}", quote(&value.to_string()))
}

/// Turns the problems of a parser into reasons. `place` follows the key in the message. Keys for which `only_warns`
/// holds cause warnings instead.
fn report(
    reasons: &mut Reasons,
    place: &str,
    without_effect: &str,
    only_warns: fn(&str) -> bool,
) -> impl FnMut(&str, &Value, Problem) {
    move |key: &str, value: &Value, problem: Problem| {
        let why = match (problem, REFUSED.iter().find(|(names, _)| has(names, key))) {
            (Problem::Expected(expected), _) => wrong_value(expected, value),
            (Problem::Unknown, _) if has(without_effect, key) => return,
            (Problem::Unknown, Some((_, instead))) => (*instead).to_owned(),
            (Problem::Unknown, None) => "this parameter is unknown to moso; remove it".to_owned(),
        };
        let name = format!("{key}{place}");
        if only_warns(key) { reasons.warn(&name, why) } else { reasons.add(&name, why) }
    }
}

/// Refuses parameters that moso does not know or cannot obey. Returns the warnings to append to the reply.
pub fn check(params: &Params) -> Result<String, Refusal> {
    let mut reasons = Reasons::default();
    parse(params, &mut reasons);
    reasons.finish_with_warnings()
}

/// Parses the parameters, and collects all reasons to refuse them that depend on neither the cluster nor Rucio.
pub fn parse<'a>(params: &'a Params, reasons: &mut Reasons) -> TaskParams<'a> {
    let task = parse_keys(params, reasons);
    params::command::check(params, &task, reasons);
    check_values(params, &task, reasons);
    task
}

/// The part of [`parse`] that finds unknown keys, and values of the wrong type.
pub fn parse_keys<'a>(params: &'a Params, reasons: &mut Reasons) -> TaskParams<'a> {
    let task =
        TaskParams::read(params, &mut report(reasons, "", WITHOUT_EFFECT, |key| has("noAutoPause multiStepExec", key)));
    for (number, item) in (1..).zip(task.job_parameters).filter(|(_, item)| is_set(item)) {
        match item.as_object() {
            Some(item) => {
                let place = format!(" in jobParameters (item {number})");
                Item::read(item, &mut report(reasons, &place, ITEM_WITHOUT_EFFECT, |key| has("type container", key)));
            }
            None => reasons.add(&format!("jobParameters (item {number})"), wrong_value("an object", item)),
        }
    }
    for key in params::primary(params).into_iter().flat_map(|item| given(item, SECONDARY)) {
        reasons.add(&format!("{key} of the first input"), "set this parameter on the task or on a secondary input");
    }
    check_log_and_steps(&task, reasons);
    warn_of_fractions(params, reasons);
    task
}

/// Scripts often compute a count by division. Earlier versions dropped the fraction, so it cannot be refused now.
fn warn_of_fractions(params: &Params, reasons: &mut Reasons) {
    let own = given(params, COUNTS).map(|key| (key, &params[key]));
    let of_items =
        params::items(params).filter_map(|item| Some(("nFilesPerJob of an input", item.get("nFilesPerJob")?)));
    for (name, value) in own.chain(of_items) {
        let number: Option<f64> = value.as_f64().or_else(|| value.as_str()?.trim().parse().ok());
        match number.filter(|number| number.fract() > 0.0) {
            Some(number) if number < 1.0 => reasons.warn(name, format!("{number} is less than 1: use a whole number")),
            Some(number) => reasons.note(name, format!("is rounded down from {number} to {}", number.trunc())),
            None => {}
        }
    }
}

/// Earlier versions did not check these objects, so only a value without which jobs cannot run is refused.
fn check_log_and_steps(task: &TaskParams<'_>, reasons: &mut Reasons) {
    if let Some(log) = task.log {
        Item::read(log, &mut report(reasons, " in log", ITEM_WITHOUT_EFFECT, |key| !has("value dataset", key)));
    }
    for (place, step) in [(" in buildSpec", task.build_spec), (" in mergeSpec", task.merge_spec)] {
        if let Some(step) = step {
            StepParams::read(
                step,
                &mut report(reasons, place, WITHOUT_EFFECT, |key| !has("jobParameters archiveName", key)),
            );
        }
    }
    if task.build_spec.is_some_and(|build| !StepParams::of(build).trans_path.is_empty()) {
        reasons.warn("transPath in buildSpec", "builds always use moso's wrapper: remove it, or use --noBuild");
    }
}

fn check_values(params: &Params, task: &TaskParams<'_>, reasons: &mut Reasons) {
    if let Some(rate) = task.scout_success_rate.filter(|rate| !(0..=10).contains(rate)) {
        reasons.add("scoutSuccessRate", wrong_value("0 to 10, in tenths of the scouts", &rate.into()));
    }
    let mut files = task.pfn_list.iter().chain(task.items().flat_map(|item| item.files));
    if let Some(file) = files.find(|file| !file.is_string() && !file["lfn"].is_string()) {
        reasons.add("pfnList or files", wrong_value("a file name or an object with the key lfn", file));
    }
    if has_usual_templates(params) {
        reasons.extend(template::problems(params));
    }
}

/// Some features are refused, and advice about the placeholders that the client adds for them would mislead.
pub fn has_usual_templates(params: &Params) -> bool {
    given(params, "segmentedWork loadXML").next().is_none()
}

/// Parameters that go into a task's plan, which a retry cannot change. Earlier versions accepted new values for them,
/// so these cause a warning instead of a refusal.
pub const PLANNED: [&str; 4] = ["goal", "skipScout", "retryRamMax", "noAutoPause"];

/// Restores the [`PLANNED`] parameters in `new`, so that the stored values are those in effect. Returns the text to
/// append to the reply, which is empty if none had changed.
pub fn keep_planned(old: &Params, new: &mut Params) -> String {
    let differs = {
        let (old, new) = (TaskParams::of(old), TaskParams::of(new));
        [
            old.goal_permille() != new.goal_permille(),
            old.skip_scout != new.skip_scout,
            old.retry_ram_max != new.retry_ram_max,
            old.no_auto_pause != new.no_auto_pause,
        ]
    };
    new.retain(|name, _| !PLANNED.contains(&name.as_str()));
    new.extend(PLANNED.into_iter().filter_map(|name| Some((name.to_owned(), old.get(name)?.clone()))));
    let changed: Vec<_> =
        PLANNED.into_iter().zip(differs).filter_map(|(name, differs)| differs.then_some(name)).collect();
    if changed.is_empty() {
        return String::new();
    }
    format!(
        ". Changing {} has no effect on an existing task: submit a new task to use other values",
        changed.join(", ")
    )
}

/// Refuses new values for the parameters that are fixed when a task is submitted.
pub fn check_change(old: &TaskParams<'_>, new: &TaskParams<'_>) -> Result<(), Refusal> {
    let mut reasons = Reasons::default();
    for (name, differs) in [
        ("scoutSuccessRate", old.scout_success_rate != new.scout_success_rate),
        ("useExhausted", old.use_exhausted != new.use_exhausted),
        ("failWhenGoalUnreached", old.fail_when_goal_unreached != new.fail_when_goal_unreached),
        ("disableAutoFinish", old.disable_auto_finish != new.disable_auto_finish),
        ("useRealNumEvents", range_events(old) != range_events(new)),
        ("respectLB", old.respect_lb != new.respect_lb),
        ("orderByLB", old.order_by_lb != new.order_by_lb),
        ("skipEmptyInput", old.skip_empty_input != new.skip_empty_input),
        ("runUntilClosed", old.run_until_closed != new.run_until_closed),
        ("minCpuEfficiency", old.min_cpu_efficiency != new.min_cpu_efficiency),
        // The outputs of finished jobs are found by computing their names again.
        ("addNthFieldToLFN", old.add_nth_field_to_lfn != new.add_nth_field_to_lfn),
        ("useFileAsSourceLFN", old.use_file_as_source_lfn != new.use_file_as_source_lfn),
    ] {
        if differs {
            reasons.add(name, "it cannot be changed after submission; keep its value or submit a new task");
        }
    }
    reasons.finish()
}
