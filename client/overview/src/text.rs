//! Formats times, durations, sizes and fields for people.

use std::fmt::Display;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// Maximum number of ranges of ids that are printed: a few lines.
const RANGES_MAX: usize = 20;

/// `1 core`, `8 cores`.
pub fn cores(number: impl Into<u64>) -> String {
    counted(number.into(), "core")
}

/// A number with its thousands, such as 10,000,000.
pub fn count(number: impl ToString) -> String {
    let (digits, mut text) = (number.to_string(), String::new());
    for (at, digit) in digits.chars().enumerate() {
        if at > 0 && (digits.len() - at).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

/// `1 job`, `1,200 jobs`.
pub fn counted(number: impl ToString, noun: &str) -> String {
    plural(number, noun, &format!("{noun}s"))
}

/// A number with the words that agree with it: `1 job matches`, `1,200 jobs match`.
pub fn plural(number: impl ToString, one: &str, other: &str) -> String {
    let number = count(number);
    format!("{number} {}", agree(&number, one, other))
}

/// The words that agree with a number, for places where they do not follow it.
pub fn agree<'a>(number: impl ToString, one: &'a str, other: &'a str) -> &'a str {
    if number.to_string() == "1" { one } else { other }
}

/// A point in time in UTC, from Unix ms; empty for 0.
pub fn time(ms: u64) -> String {
    // The largest time that humantime prints: the year 9999.
    if ms == 0 || ms > 253_402_300_799_000 {
        return String::new();
    }
    humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_millis(ms)).to_string()
}

/// A duration in its two largest units; empty for 0.
pub fn span_ms(ms: u64) -> String {
    match ms {
        0 => String::new(),
        1..1_000 => format!("{ms}ms"),
        1_000..60_000 if !ms.is_multiple_of(1_000) => format!("{:.1}s", ms as f64 / 1_000.0),
        _ => {
            let text = humantime::format_duration(Duration::from_secs(ms / 1_000)).to_string();
            text.split(' ').take(2).collect::<Vec<_>>().join(" ")
        }
    }
}

/// The time from `start` to `end`, both Unix ms. An `end` of 0 means now; empty if `start` is 0.
pub fn between_ms(start: u64, end: u64) -> String {
    let end = if end == 0 { now_ms() } else { end };
    match start {
        0 => String::new(),
        _ => span_ms(end.saturating_sub(start).max(1)),
    }
}

/// A size such as `1.5 GiB`.
pub fn bytes(bytes: u64) -> String {
    const UNITS: [&str; 5] = ["KiB", "MiB", "GiB", "TiB", "PiB"];
    let mut value = bytes as f64;
    let mut unit = "B";
    for larger in UNITS {
        if value < 1024.0 {
            break;
        }
        value /= 1024.0;
        unit = larger;
    }
    match unit {
        "B" => format!("{bytes} B"),
        unit => format!("{value:.1} {unit}"),
    }
}

/// A number; empty for 0, where 0 means "none".
pub fn some(number: u64) -> String {
    match number {
        0 => String::new(),
        number => number.to_string(),
    }
}

/// Ids in order, as ranges such as `5-9`. A long list is cut short.
pub fn ids(ids: &[u64]) -> String {
    let mut ids = ids.to_vec();
    ids.sort_unstable();
    let runs = ids.chunk_by(|a, b| a + 1 == *b).map(|run| match (run[0], run[run.len() - 1]) {
        (first, last) if first == last => first.to_string(),
        (first, last) => format!("{first}-{last}"),
    });
    let runs: Vec<String> = runs.collect();
    let more = if runs.len() > RANGES_MAX { ", …" } else { "" };
    runs[..runs.len().min(RANGES_MAX)].join(", ") + more
}

/// One line for each name and value; rows with an empty value are left out.
pub fn fields<const N: usize>(rows: [(&str, &dyn Display); N]) -> String {
    let rows = rows.map(|(name, value)| (name, super::terminal::line(&value.to_string())));
    let shown = rows.iter().filter(|(_, value)| !value.is_empty());
    let width = shown.clone().map(|(name, _)| name.len()).max().unwrap_or(0);
    shown.map(|(name, value)| format!("{name:width$}  {value}\n")).collect()
}

/// Others' text on one line, without the characters that control a terminal.
pub fn plain(text: &str) -> String {
    text.replace(char::is_control, " ")
}

pub fn now_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |time| time.as_millis() as u64)
}

/// A word of a command that people copy into a shell.
pub fn shell_word(word: &str) -> String {
    match word.chars().all(|c| c.is_alphanumeric() || "/._-:,+@".contains(c)) {
        true => word.to_owned(),
        false => format!("'{}'", word.replace('\'', r"'\''")),
    }
}

/// An argument as it must be typed into a shell.
pub fn quoted(word: &str) -> String {
    let is_plain = !word.is_empty() && word.chars().all(|c| c.is_alphanumeric() || "-_./:=@%+".contains(c));
    if is_plain { word.to_owned() } else { format!("'{}'", word.replace('\'', r"'\''")) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_and_spans() {
        assert_eq!(time(0), "");
        assert_eq!(time(u64::MAX), "");
        assert_eq!(time(1_700_000_000_123), "2023-11-14T22:13:20Z");
        assert_eq!(span_ms(0), "");
        assert_eq!(span_ms(250), "250ms");
        assert_eq!(span_ms(1_500), "1.5s");
        assert_eq!(span_ms(60_000), "1m");
        assert_eq!(span_ms(5_025_000), "1h 23m");
        assert_eq!(between_ms(0, 5), "");
        assert_eq!(between_ms(1_000, 3_000), "2s");
    }

    #[test]
    fn only_one_is_singular() {
        assert_eq!([0, 1, 11, 1_001].map(|jobs| counted(jobs, "job")), ["0 jobs", "1 job", "11 jobs", "1,001 jobs"]);
        assert_eq!([1, 2].map(|jobs| plural(jobs, "job waits", "jobs wait")), ["1 job waits", "2 jobs wait"]);
    }

    #[test]
    fn ranges_of_ids() {
        assert_eq!(ids(&[9, 3, 1, 4, 5]), "1, 3-5, 9");
        assert!(ids(&(0..100).map(|n| 2 * n).collect::<Vec<_>>()).ends_with("38, …"));
    }

    #[test]
    fn sizes() {
        assert_eq!(bytes(0), "0 B");
        assert_eq!(bytes(1_536), "1.5 KiB");
        assert_eq!(bytes(3 << 30), "3.0 GiB");
        assert_eq!(bytes(u64::MAX), "16384.0 PiB");
    }

    #[test]
    fn empty_fields_are_left_out() {
        let text = fields([("state", &"done"), ("reason", &""), ("id", &7)]);
        assert_eq!(text, "state  done\nid     7\n");
    }
}
