//! Jobs with a container image. The pilot starts the container, and runs the steps before and after it.

use crate::job::params::{Params, Reasons, is_set};
use crate::job::spec::{self, Spec};
use moso_queue::meta::Features;
use serde_json::Value;

/// The task parameter with the steps. A job's specification has a copy of it.
pub const STEPS: &str = "multiStepExec";
/// The parts of that parameter that pilots understand.
const PARTS: [&str; 4] = ["preprocess", "coprocess", "postprocess", "containerOptions"];

/// Whether a task's parameters or a job's specification name an image.
pub fn has_image(fields: &Params) -> bool {
    fields.get("container_name").is_some_and(is_set)
        || fields.get(STEPS).is_some_and(|steps| is_set(&steps["containerOptions"]["containerImage"]))
}

/// Whether a queue's pilots start containers.
pub fn is_supported(queue_data: Option<&Params>) -> bool {
    is_started_by("pilot", queue_data)
}

/// Whether a queue's pilots run in a container themselves, and start none.
pub fn encloses_pilot(queue_data: Option<&Params>) -> bool {
    is_started_by("wrapper", queue_data) && !is_supported(queue_data)
}

fn is_started_by(program: &str, queue_data: Option<&Params>) -> bool {
    queue_data.is_some_and(|data| Features::new(data).has_containers_by(program))
}

pub fn check_steps(steps: &Params, reasons: &mut Reasons) {
    for (name, part) in steps.iter().filter(|(_, part)| is_set(part)) {
        if !PARTS.contains(&name.as_str()) {
            reasons.warn(&format!("{name} in {STEPS}"), format!("it is not one of {}", PARTS.join(", ")));
        } else if !part.as_object().is_some_and(|part| part.values().all(Value::is_string)) {
            reasons.add(STEPS, format!("{name} must be an object whose values are strings"));
        }
    }
}

/// The steps as the pilot receives them, with the job's final wrapper and arguments filled in.
pub fn steps(job: &Spec) -> impl Iterator<Item = (&'static str, Value)> {
    let steps = job.get(STEPS);
    PARTS.into_iter().filter_map(move |name| {
        let mut part = steps?.get(name)?.as_object()?.clone();
        let (wrapper, arguments) = (spec::text(job, "transformation"), spec::text(job, "jobParameters"));
        for value in part.values_mut() {
            *value = value.as_str()?.replace("${TRF}", &wrapper).replace("${TRF_ARGS}", &arguments).into();
        }
        Some((name, part.into()))
    })
}
