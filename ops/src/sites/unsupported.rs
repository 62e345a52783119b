//! Names the fields of a site's description that PanDA uses to place jobs, but moso does not.

use regex::Regex;
use serde_json::Value;

const FIELDS: [&str; 6] =
    ["maxdiskio", "maxinputsize", "pledgedcpu", "releases", "transferringlimit", "validatedreleases"];

/// Whether the field states something that dispatch ignores. CRIC lists all fields, with empty values if they are unset.
pub fn is_ignored(field: &str, value: &Value) -> bool {
    let is_unread = |part: &str| match part.trim().split_once('=') {
        Some(("type" | "group" | "gshare", pattern)) => Regex::new(&pattern.replace('*', ".*")).is_err(),
        _ => part.trim().starts_with("priority"),
    };
    field == "fairsharepolicy" && value.as_str().is_some_and(|policy| policy.split([',', ':']).any(is_unread))
        || FIELDS.contains(&field)
            && match value {
                Value::Null => false,
                Value::Bool(flag) => *flag,
                Value::Number(number) => number.as_f64() != Some(0.0),
                Value::String(text) => !text.trim().is_empty(),
                Value::Array(list) => !list.is_empty(),
                Value::Object(map) => !map.is_empty(),
            }
}

/// One warning, however many queues have these fields.
pub fn warning(fields: impl IntoIterator<Item = String>) -> Option<String> {
    let mut fields = Vec::from_iter(fields);
    fields.sort_unstable();
    fields.dedup();
    (!fields.is_empty()).then(|| {
        format!(
            "warning: these fields are not supported for placing jobs, and are only passed on to pilots and \
             Harvester: {}. To keep jobs away from a site, leave it out of the queues that they are submitted to",
            fields.join(", ").replace(
                "fairsharepolicy",
                "fairsharepolicy (conditions on the priority, and entries from an invalid pattern on)"
            )
        )
    })
}

/// The ignored fields among `KEY=VALUE` arguments.
pub fn assigned(assignments: &[(String, String)]) -> impl Iterator<Item = String> {
    assignments.iter().filter_map(|(key, text)| {
        let field = key.split('.').next()?.to_lowercase();
        is_ignored(&field, &super::values::guess(text)).then_some(field)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn only_unsupported_fields_with_a_value_are_named() {
        let data = json!({"corepower": 14.5, "fairsharepolicy": "priority<=9:0", "maxrss": 2_000, "maxinputsize": 0,
            "wnconnectivity": "", "releases": [], "transferringlimit": null});
        let named = data.as_object().unwrap().iter().filter(|(field, value)| is_ignored(field, value));
        assert_eq!(named.map(|(field, _)| field).collect::<Vec<_>>(), ["fairsharepolicy"]);
        assert!(!is_ignored("fairsharepolicy", &json!("type=evgen:0%,group=AP_(Higgs|S*):30%")));
        assert!(is_ignored("fairsharepolicy", &json!("group=AP_(Higgs:0%")));
    }
}
