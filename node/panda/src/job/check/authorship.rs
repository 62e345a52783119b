//! What the manager of a group may ask of another user's jobs: nothing that chooses the code that they run.

use super::{WITHOUT_EFFECT, has};
use crate::job::params::Params;

/// The parameters that say where and when jobs run, how large they are, and when a task ends. They are listed instead
/// of the others, so that a new parameter is safe by default.
const STEERING: &str = "workingGroup prodSourceLabel campaign gshare taskPriority currentPriority site includedSite \
    excludedSite cloud PandaSite destination noLoopingCheck loopingCheck noWaitParent reuseSecOnDemand nFilesPerJob \
    nMaxFilesPerJob nGBPerJob nFilesPerMergeJob nMaxFilesPerMergeJob nEventsPerMergeJob nGBPerMergeJob mergeCoreCount \
    coreCount ramCount memory baseRamCount walltime maxWalltime ramUnit ramCountUnit workDiskCount outDiskCount \
    workDiskUnit outDiskUnit cpuTime cpuEfficiency baseWalltime cpuTimeUnit maxAttempt maxFailure retryRamMax \
    scoutSuccessRate goal noAutoPause skipScout disableAutoRetry disableAutoFinish useExhausted failWhenGoalUnreached \
    ipConnectivity mergeRamCount";

/// The pilot's own commands, and the programs with which it only looks at a job. `gdb` can run anything.
const INSPECTING: &str = "debug debugoff softkill nocleanup tail ls ps du";

/// The names of the new parameters that only the task's owner or an operator may change.
pub fn reserved_changes<'a>(old: &Params, new: &'a Params) -> Vec<&'a str> {
    let changed = new.iter().filter(|(name, value)| old.get(*name) != Some(value)).map(|(name, _)| name.as_str());
    changed.filter(|name| !has(STEERING, name) && !has(WITHOUT_EFFECT, name)).collect()
}

/// Whether a debug command runs no code of its sender, although the pilot passes it to a shell.
pub fn only_inspects(command: &str) -> bool {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || " ._-/*?,=+%:".contains(c);
    let (program, arguments) = command.split_once(' ').unwrap_or((command, ""));
    // The pilot removes these forms of `debug`, and then looks for the names of programs anywhere in the text.
    let hides_program = ["debug,", ",debug", "gdb "].iter().any(|text| arguments.contains(text));
    program.split(',').all(|word| has(INSPECTING, word)) && arguments.chars().all(is_plain) && !hides_program
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::job::params::TaskParams;
    use serde_json::json;

    #[test]
    fn a_manager_changes_resources_but_not_the_program() {
        assert!(STEERING.split(' ').all(|name| TaskParams::KEYS.contains(&name)));
        let old = json!({"transPath": "run", "ramCount": 1});
        let new = json!({"transPath": "run", "ramCount": 2, "site": "BNL", "noEmail": true});
        let old = old.as_object().unwrap();
        assert!(reserved_changes(old, new.as_object().unwrap()).is_empty());
        for name in "transPath transHome architecture container_name sourceURL buildSpec mergeSpec log".split(' ') {
            assert_eq!(reserved_changes(old, &Params::from_iter([(name.into(), "other".into())])), [name]);
        }
    }

    #[test]
    fn a_manager_inspects_a_job_but_runs_nothing_in_it() {
        for command in ["debug", "tail workDir/*.log", "ps -eo pid,%cpu"] {
            assert!(only_inspects(command), "{command}");
        }
        for command in [
            "gdb -x script",
            "debug,gdb,debug -x a",
            "ls g,debugdb -x a",
            "ls $(id)",
            "ls | sh",
            "ls > .bashrc",
            "sh script",
            " sh",
        ] {
            assert!(!only_inspects(command), "{command}");
        }
    }
}
