//! Parses what users type: durations, sizes, points in time, assignments.

use super::last::{LAST, Named};
pub use crate::format::parse::{count, duration, mebibytes, moment, offset, seconds};
use std::ops::RangeInclusive;
use std::time::Duration;

/// Maximum number of ids in one range; nodes accept no more in one call.
const IDS_MAX: u64 = 10_000;

/// A duration, or `0` or `never` for none.
pub fn timeout(text: &str) -> Result<Duration, String> {
    if text == "0" || text.eq_ignore_ascii_case("never") { Ok(Duration::ZERO) } else { duration(text) }
}

/// An id, or `last`.
pub fn id(text: &str) -> Result<u64, String> {
    if text == "last" {
        Ok(LAST)
    } else {
        text.parse().map_err(|_| "invalid ID: expected a number or `last`".to_owned())
    }
}

/// An id, `last`, or a range of ids such as `5-9`.
pub fn ids(text: &str) -> Result<RangeInclusive<u64>, String> {
    if text == "last" {
        return Ok(LAST..=LAST);
    }
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    match (first.parse::<u64>(), last.parse::<u64>()) {
        (Ok(first), Ok(last)) if first <= last && last - first < IDS_MAX => Ok(first..=last),
        (Ok(first), Ok(last)) if first <= last => Err(format!("a range may have at most {IDS_MAX} IDs")),
        _ => Err("expected an ID, a range such as 5-9, or `last`".into()),
    }
}

/// A task's id, name or key, or `last`.
pub fn task(text: &str) -> Result<Named, String> {
    match tasks(text)? {
        Named::Ids(ids) if ids.start() != ids.end() => Err("expected one task, not a range".into()),
        named => Ok(named),
    }
}

/// The same, or a range of ids.
pub fn tasks(text: &str) -> Result<Named, String> {
    let is_number = |part: &str| part.bytes().all(|byte| byte.is_ascii_digit());
    match text == "last" || text.splitn(2, '-').all(is_number) {
        true => ids(text).map(Named::Ids),
        false => Ok(Named::Name(text.to_owned())),
    }
}

pub fn assignment(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((name, value)) if !name.is_empty() => Ok((name.to_owned(), value.to_owned())),
        _ => Err("expected NAME=VALUE".into()),
    }
}

/// An environment variable: `NAME=VALUE`, or `NAME` alone for its value in this process.
pub fn variable(text: &str) -> Result<(String, String), String> {
    if text.is_empty() || text.contains('=') {
        return assignment(text);
    }
    let value = std::env::var_os(text).ok_or("this variable is not set: export it, or specify NAME=VALUE")?;
    Ok((text.to_owned(), value.into_string().map_err(|_| "the value of this variable is not valid UTF-8")?))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::text::now_ms;
    use std::time::Duration;

    #[test]
    fn durations() {
        assert_eq!(duration("10m"), Ok(Duration::from_secs(600)));
        assert_eq!(duration("1h30m"), Ok(Duration::from_secs(5400)));
        assert_eq!(seconds("2h"), Ok(7200));
        for bad in ["", "10", "x", "-1s", "99999999999d"] {
            assert!(duration(bad).is_err(), "{bad:?}");
        }
        assert!(seconds("10ms").is_err() && seconds("200y").is_err());
    }

    #[test]
    fn sizes() {
        assert_eq!(mebibytes("500"), Ok(500));
        assert_eq!(mebibytes("500M"), Ok(500));
        assert_eq!(mebibytes("2G"), Ok(2048));
        assert_eq!(mebibytes("2GiB"), Ok(2048));
        assert_eq!(mebibytes("1TB"), Ok(1024 * 1024));
        for bad in ["", "G", "x", "-1", "9999T", "é"] {
            assert!(mebibytes(bad).is_err(), "{bad:?}");
        }
    }

    #[test]
    fn points_in_time() {
        assert_eq!(moment("2023-11-14T22:13:20Z"), Ok(1_700_000_000_000));
        assert!(moment("1h").unwrap() >= now_ms() + 3_500_000);
        assert!(moment("1960-01-01T00:00:00Z").is_err() && moment("soon").is_err());
    }

    #[test]
    fn ranges_of_ids() {
        assert_eq!(ids("7"), Ok(7..=7));
        assert_eq!(ids("5-9"), Ok(5..=9));
        for bad in ["", "-", "5-", "-5", "9-5", "x", "1-10001"] {
            assert!(ids(bad).is_err(), "{bad:?}");
        }
    }

    #[test]
    fn assignments() {
        assert_eq!(assignment("a=b=c"), Ok(("a".into(), "b=c".into())));
        assert_eq!(assignment("a="), Ok(("a".into(), String::new())));
        assert!(assignment("a").is_err() && assignment("=b").is_err());
        assert_eq!(variable("PATH"), Ok(("PATH".into(), std::env::var("PATH").unwrap())));
        assert!(variable("NOT SET").unwrap_err().contains("export it"));
    }
}
