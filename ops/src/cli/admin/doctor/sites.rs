//! Names the queues whose data keep PanDA tasks away.

use super::report::Report;
use crate::format::text;
use moso_client::Client;
use moso_proto::object::kind;
use serde_json::Value;

/// Maximum number of queues that one line names.
const NAMES_MAX: usize = 5;

pub async fn check(client: &Client, report: &mut Report) {
    // The other checks report a cluster that does not answer.
    let queues = client.find_objects::<Value>(kind::PANDA_QUEUE).await.unwrap_or_default();
    if let Some(names) = names(&queues, has_zero_share) {
        report.warning(
            format!("The fairsharepolicy of {names} has a share of 0%. PanDA tasks obey it."),
            "If it is outdated, change it with `moso queue set QUEUE fairsharepolicy=...`.",
        );
    }
    if let Some(names) = names(&queues, has_core_power) {
        report.ok(format!(
            "The corepower of {names} scales the expected run time of PanDA tasks, so \
             a slow site gets fewer long jobs."
        ));
    }
}

fn has_zero_share(data: &Value) -> bool {
    let mut entries = data["fairsharepolicy"].as_str().unwrap_or_default().split(',');
    entries
        .any(|entry| !entry.contains("priority") && matches!(entry.rsplit(':').next().map(str::trim), Some("0" | "0%")))
}

fn has_core_power(data: &Value) -> bool {
    data["corepower"].as_f64().or_else(|| data["corepower"].as_str()?.trim().parse().ok()) > Some(0.0)
}

fn names(queues: &[(String, Value)], is_affected: fn(&Value) -> bool) -> Option<String> {
    let all: Vec<&str> = queues.iter().filter(|(_, data)| is_affected(data)).map(|(name, _)| name.as_str()).collect();
    let (named, more) = all.split_at(all.len().min(NAMES_MAX));
    let more =
        if more.is_empty() { String::new() } else { format!(" and {}", text::counted(more.len(), "more queue")) };
    (!all.is_empty()).then(|| named.join(", ") + &more)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn only_queues_whose_fields_have_an_effect_are_named() {
        let queues = [("A", "type=evgen:10%,type=any:0%", "0"), ("B", "type=evgen:100%,priority<9:0", "8.5")];
        let queues = queues
            .map(|(name, policy, power)| (name.to_owned(), json!({"fairsharepolicy": policy, "corepower": power})));
        assert_eq!(
            [names(&queues, has_zero_share), names(&queues, has_core_power)],
            ["A", "B"].map(|name| Some(name.into()))
        );
    }
}
