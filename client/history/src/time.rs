//! Days, hours and minutes, by which jobs are grouped. All are in UTC.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// A day.
pub const DAY: Duration = Duration::from_secs(86_400);
/// An hour.
pub const HOUR: Duration = Duration::from_secs(3_600);
/// A minute.
pub const MINUTE: Duration = Duration::from_secs(60);
/// The last second of the year 9999 in Unix ms: later dates have no four-digit year.
const DATE_MS_MAX: u64 = 253_402_300_799_000;

/// The name that groups have for the [`DAY`], [`HOUR`] or [`MINUTE`] of a Unix time: `2030-01-31`, `2030-01-31 12` or
/// `2030-01-31 12:05`.
pub fn period_name(ms: u64, period: Duration) -> String {
    let time = humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_millis(ms.min(DATE_MS_MAX))).to_string();
    let length = match period {
        DAY => 10,
        MINUTE => 16,
        _ => 13,
    };
    time[..length].replace('T', " ")
}

/// The Unix time at which the period with this name begins.
pub(crate) fn period_start(name: &str, period: Duration) -> Option<u64> {
    let rest = match period {
        DAY => " 00:00:00",
        MINUTE => ":00",
        _ => ":00:00",
    };
    humantime::parse_rfc3339_weak(&format!("{name}{rest}")).ok().map(unix_ms)
}

pub(crate) fn unix_ms(time: SystemTime) -> u64 {
    time.duration_since(UNIX_EPOCH).map_or(0, |time| time.as_millis() as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_name_of_a_period_leads_back_to_its_start() {
        for (period, name, start) in [
            (DAY, "2023-11-14", 1_699_920_000_000),
            (HOUR, "2023-11-14 22", 1_699_999_200_000),
            (MINUTE, "2023-11-14 22:13", 1_699_999_980_000),
        ] {
            assert_eq!(period_name(1_700_000_000_123, period), name);
            assert_eq!(period_start(name, period), Some(start));
        }
        assert_eq!(period_start("14.11.2023", DAY), None);
    }
}
