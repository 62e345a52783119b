//! Refuses the changes that a task's rules cannot obey.

use super::{Old, Rules, split, template};
use moso_panda::foreign::Refusal;
use moso_panda::job::body::TaskBody;
use moso_panda::job::check::{self, given, has};
use moso_panda::job::params::{self, Params, Reasons, StepParams, TaskParams};
use moso_panda::job::template::{StepInput, check_with};
use moso_panda::job::{spec, steps};

const TOO_OLD: &str = "an earlier version of moso has accepted the task, so this has no effect: submit a new task";

/// Parameters that no old task obeys.
const SINCE_V0_5: &str =
    "ipConnectivity runUntilClosed respectLB orderByLB skipEmptyInput mergeRamCount minCpuEfficiency";
/// Parameters that the rules of 0.3 ignore.
const SINCE_V0_4: &str = "cloud PandaSite gshare scoutSuccessRate useExhausted failWhenGoalUnreached disableAutoFinish \
    encJobParams writeInputToFile addNthFieldToLFN useFileAsSourceLFN umNameAtEnd nEventsPerMergeJob nGBPerMergeJob \
    mergeCoreCount";
const IN_ITEM_SINCE_V0_4: &str = "attributes random";

/// The long options that a task of 0.3 may give to the wrapper, which is always the built-in one.
const OPTIONS: &str = "--build --bexec --key --merge --mergeSingleFile --sourceURL --libTgz --inMap --givenPFN \
    --directIn --writeInputToTxt --allowNoOutput --execWithRealFileNames --lfcHost --inputGUIDs --usePFCTurl \
    --oldPrefix --newPrefix --outMinBiasDS --cmtConfig --useCMake --wrkDir --preprocess --postprocess \
    --execInContainer --debug --overwriteQueuedata --noCompile";
/// Those that need an environment which such a task does not get.
const SETUP: &str = "--useAthenaPackages --useRootCore --useMana --rootVer";

/// Returns the warnings to append to the reply.
pub fn check(params: &Params, rules: Rules) -> Result<String, Refusal> {
    let mut reasons = Reasons::default();
    match rules {
        Rules::V0_3 => check_v0_3(params, &check::parse_keys(params, &mut reasons), &mut reasons),
        Rules::V0_4 => drop(check::parse(params, &mut reasons)),
    }
    given(params, SINCE_V0_5).for_each(|name| reasons.add(name, TOO_OLD));
    reasons.finish_with_warnings()
}

/// The problems of the templates of all steps.
pub fn problems(work: &TaskBody, jobs: u32) -> Vec<String> {
    let (old, task) = (Old::of(work), TaskParams::of(&work.params));
    if old.rules.is_v0_3() {
        return Vec::from_iter(
            steps::roles(&work.params).find_map(|role| template::problem(work.clone().of_step(role))),
        );
    }
    let (files, rule) = (split::chosen(work).unwrap_or_default(), old.split_rule.clone().unwrap_or_default());
    let knows_events = match old.follows {
        true => task.n_events_per_job.or(task.n_events_per_file).or(task.n_events_per_input_file).is_some(),
        false => rule.job_input(&files, 0).events > 0,
    };
    let input = StepInput { has_files: !files.is_empty(), shares_files: rule.events > 0, knows_events, files };
    check_with(work, if old.follows { u32::MAX } else { jobs }, input)
}

fn check_v0_3(params: &Params, task: &TaskParams<'_>, reasons: &mut Reasons) {
    let in_items = params::items(params).flat_map(|item| given(item, IN_ITEM_SINCE_V0_4));
    given(params, SINCE_V0_4).chain(in_items).for_each(|name| reasons.add(name, TOO_OLD));
    let anywhere = task.site.is_empty() && task.included_site.is_empty();
    if anywhere && spec::text(params, "architecture").contains(['#', '&', '{']) {
        reasons.add("architecture", "use --site to choose a queue that has this hardware");
    }
    if task.merge_spec.is_some_and(|merge| !StepParams::of(merge).trans_path.is_empty()) {
        reasons.add("transPath in mergeSpec", TOO_OLD);
    }
    if !params.contains_key("transPath") {
        check_wrapper(task, reasons);
    } else if task.build_spec.is_some() {
        reasons
            .add("buildSpec", "only moso's own wrapper can unpack the library: use --noBuild, and compile in --exec");
    }
}

/// Refuses what only PanDA's own wrappers do.
fn check_wrapper(task: &TaskParams<'_>, reasons: &mut Reasons) {
    if task.is_kind("athena") || task.is_kind("cont") {
        let why = "moso provides only the prun wrapper: use prun, or specify a wrapper with --transPath";
        reasons.add("processingType", why);
        return;
    }
    let steps = task.build_spec.into_iter().chain(task.merge_spec).map(|step| StepParams::of(step).job_parameters);
    for value in task.items().map(|item| item.value).chain(steps) {
        for word in value.split_whitespace().filter(|word| word.starts_with("--")) {
            let name = word.split('=').next().unwrap_or(word);
            if has(SETUP, name) {
                reasons.add(name, "set up the software in --exec, or run it in a container (--containerImage)");
            } else if !has(OPTIONS, name) {
                let why = "moso's wrapper does not support this option: do the equivalent in your --exec command";
                reasons.add(name, why);
            }
        }
    }
}
