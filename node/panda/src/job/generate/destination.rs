//! The storage to which an output or log must go.

use crate::job::body::Rules;
use crate::job::params::{Item, Params};

/// As a destination or token: the storage of the site at which the job runs.
const LOCAL: &str = "local";

/// The destination of an item of the task. `None`: the file stays at the job's site.
pub fn of(item: &Params, task: &Params, rules: Rules) -> Option<String> {
    // This runs for each file of a lease, so it does not parse all of the task's parameters.
    let default = || task.get("destination")?.as_str();
    if rules.is_v0_3() {
        let own = ["destination", "destinationSE"].iter().find_map(|key| item.get(*key)?.as_str());
        return own.or_else(default).filter(|storage| !storage.is_empty()).map(str::to_owned);
    }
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

/// The destinations of a task's outputs and log, and its default.
pub fn all(task: &Params, rules: Rules) -> impl Iterator<Item = String> {
    super::written(task).filter_map(move |(item, _)| of(item, task, rules)).chain(of(&Params::new(), task, rules))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_token_overrides_the_destination_in_new_tasks_only() {
        let task = json!({"destination": "TASK"});
        for (item, current, released) in [
            (json!({"token": "ATLASDATADISK"}), Some("TASK"), "TASK"),
            (json!({"destinationSE": "OWN"}), Some("OWN"), "OWN"),
            (json!({"token": "dst:FAR", "destination": "OWN"}), Some("FAR"), "OWN"),
            (json!({"token": "DISK,dst:FAR/TAPE"}), Some("FAR"), "TASK"),
            (json!({"token": "local"}), None, "TASK"),
            (json!({"token": "local", "destination": "OWN"}), Some("OWN"), "OWN"),
            (json!({"destination": "local"}), None, "local"),
        ] {
            let under = |rules| of(item.as_object().unwrap(), task.as_object().unwrap(), rules);
            assert_eq!(under(Rules::V0_5).as_deref(), current, "{item}");
            assert_eq!(under(Rules::V0_3).as_deref(), Some(released), "{item}");
        }
    }
}
