//! The cluster's retry rules: what follows when an attempt fails in a certain way.

use serde::{Deserialize, Serialize};

/// The table of rules. A rule of the task itself comes first.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Rules {
    /// The first row that matches a failure decides.
    pub rows: Vec<FaultRule>,
}

/// A row. It matches a failure for which all that it names is true.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct FaultRule {
    /// What it is about, for people and metrics.
    pub name: String,
    /// Exit codes or error codes; empty: any.
    #[serde(default)]
    pub codes: Vec<i32>,
    /// Part of the job that reported the error, such as `pilot` or `exe`, in any letter case; empty: any.
    #[serde(default)]
    pub source: String,
    /// Part of the error's text, in any letter case; empty: any.
    #[serde(default)]
    pub text: String,
    /// The queue where it ran, in which `*` stands for any characters; empty: any.
    #[serde(default)]
    pub queue: String,
    /// The job's label, in any letter case; empty: any.
    #[serde(default)]
    pub label: String,
    /// What follows.
    pub then: FaultThen,
    /// Whether matches are only counted, and the next rows decide.
    #[serde(default)]
    pub dry_run: bool,
}

/// What follows a failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FaultThen {
    /// The job has failed for good.
    Stop,
    /// The attempt does not count.
    Free,
    /// The next attempt gets more memory.
    Memory {
        /// Of what the attempt asked for, or used if that is more.
        percent: u32,
        /// 0: no limit.
        #[serde(default)]
        most_mib: u32,
    },
    /// The next attempt runs at another queue, if the job was submitted to several and one can take it.
    Elsewhere,
}

/// A failed attempt.
#[derive(Clone, Debug, Default)]
pub struct Failure<'a> {
    /// The queue where it ran.
    pub queue: &'a str,
    /// The job's label.
    pub label: &'a str,
    /// Exit code of the payload.
    pub exit_code: i32,
    /// Source, code and text.
    pub errors: Vec<(&'a str, i32, &'a str)>,
}

impl Default for Rules {
    /// Faults of a site or a machine, as PanDA's pilots report them, use up no attempts. But pilots also report 1368
    /// and 1378 when a user's program exits with 3 or 2, so these count. A file that the program misses will not be
    /// there the next time.
    fn default() -> Self {
        let row = |name: &str, codes: &[i32], then| FaultRule {
            name: name.to_owned(),
            codes: codes.to_vec(),
            source: "pilot".to_owned(),
            text: String::new(),
            queue: String::new(),
            label: String::new(),
            then,
            dry_run: false,
        };
        let storage = [
            1099, 1133, 1135, 1136, 1137, 1141, 1145, 1151, 1152, 1171, 1172, 1180, 1181, 1316, 1322, 1333, 1338, 1361,
            1383,
        ];
        let memory = FaultThen::Memory { percent: 150, most_mib: 0 };
        let missing = FaultRule {
            text: "no such file or directory".to_owned(),
            label: "user".to_owned(),
            ..row("missing file", &[1305, 1368, 1378], FaultThen::Stop)
        };
        let rows = vec![
            row("storage", &storage, FaultThen::Free),
            row("batch system", &[1200, 1201, 1202, 1379], FaultThen::Free),
            row("machine", &[1098, 1199, 1309, 1318, 1327, 1332, 1344, 1348, 1377], FaultThen::Free),
            FaultRule { source: String::new(), ..row("memory", &crate::pilot::error::NO_MEMORY, memory) },
            missing,
        ];
        Rules { rows }
    }
}

impl Rules {
    /// What follows a failure, and the rows that match it: the one that decides, and the dry runs before it.
    pub fn judge(&self, failure: &Failure<'_>) -> (Option<FaultThen>, Vec<usize>) {
        let mut matching = Vec::new();
        for (at, row) in self.rows.iter().enumerate().filter(|(_, row)| row.matches(failure)) {
            matching.push(at);
            if !row.dry_run {
                return (Some(row.then), matching);
            }
        }
        (None, matching)
    }
}

