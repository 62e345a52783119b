//! Parses what users type both into the command line and into the pages.

use std::time::Duration;

/// Maximum duration: a date this far ahead can still be printed.
const DURATION_MAX: Duration = Duration::from_secs(100 * 365 * 86_400);

/// `10m`, `2h`, `1h30m`, `90s`.
pub fn duration(text: &str) -> Result<Duration, String> {
    match humantime::parse_duration(text) {
        Ok(time) if time > DURATION_MAX => Err("must be at most 100 years".into()),
        Ok(time) => Ok(time),
        Err(error) => Err(format!("{error}; expected a duration such as 90s, 10m, 2h or 1d")),
    }
}
