//! Chooses the wrapper for a task, and refuses options that this wrapper would not obey.

use super::{RUN_GEN, container};
use crate::job::params::{ParamType, Reasons, StepParams, TaskParams};

/// Options that the built-in wrapper parses, although it cannot set up the software that they name.
const FOREIGN_SETUP: [&str; 3] = ["--rootVer", "--useRootCore", "--useMana"];
/// Options of PanDA's wrappers that rely on services which moso does not have.
const NEVER: [&str; 3] = ["--fileToSave", "--fileToLoad", "--noTarballDownload"];

/// The options of a command line, without their values. Quoted text belongs to the user's command.
fn options(arguments: &str) -> Vec<&str> {
    let (mut quote, mut is_escaped) = (None, false);
    let words = arguments.split(|letter: char| {
        match letter {
            _ if is_escaped => is_escaped = false,
            '\\' if quote != Some('\'') => is_escaped = true,
            _ if quote == Some(letter) => quote = None,
            '"' | '\'' if quote.is_none() => quote = Some(letter),
            _ => return quote.is_none() && letter.is_whitespace(),
        }
        false
    });
    words.filter(|word| word.starts_with('-')).filter_map(|word| word.split('=').next()).collect()
}

/// The long options that the built-in wrapper cannot obey.
fn unsupported<'a>(options: &[&'a str]) -> Vec<&'a str> {
    let is_parsed = |name: &str| ["", "="].iter().any(|end| RUN_GEN.contains(&format!("\"{name}{end}\"")));
    let is_obeyed = |option: &str| match option {
        // Releases before CMake need CMT to set up packages.
        "--useAthenaPackages" | "--trf" => options.contains(&"--useCMake"),
        // The built-in wrapper provides a database release as a file, but does not set it up.
        "--dbrFile" => options.contains(&"--noExpandDBR"),
        _ => !FOREIGN_SETUP.contains(&option) && option.strip_prefix("--").is_none_or(is_parsed),
    };
    options.iter().copied().filter(|option| !is_obeyed(option)).collect()
}

/// Returns the URL of one of PanDA's own wrappers if the task needs it. `directory`: where the operator keeps these.
pub fn choose(task: &TaskParams<'_>, directory: Option<&str>, reasons: &mut Reasons) -> Option<String> {
    if let Some(steps) = task.multi_step_exec {
        container::check_steps(steps, reasons);
    }
    let must_go = check_build(task, reasons);
    if !task.trans_path.is_empty() {
        return None;
    }
    check_merge(task, reasons);
    if task.is_kind("cont") {
        reasons.add("--oldContMode", "PanDA's old container mode is not supported: remove this option");
        return None;
    }
    let mut arguments = String::new();
    for item in task.items().filter(|item| !item.hidden) {
        arguments.push_str(&item.value);
        arguments.push_str(if item.padding == Some(false) { "" } else { " " });
    }
    let options = options(&arguments);
    let (unsupported, is_athena) = (unsupported(&options), task.is_kind("athena"));
    let has_job_options = is_athena && !options.contains(&"--trf");
    let ask = "or ask the operator to set `panda_wrappers` in the node configuration";
    if has_job_options && directory.is_none() {
        reasons.push(format!("Athena job options need PanDA's own wrapper: use pathena --trf or prun, {ask}"));
    }
    for &option in unsupported.iter().filter(|option| !must_go.iter().any(|gone| gone == *option)) {
        // The clients rename some of the user's options.
        let (typed, instead) = match option {
            "--useAthenaPackages" | "--trf" => (option, "set up an Athena release that uses CMake"),
            "--dbrFile" => ("--dbRelease", "write %DB:DATASET:FILE in your command to get the packed file"),
            "--fileToSave" | "--fileToLoad" => ("--persistentFile", "pass the file on as an output and an input"),
            _ => (option, "do the equivalent in your command"),
        };
        if NEVER.contains(&option) {
            reasons.add(typed, format!("moso does not support this option: {instead}"));
        } else if directory.is_none() {
            reasons.add(typed, format!("this option needs PanDA's own wrapper: {instead}, {ask}"));
        }
    }
    let directory = directory.filter(|_| has_job_options || !unsupported.is_empty())?.trim_end_matches('/');
    Some(format!("{directory}/{}", if is_athena { "runAthena-00-00-12" } else { "runGen-00-00-02" }))
}

