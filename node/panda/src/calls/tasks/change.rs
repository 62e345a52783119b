//! `task/change_attribute`: changes the resources that the jobs of a live task request.

use super::{amend, live};
use crate::http::reply::{Done, Refusal, Reply};
use crate::service::{Call, PandaService};
use moso_proto::v1::UpdateTaskRequest;
use moso_queue::base::codec::cut;
use moso_queue::base::limits::NAME_BYTES_MAX;

/// The attributes that PanDA can change, each with the task parameter that sets it.
const ATTRIBUTES: [(&str, &str); 4] =
    [("ramCount", "ramCount"), ("wallTime", "walltime"), ("cpuTime", "cpuTime"), ("coreCount", "coreCount")];

pub async fn change_attribute(service: &PandaService, call: &Call) -> Reply {
    let (name, value) = (call.args.text("attribute_name")?, call.args.int("value")?);
    let Some((_, parameter)) = ATTRIBUTES.into_iter().find(|(known, _)| *known == name) else {
        let known = ATTRIBUTES.map(|(known, _)| known).join(", ");
        return Err(Refusal::new(format!("the attribute {name:?} cannot be changed: specify one of {known}")));
    };
    if !(1..=i64::from(u32::MAX)).contains(&value) {
        return Err(Refusal::new(format!("{name} must be between 1 and {}, but it is {value}", u32::MAX)));
    }
    let task = live(service, call).await?;
    let Some(old) = task.body(service).await? else {
        return Err(Refusal::new(
            "the task was not submitted as a PanDA task, or an earlier version of moso has accepted it",
        ));
    };
    let mut new = old.clone();
    new.params.insert(parameter.into(), value.into());
    let changes = amend::changes(service, &task, &old, new, false).await?;
    let has_effect = changes.steps.iter().any(|step| step.needs.is_some());
    let actor = cut(&call.caller.user, NAME_BYTES_MAX).to_owned();
    service.node.amend(&call.caller, UpdateTaskRequest { task_id: task.id, actor, attempts: 0, ..changes }).await?;
    Ok(Done::says(match has_effect {
        true => "1 tasks changed",
        false => "1 tasks changed, but its jobs request the same resources as before",
    }))
}
