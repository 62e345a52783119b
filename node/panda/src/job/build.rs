//! A task's build: one job makes a library of the user's code, which the other jobs unpack.

use crate::job::params::{Params, guid};
use crate::job::spec;
use serde_json::{Value, json};

/// Parameters of a client's task that also apply to its build and its merge jobs.
const COMMON: &str = "taskName userName workingGroup vo processingType taskPriority sourceURL destination site includedSite \
    excludedSite architecture transUses transHome container_name multiStepExec log buildSpec";
/// Maximum number of attempts of a build. Only faults of its site use up more than one.
const ATTEMPTS: u32 = 3;

fn asked(params: &Params) -> Option<&Params> {
    params.get("buildSpec")?.as_object().filter(|build| !build.is_empty())
}

/// The upload that the build unpacks.
pub fn sources(params: &Params) -> Option<String> {
    asked(params).map(|build| spec::text(build, "archiveName"))
}

/// Whether the build runs a command. Otherwise it only packs the sandbox, which gives the same library on any processor.
pub fn compiles(params: &Params) -> bool {
    asked(params).is_some_and(|build| spec::text(build, "jobParameters").contains("--bexec"))
}

/// The name of the library that a task's build uploads. A different build has a library of its own.
pub fn library(task: u64, params: &Params) -> Option<String> {
    let build = Value::from(asked(params)?.clone()).to_string();
    Some(format!("sources.{task}.{}.lib.tgz", guid(&build)))
}

/// The parameters of the build itself. `None`: the client asks for none.
pub fn params(params: &Params) -> Option<Params> {
    let build = asked(params)?;
    let mut own = common(params, "build");
    let arguments = spec::text(build, "jobParameters").replace("${IN}", &spec::text(build, "archiveName"));
    let arguments = format!("--build {}", arguments.replace("${OUT}", "${LIB}"));
    own.insert("jobParameters".into(), json!([{"type": "constant", "value": arguments}]));
    own.insert("maxAttempt".into(), ATTEMPTS.into());
    own.insert("prodSourceLabel".into(), spec::text(build, "prodSourceLabel").into());
    Some(own)
}

/// The parameters that jobs of another kind have in common with a client's. `kind`: part of their logs' names.
pub fn common(params: &Params, kind: &str) -> Params {
    let common = params.iter().filter(|(name, _)| COMMON.split_whitespace().any(|common| common == *name));
    let mut own: Params = common.map(|(name, value)| (name.clone(), value.clone())).collect();
    own.insert("noInput".into(), true.into());
    if let Some(log) = own.get_mut("log").and_then(Value::as_object_mut) {
        let name = spec::text(log, "value").replace("${SN", &format!("{kind}.${{SN"));
        log.insert("value".into(), name.into());
    }
    own
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_build_has_the_parameters_of_its_task_but_for_its_own() {
        let task = json!({"taskName": "user.me.x/", "nJobs": 9, "ramCount": 9_000, "maxAttempt": 9,
            "log": {"value": "x.$JEDITASKID.${SN}.log.tgz"}, "buildSpec": {"archiveName": "sources.a.tar.gz",
            "prodSourceLabel": "panda", "jobParameters": "-i ${IN} -o ${OUT} --sourceURL ${SURL} -r . "}});
        let task = task.as_object().unwrap();
        let own = params(task).unwrap();
        let arguments = "--build -i sources.a.tar.gz -o ${LIB} --sourceURL ${SURL} -r . ";
        assert_eq!(own["jobParameters"][0]["value"], arguments);
        assert_eq!(
            (&own["log"]["value"], &own["taskName"]),
            (&json!("x.$JEDITASKID.build.${SN}.log.tgz"), &task["taskName"])
        );
        assert!(!own.contains_key("nJobs") && !own.contains_key("ramCount"));
        let name = library(7, task).unwrap();
        assert!(name.len() < 100 && library(7, &own) == Some(name.clone()) && library(8, task) != Some(name));
        assert_eq!((params(&Params::new()), library(7, &Params::new())), (None, None));
    }
}
