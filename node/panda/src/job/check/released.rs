//! Further refusals for tasks with the released rules, whose jobs an older node may hand out.

use super::{given, has, wrong_value};
use crate::job::params::{self, Params, Reasons, StepParams, TaskParams};
use crate::job::spec;

pub const UPGRADE: &str = "it works only in tasks that are submitted after all nodes have been upgraded";

/// Parameters that older nodes would ignore.
const NEWER: &str = "cloud PandaSite gshare scoutSuccessRate useExhausted failWhenGoalUnreached disableAutoFinish \
    encJobParams writeInputToFile addNthFieldToLFN useFileAsSourceLFN umNameAtEnd nEventsPerMergeJob nGBPerMergeJob \
    mergeCoreCount";
const NEWER_IN_ITEM: &str = "attributes random";

/// The long options that the wrapper of older nodes accepts.
const OPTIONS: &str = "--build --bexec --key --merge --mergeSingleFile --sourceURL --libTgz --inMap --givenPFN \
    --directIn --writeInputToTxt --allowNoOutput --execWithRealFileNames --lfcHost --inputGUIDs --usePFCTurl \
    --oldPrefix --newPrefix --outMinBiasDS --cmtConfig --useCMake --wrkDir --preprocess --postprocess \
    --execInContainer --debug --overwriteQueuedata --noCompile";
/// Those that it would accept without obeying them.
const SETUP: &str = "--useAthenaPackages --useRootCore --useMana --rootVer";

pub fn check(params: &Params, task: &TaskParams<'_>, reasons: &mut Reasons) {
    for name in given(params, NEWER).chain(params::items(params).flat_map(|item| given(item, NEWER_IN_ITEM))) {
        reasons.add(name, UPGRADE);
    }
    // Older nodes read any other value of these flags as false.
    for (name, is_on) in [
        ("useSecrets", task.use_secrets),
        ("mergeOutput", task.merge_output),
        ("noLoopingCheck", task.no_looping_check),
    ] {
        if let Some(value) = params.get(name).filter(|value| is_on && !value.is_boolean()) {
            reasons.add(name, wrong_value("true or false", value));
        }
    }
    let anywhere = task.site.is_empty() && task.included_site.is_empty();
    if anywhere && spec::text(params, "architecture").contains(['#', '&', '{']) {
        reasons.add("architecture", "use --site to choose a queue that has this hardware");
    }
    if task.merge_spec.is_some_and(|merge| !StepParams::of(merge).trans_path.is_empty()) {
        reasons.add("transPath in mergeSpec", UPGRADE);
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