impl FaultRule {
    fn matches(&self, failure: &Failure<'_>) -> bool {
        // No name begins or ends with a space, so a rule that kept one would never match.
        let (own_source, label, queue) = (self.source.trim(), self.label.trim(), self.queue.trim());
        let coded = |code: i32| self.codes.is_empty() || self.codes.contains(&code);
        let error = |&(source, code, text): &(&str, i32, &str)| {
            // A pilot negates the code of an error that another attempt may avoid.
            let code = if source == "pilot" { code.saturating_abs() } else { code };
            let said = || self.text.is_empty() || text.to_lowercase().contains(&self.text.to_lowercase());
            (own_source.is_empty() || own_source.eq_ignore_ascii_case(source)) && coded(code) && said()
        };
        let exit = own_source.is_empty() && self.text.is_empty() && coded(failure.exit_code);
        (label.is_empty() || label.eq_ignore_ascii_case(failure.label))
            && (queue.is_empty() || fits(queue, failure.queue))
            && (exit || failure.errors.iter().any(error))
    }
}

/// Whether a name fits a pattern, in which `*` stands for any characters.
fn fits(pattern: &str, name: &str) -> bool {
    let mut parts = pattern.split('*');
    let Some(mut rest) = parts.next().and_then(|start| name.strip_prefix(start)) else { return false };
    let Some(end) = parts.next_back() else { return rest.is_empty() };
    for part in parts {
        let Some((_, after)) = rest.split_once(part) else { return false };
        rest = after;
    }
    rest.ends_with(end)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_row_that_matches_and_is_no_dry_run_decides() {
        let rules: Rules = serde_json::from_str(
            r#"{"rows": [
                {"name": "counted", "codes": [137], "then": "stop", "dry_run": true},
                {"name": "killed", "codes": [137, 9], "queue": "CERN*", "then": {"memory": {"percent": 200}}},
                {"name": "disk", "source": "exe", "text": "No Space", "label": "user", "then": "free"},
                {"name": "pilot", "codes": [1137], "source": "pilot", "then": "free"}]}"#,
        )
        .unwrap();
        let memory = FaultThen::Memory { percent: 200, most_mib: 0 };
        let failure =
            |queue, exit_code, errors: &[_]| Failure { queue, label: "user", exit_code, errors: errors.into() };
        let full = ("exe", 1, "no space left");
        for (failure, then, rows) in [
            (failure("CERN-1", 137, &[]), Some(memory), vec![0, 1]),
            (failure("BNL", 137, &[]), None, vec![0]),
            (failure("BNL", 1, &[full]), Some(FaultThen::Free), vec![2]),
            (Failure { label: "managed", ..failure("BNL", 1, &[full]) }, None, vec![]),
            (failure("BNL", 1, &[("pilot", 1, "no space left")]), None, vec![]),
            (failure("BNL", 0, &[("pilot", -1137, "")]), Some(FaultThen::Free), vec![3]),
            (failure("BNL", 1137, &[]), None, vec![]),
        ] {
            assert_eq!(rules.judge(&failure), (then, rows), "{failure:?}");
        }
    }

    #[test]
    fn a_rule_matches_however_its_names_were_typed() {
        let typed =
            r#"{"rows": [{"name": "a", "source": " Pilot", "label": "User ", "queue": " Q* ", "then": "free"}]}"#;
        let rules: Rules = serde_json::from_str(typed).unwrap();
        let failure = Failure { queue: "Q1", label: "user", exit_code: 0, errors: vec![("pilot", 1, "")] };
        assert_eq!(rules.judge(&failure).0, Some(FaultThen::Free));
    }

    #[test]
    fn a_star_stands_for_any_characters() {
        for (pattern, name, fit) in [
            ("CERN", "CERN", true),
            ("CERN", "CERN-1", false),
            ("CERN*", "CERN", true),
            ("*_GPU", "BNL_GPU", true),
            ("*a*b*", "xaxbx", true),
            ("*a*b", "xbxa", false),
            ("ab*ba", "aba", false),
        ] {
            assert_eq!(fits(pattern, name), fit, "{pattern} {name}");
        }
    }
}
