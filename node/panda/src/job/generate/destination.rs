//! The storage to which an output or log must go.

use crate::job::body::TaskBody;
use crate::job::params::{Item, Params};
use std::collections::BTreeSet;

/// As a destination or token: the storage of the site at which the job runs.
const LOCAL: &str = "local";

/// The destination of an item of the task. `None`: the file stays at the job's site.
pub fn of(item: &Params, task: &Params) -> Option<String> {
    // This runs for each file of a lease, so it does not parse all of the task's parameters.
    let default = || task.get("destination")?.as_str();
    let Item { token, destination, destination_se, .. } = Item::of(item);
    let by_token = token.split(',').find_map(|token| token.strip_prefix("dst:")?.split('/').next());
    let named = [by_token, Some(&*destination), Some(&*destination_se), (token == LOCAL).then_some(LOCAL), default()];
    named
        .into_iter()
        .flatten()
        .find(|storage| !storage.is_empty())
        .filter(|storage| *storage != LOCAL)
        .map(str::to_owned)
}

/// The destinations to which the jobs of a step write.
pub fn used(step: &Params) -> BTreeSet<String> {
    super::written(step).filter_map(|(item, _)| of(item, step)).collect()
}

/// The destinations of a task's outputs and log, and its default.
pub fn all(body: &TaskBody) -> Vec<String> {
    match &body.foreign {
        Some(rules) => rules.destinations(&body.params),
        None => all_by(&body.params, of),
    }
}

/// Like [`all`], with this function in place of [`of`].
pub fn all_by(task: &Params, of: fn(&Params, &Params) -> Option<String>) -> Vec<String> {
    super::written(task).filter_map(|(item, _)| of(item, task)).chain(of(&Params::new(), task)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_token_overrides_the_destination() {
        let task = json!({"destination": "TASK"});
        for (item, expected) in [
            (json!({"token": "ATLASDATADISK"}), Some("TASK")),
            (json!({"destinationSE": "OWN"}), Some("OWN")),
            (json!({"token": "dst:FAR", "destination": "OWN"}), Some("FAR")),
            (json!({"token": "DISK,dst:FAR/TAPE"}), Some("FAR")),
            (json!({"token": "local"}), None),
            (json!({"token": "local", "destination": "OWN"}), Some("OWN")),
            (json!({"destination": "local"}), None),
        ] {
            assert_eq!(of(item.as_object().unwrap(), task.as_object().unwrap()).as_deref(), expected, "{item}");
        }
    }
}
