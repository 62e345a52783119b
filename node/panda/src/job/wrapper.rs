//! The program that pilots download to run a user's job, and the environment that it runs in.

pub mod architecture;
pub mod choice;
pub mod container;
pub mod placement;

use crate::job::body::{Body, TaskBody};
use crate::job::params::is_set;
use crate::job::spec::{self, Spec};
use architecture::Architecture;
use placement::Queue;

/// Runs a user's job: moso's own version of PanDA's `runGen`.
pub const RUN_GEN: &str = include_str!("run_gen.py");

/// Whether the jobs of a step are run by [`RUN_GEN`].
pub fn is_built_in(body: &TaskBody) -> bool {
    body.wrapper.is_none() && !body.params.get("transPath").is_some_and(is_set)
}

/// Tells the pilot how to start a job whose arguments are complete. `library`: the URL of the task's library.
pub fn complete(job: &mut Spec, body: &TaskBody, library: Option<&str>) {
    if let Some(wrapper) = &body.wrapper {
        job.insert("transformation".into(), wrapper.as_str().into());
        // PanDA's wrappers expect a library among the input files, but they download a sandbox, which has the same form.
        if let Some((server, name)) = library.and_then(|url| url.rsplit_once("/cache/")) {
            let arguments = spec::text(job, "jobParameters");
            let arguments = arguments.replace(&format!("-l {server}/cache/{name}"), &format!("-a {name}"));
            job.insert("jobParameters".into(), format!("{arguments} --sourceURL {server}").into());
        }
    }
    if let Some(steps) = body.params.get(container::STEPS).filter(|steps| is_set(steps)) {
        job.insert(container::STEPS.into(), steps.clone());
    }
    require_image(job, body);
    // Pilots pass this field to setup scripts, which do not understand the hardware part.
    if let Some(text) = job.get("cmtConfig").and_then(|text| text.as_str())
        && text.contains(['#', '&', '{'])
        && let Ok(architecture) = Architecture::parse(text)
    {
        job.insert("cmtConfig".into(), architecture.platform.into());
    }
}

/// Makes the built-in wrapper fail if it finds itself outside the job's image.
pub fn require_image(job: &mut Spec, body: &TaskBody) {
    if container::has_image(job) && is_built_in(body) {
        let arguments = format!("{} --requireImage", spec::text(job, "jobParameters"));
        job.insert("jobParameters".into(), arguments.into());
    }
}

/// Keeps a leased job from running outside its image. It may have been moved since it was submitted, or its queue changed.
pub fn guard_image(job: &mut Spec, body: &Body, queue: Queue<'_>) -> Result<(), String> {
    match body {
        Body::Task(task) if let Some(rules) = &task.foreign => rules.guard_image(task, job, queue),
        _ => check_queue(job, queue),
    }
}

/// Refuses a job with an image at a queue that starts no containers.
pub fn check_queue(job: &Spec, queue: Queue<'_>) -> Result<(), String> {
    if !container::has_image(job) || container::is_supported(queue.data) {
        return Ok(());
    }
    Err(format!(
        "the job has a container image, but the container_type of queue {} has no entry for pilot: retry it at a queue \
         that starts containers",
        queue.name
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::job::generate;
    use crate::job::keys::{self, Leased};
    use crate::job::spec::Role;
    use serde_json::{Value, json};

    fn body(params: &Value) -> TaskBody {
        let (params, split_rule) = (params.as_object().unwrap().clone(), Some(Default::default()));
        TaskBody { params, split_rule, ..TaskBody::default() }
    }

    fn for_pilot(body: &TaskBody) -> Value {
        let spec = generate::job(body, 7, 0, "http://node");
        keys::of(&Leased { job: 8, attempt: 1, sent: 1, spec: &spec, endpoint: "" }).into()
    }

    #[test]
    fn a_pilot_gets_the_steps_around_a_container() {
        let options = json!({"containerExec": "sh run", "containerImage": "alpine", "execArgs": "--nocvmfs"});
        let body = body(&json!({"container_name": "alpine", "architecture": "@el9#x86_64&nvidia",
            "jobParameters": [{"type": "constant", "value": "-p true"}], "multiStepExec": {"containerOptions": options,
            "preprocess": {"command": "${TRF}", "args": "--preprocess ${TRF_ARGS}"}}}));
        let job = for_pilot(&body);
        let step = json!({"command": job["transformation"], "args": "--preprocess -p true --requireImage"});
        assert_eq!((&job["preprocess"], &job["containerOptions"]), (&step, &options));
        assert_eq!(job["cmtConfig"], "@el9");
        assert_eq!(for_pilot(&body.clone().of_step(Role::Merge))["containerOptions"], options);
    }

    #[test]
    fn pandas_wrapper_downloads_the_library_that_the_built_in_one_has_made() {
        let mut body = body(&json!({"buildSpec": {"archiveName": "a", "jobParameters": "-i ${IN} -o ${OUT}"},
            "jobParameters": [{"type": "constant", "value": "-l ${LIB}"}]}));
        body.wrapper = Some("http://panda/runAthena".into());
        let (job, library) = (for_pilot(&body), crate::job::build::library(7, &body.params).unwrap());
        assert_eq!(job["transformation"], "http://panda/runAthena");
        assert_eq!(job["jobPars"], format!("-a {library} --sourceURL http://node"));
        assert_eq!(for_pilot(&body.of_step(Role::Build))["transformation"], "http://node/trf/user/runGen-00-00-02");
    }

    #[test]
    fn a_leased_job_is_kept_from_running_outside_its_image() {
        let image = json!({"container_name": "alpine"});
        let task = |params: &Value| Body::Task(body(params));
        let single = Body::Job(image.as_object().unwrap().clone());
        // `None` is a refusal. A number says how often the wrapper is told to check.
        for (body, types, expected) in [
            (task(&json!({})), "", Some(0)),
            (task(&image), "", None),
            (task(&image), "docker:wrapper", None),
            (task(&image), "apptainer:pilot", Some(1)),
            (single.clone(), "", None),
            (single, "apptainer:pilot", Some(0)),
        ] {
            let (data, mut job) = (json!({"container_type": types}), body.spec(7, 0, 1, ""));
            let guarded = guard_image(&mut job, &body, Queue { name: "Q", data: data.as_object() });
            let checks = guarded.ok().map(|()| spec::text(&job, "jobParameters").matches("--requireImage").count());
            assert_eq!(checks, expected, "{body:?} at {types:?}");
        }
    }
}
