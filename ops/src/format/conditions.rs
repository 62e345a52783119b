//! Reads conditions on the history as people type them.

use super::{states, text};
use moso_history::DAY;
use std::time::{Duration, UNIX_EPOCH};

pub type Condition = (String, String);

/// The condition as the history knows it: its column and a state in any letter case, and a day in several spellings.
pub fn plain((column, value): Condition) -> Result<Condition, String> {
    let column = column.trim().to_lowercase();
    let value = match column.as_str() {
        "state"
            if let Ok([state]) = states::of_jobs(&value).as_deref()
                && state.is_final() =>
        {
            state.to_string()
        }
        "day" => day(value.trim(), text::now_ms())?,
        "hour" => value.trim().trim_end_matches(":00").replace('T', " "),
        _ => value,
    };
    Ok((column, value))
}

fn day(typed: &str, now_ms: u64) -> Result<String, String> {
    let named = |ms| Ok(moso_history::period_name(ms, DAY));
    let numbers: Option<Vec<u32>> = typed.split(['-', '/', '.']).map(|part| part.parse().ok()).collect();
    match (typed.to_lowercase().as_str(), numbers.as_deref()) {
        ("today", _) => named(now_ms),
        ("yesterday", _) => named(now_ms - DAY.as_millis() as u64),
        (_, Some([year @ 1_000..10_000, month, day])) => Ok(format!("{year}-{month:02}-{day:02}")),
        (_, Some([day, month, year @ 1_000..10_000])) if typed.contains('.') => {
            Ok(format!("{year}-{month:02}-{day:02}"))
        }
        // With slashes, countries differ on which comes first.
        _ => Err(format!("{typed:?} is an invalid or ambiguous date: use a date like 2030-01-31, today or yesterday")),
    }
}

/// How far back a query must look to find the day or hour that a condition names. `None`: none does.
pub fn reach(conditions: &[Condition]) -> Option<Duration> {
    let (_, value) = conditions.iter().find(|(column, _)| column == "day" || column == "hour")?;
    let start = humantime::parse_rfc3339_weak(&format!("{} 00:00:00", value.get(..10)?)).ok()?;
    let days =
        (text::now_ms() / 1_000).saturating_sub(start.duration_since(UNIX_EPOCH).ok()?.as_secs()) / DAY.as_secs();
    Some(DAY * (days as u32 + 1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn days_are_read_in_every_spelling_that_leaves_no_doubt() {
        for typed in ["2023-11-04", "2023/11/4", "4.11.2023", "Yesterday"] {
            assert_eq!(day(typed, 1_699_200_000_000).as_deref(), Ok("2023-11-04"), "{typed}");
        }
        assert!(["4/11/2023", "4.11.23", "soon"].iter().all(|typed| day(typed, 0).is_err()));
        assert_eq!(plain(("State".into(), "FAILED".into())), Ok(("state".into(), "failed".into())));
        assert!(reach(&[("day".into(), "2023-11-04".into())]) > Some(365 * DAY));
    }
}