/// A build always uses the built-in wrapper, because only that one uploads the library to moso.
///
/// Returns the options that the user is told to remove, which need no other advice.
fn check_build(task: &TaskParams<'_>, reasons: &mut Reasons) -> Vec<String> {
    let Some(build) = task.build_spec.filter(|build| !build.is_empty()).map(StepParams::of) else { return Vec::new() };
    let options = options(&build.job_parameters);
    // With --noBuild, the client drops --bexec without saying so.
    let has_command = options.contains(&"--bexec");
    if !task.trans_path.is_empty() {
        let also = if has_command { ", and move the command of --bexec to the start of --exec" } else { "" };
        reasons
            .add("buildSpec", format!("a wrapper named by transPath cannot download the library: use --noBuild{also}"));
    } else if task.is_kind("athena") && !options.contains(&"--useCMake") {
        reasons.add("buildSpec", "moso cannot build packages with CMT: use --noBuild, or a release that uses CMake");
    }
    let mut must_go = Vec::new();
    for option in unsupported(&options) {
        match option {
            _ if has_command => {
                let instead = "remove it, and set up the software at the start of both --bexec and --exec";
                reasons.add(option, format!("it cannot be combined with --bexec: {instead}"));
                must_go.push(option.to_owned());
            }
            // A build without a command only packs the sandbox, which needs no ROOT.
            "--rootVer" => {}
            _ => reasons.add(option, "a build job does not support this option: use --noBuild"),
        }
    }
    must_go
}

fn check_merge(task: &TaskParams<'_>, reasons: &mut Reasons) {
    let Some(merge) = task.merge_spec.map(StepParams::of).filter(|merge| merge.trans_path.is_empty()) else { return };
    let options = options(&merge.job_parameters);
    for option in unsupported(&options) {
        reasons.add(option, "a merge job does not support this option: remove --mergeOutput");
    }
    let writes_pool =
        task.items().any(|item| item.param_type == ParamType::Output && item.value.contains(".pool.root"));
    if writes_pool && options.contains(&"--useAthenaPackages") && !options.contains(&"-j") {
        reasons.add("mergeOutput", "hadd cannot merge Athena's POOL files: name a program with --mergeScript");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    /// The refusal, or else the wrapper.
    fn outcome(params: &Value, directory: Option<&str>) -> String {
        let mut reasons = Reasons::default();
        let wrapper = choose(&TaskParams::of(params.as_object().unwrap()), directory, &mut reasons);
        reasons.finish().err().map(|refusal| refusal.message).or(wrapper).unwrap_or_else(|| "built-in".to_owned())
    }

    #[test]
    fn pandas_wrappers_run_only_what_the_built_in_one_cannot() {
        for (kind, arguments, without, with) in [
            ("run", r#"--givenPFN -j "a \" --rootVer" -o '{ --x }'"#, "built-in", "built-in"),
            ("run", "--useAthenaPackages --useCMake", "built-in", "built-in"),
            ("athena-trf", "--trf --useCMake", "built-in", "built-in"),
            ("athena-trf", "--trf", "CMake", "http://w/runAthena-00-00-12"),
            ("athena", "--useCMake", "panda_wrappers", "http://w/runAthena-00-00-12"),
            ("run", "--rootVer 6.28", "panda_wrappers", "http://w/runGen-00-00-02"),
            ("run", "--fileToSave=a:b", "--persistentFile", "--persistentFile"),
            ("athena-trf", "--trf --useCMake --useArgJson --dbrFile=a --noExpandDBR", "built-in", "built-in"),
            ("run", "--dbrFile=a", "the option --dbRelease", "http://w/runGen-00-00-02"),
            ("cont", "", "--oldContMode", "--oldContMode"),
        ] {
            let params = json!({"processingType": kind, "jobParameters": [{"value": arguments}]});
            let found = [None, Some("http://w/")].map(|directory| outcome(&params, directory));
            assert!(found[0].contains(without) && found[1].contains(with), "{params}: {found:?}");
        }
    }

    #[test]
    fn a_build_with_root_gets_only_advice_that_works() {
        let params = json!({"buildSpec": {"jobParameters": "--rootVer 6 --bexec make"},
            "jobParameters": [{"value": "--rootVer 6"}]});
        for found in [None, Some("http://w")].map(|directory| outcome(&params, directory)) {
            assert!(found.ends_with("both --bexec and --exec") && found.lines().count() == 1, "{found}");
        }
    }

    #[test]
    fn other_steps_are_checked_too() {
        let merge = |arguments: &str| {
            json!({"mergeSpec": {"jobParameters": arguments},
                "jobParameters": [{"param_type": "output", "value": "AOD.pool.root"}]})
        };
        for (params, expected) in [
            (json!({"buildSpec": {"archiveName": "x"}, "transPath": "x"}), "--noBuild"),
            (json!({"buildSpec": {"jobParameters": "--rootVer 6"}}), "built-in"),
            (json!({"buildSpec": {"jobParameters": "--bexec make"}, "transPath": "x"}), "start of --exec"),
            (merge("--rootVer 6"), "--mergeOutput"),
            (merge("--useAthenaPackages --useCMake"), "--mergeScript"),
            (merge("--useAthenaPackages --useCMake -j merge.sh"), "built-in"),
            (json!({"multiStepExec": {"PandaID": 1, "preprocess": null}}), "built-in"),
            (json!({"multiStepExec": {"preprocess": "x"}}), "must be an object"),
        ] {
            let found = outcome(&params, Some("http://w"));
            assert!(found.contains(expected), "{params}: {found}");
        }
    }
}
