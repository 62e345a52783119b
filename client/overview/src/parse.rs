//! Parses what users type both into the command line and into the pages.

use crate::text::now_ms;
use moso_proto::counts;
use std::path::{Component, Path, PathBuf};
use std::time::Duration;

/// Maximum duration: a date this far ahead can still be printed.
const DURATION_MAX: Duration = Duration::from_secs(100 * 365 * 86_400);

/// A duration with units, such as `90s` or `1h30m`, or in Slurm's notation, such as `02:00:00` or `1-12`.
pub fn duration(text: &str) -> Result<Duration, String> {
    match slurm_seconds(text.trim()) {
        Some(seconds) => offset(&format!("{seconds}s")),
        None => offset(text),
    }
}

/// Reads `M:S`, `H:M:S`, `D-H`, `D-H:M` and `D-H:M:S`.
fn slurm_seconds(text: &str) -> Option<u64> {
    let number = |text: &str| text.parse::<u32>().ok().filter(|_| !text.starts_with('+')).map(u64::from);
    let (days, clock) = match text.split_once('-') {
        Some((days, clock)) => (Some(number(days)?), clock),
        None => (None, text),
    };
    let parts = clock.split(':').map(number).collect::<Option<Vec<_>>>()?;
    let units: &[u64] = match (days, parts.len()) {
        (None, 2) => &[60, 1],
        (None, 3) | (Some(_), 1..=3) => &[3_600, 60, 1],
        _ => return None,
    };
    Some(days.unwrap_or(0) * 86_400 + parts.iter().zip(units).map(|(part, unit)| part * unit).sum::<u64>())
}

/// A distance from now, such as `10m`. It needs units, because `14:30` would be meant as a time of day here.
pub fn offset(text: &str) -> Result<Duration, String> {
    // Slurm reads a bare number as minutes, while HTCondor, PanDA and the Python package read it as seconds.
    if let Ok(number @ 1..) = text.parse::<u64>() {
        return Err(format!("the unit is missing: write {number}m for minutes, or {number}s for seconds"));
    }
    // humantime would read `1 5m` as 15 minutes.
    for number in text.split(|c: char| !c.is_ascii_digit() && !"., ".contains(c)) {
        unambiguous(number.trim())?;
    }
    match humantime::parse_duration(text) {
        Ok(time) if time > DURATION_MAX => Err("must be at most 100 years".into()),
        Ok(time) => Ok(time),
        Err(error) => Err(format!("{error}; expected a duration such as 90s, 10m, 2h or 1d")),
    }
}

/// A duration of at least a second, in s.
pub fn seconds(text: &str) -> Result<u32, String> {
    let seconds = duration(text)?.as_secs();
    match u32::try_from(seconds) {
        Ok(0) => Err("must be at least 1s".into()),
        Ok(seconds) => Ok(seconds),
        Err(_) => Err("too long".into()),
    }
}

/// A point in time in Unix ms, from a wait such as `10m` or a date such as `2030-01-31T12:00:00Z`.
pub fn moment(text: &str) -> Result<u64, String> {
    if let Ok(wait) = offset(text) {
        return Ok(now_ms().saturating_add(wait.as_millis() as u64));
    }
    let time = humantime::parse_rfc3339_weak(text)
        .map_err(|_| "expected a delay (10m, 2h) or a UTC time (2030-01-31T12:00:00Z)".to_owned())?;
    time.duration_since(std::time::UNIX_EPOCH)
        .map(|time| time.as_millis() as u64)
        .map_err(|_| "must not be before 1970".to_owned())
}

/// Parses `500M`, `1.5G`, `2gb`, or a whole number of MiB. Returns MiB, rounded up.
pub fn mebibytes(text: &str) -> Result<u32, String> {
    let expected = || "expected a size such as 500M, 1.5G or 1T, or a number of MiB".to_owned();
    let text = text.trim().trim_end_matches("iB").trim_end_matches('B').to_ascii_lowercase();
    let (digits, unit) = text.split_at(text.find(char::is_alphabetic).unwrap_or(text.len()));
    let factor = match unit {
        "" => return digits.parse().map_err(|_| expected()),
        "k" | "kb" | "kib" => 1.0 / 1024.0,
        "m" | "mb" | "mib" => 1.0,
        "g" | "gb" | "gib" => 1024.0,
        "t" | "tb" | "tib" => 1024.0 * 1024.0,
        _ => return Err(expected()),
    };
    unambiguous(digits.trim())?;
    let number = digits.trim().parse::<f64>().ok().filter(|number| number.is_sign_positive()).ok_or_else(expected)?;
    u32::try_from((number * factor).ceil() as u64).map_err(|_| "too large".to_owned())
}

/// `fpga=2`.
pub fn count(text: &str) -> Result<(String, u32), String> {
    let (name, count) = text.split_once('=').ok_or("expected NAME=NUMBER, such as fpga=2")?;
    let name = name.trim().to_lowercase();
    let name = if name == "gpus" { counts::GPU.to_owned() } else { name };
    if !counts::is_name(&name) {
        return Err(format!("the name must consist of 1 to {} letters, digits or underscores", counts::NAME_BYTES_MAX));
    } else if ["cpu", "cpus", "core", "cores", "mem", "memory", "disk"].contains(&&*name) {
        return Err("cores, memory and disk are not custom resources: set them with their own options".into());
    }
    Ok((
        name,
        count.trim().parse().ok().filter(|count| *count > 0).ok_or("expected a whole number of at least 1 after =")?,
    ))
}

/// A number that may have a fraction, such as `12.5`.
pub fn number(text: &str) -> Result<f64, String> {
    unambiguous(text)?;
    text.parse().ok().filter(|number: &f64| number.is_finite()).ok_or_else(|| format!("{text:?} is not a number"))
}

/// A share's target: `40`, `12.5` or `33.333%`.
pub fn target(text: &str) -> Result<f64, String> {
    let target = match text.trim_end_matches('%') {
        // Nobody means thousands of per cent.
        percent if percent != text && !percent.contains(',') => percent.trim().parse().or_else(|_| number(percent))?,
        plain => number(plain.trim())?,
    };
    Some(target)
        .filter(|target| target.is_finite() && *target >= 0.0)
        .ok_or_else(|| format!("{text:?} is not a non-negative number"))
}

/// Refuses a number that people in different countries read differently.
fn unambiguous(text: &str) -> Result<(), String> {
    let is_digits = |part: &str| !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_digit());
    let parts: Vec<&str> = text.trim_start_matches(['+', '-']).split(['.', ',', ' ']).collect();
    match parts[..] {
        _ if parts.len() == 1 || !parts.iter().all(|part| is_digits(part)) => Ok(()),
        [whole, rest] if rest.len() == 3 && whole.len() <= 3 && !whole.starts_with('0') && !text.contains(' ') => {
            let fraction = match rest.trim_end_matches('0') {
                "" => String::new(),
                digits if digits == rest => format!(".{rest}0"),
                digits => format!(".{digits}"),
            };
            Err(format!("{text} is ambiguous: write {whole}{rest} or {whole}{fraction}"))
        }
        [_, _] if text.contains('.') => Ok(()),
        _ => Err(format!("{text} is ambiguous: use a point for decimals, and no thousands separator")),
    }
}

/// Makes a job's working directory absolute, because a worker would resolve a relative one against its own.
///
/// # Errors
/// If the path is empty, or the current directory is gone or not UTF-8.
pub fn directory(text: &str) -> Result<String, String> {
    let resolve = || {
        // The current directory may be gone when the job starts, so a path that leaves it must not pass through it.
        let mut rest = Path::new(text).components().peekable();
        let is_dots = |part: &Component<'_>| matches!(part, Component::CurDir | Component::ParentDir);
        let start: PathBuf = std::iter::from_fn(|| rest.next_if(is_dots)).collect();
        let mut path = if start.as_os_str().is_empty() { start } else { start.canonicalize()? };
        path.extend(rest);
        std::path::absolute(path)
    };
    let path = resolve().map_err(|error| format!("cannot resolve the directory {text:?}: {error}"))?;
    path.into_os_string()
        .into_string()
        .map_err(|path| format!("the directory name {path:?} is not valid UTF-8: rename it"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_relative_directory_starts_at_the_current_one() {
        let here = std::env::current_dir().unwrap().display().to_string();
        assert_eq!(directory("."), Ok(here.clone()));
        assert_eq!(directory("./run 7"), Ok(format!("{here}/run 7")));
        assert_eq!(directory("/only/on/workers").as_deref(), Ok("/only/on/workers"));
        assert_eq!(directory("./../run/"), Ok(format!("{}/run", here.rsplit_once('/').unwrap().0)));
        assert_eq!(directory("link/.."), Ok(format!("{here}/link/..")), "only the worker knows where a link leads");
        assert!(directory("").is_err());
    }

    #[test]
    fn times_and_sizes_are_read_as_in_slurm() {
        for (slurm, own) in
            [("02:00:00", "2h"), ("90:30", "90m30s"), ("1-12", "36h"), ("1-0:30", "1d30m"), ("2-01:02:03", "49h2m3s")]
        {
            assert_eq!(duration(slurm).unwrap(), duration(own).unwrap());
            assert!(offset(slurm).is_err() && moment(slurm).is_err(), "{slurm} may be a date or a time of day");
        }
        for text in ["1:", ":1", "-1:00", "1-", "1-2-3", "1:2:3:4", "1:+2", "99999-0"] {
            assert!(duration(text).is_err(), "{text}");
        }
        assert!(duration("30").unwrap_err().contains("30m for minutes"));
        for (text, mib) in [("1.5G", 1_536), ("2gb", 2_048), ("2 GB", 2_048), ("0.1G", 103), ("1025K", 2), ("0", 0)] {
            assert_eq!(mebibytes(text), Ok(mib), "{text}");
        }
        for text in ["1.5", "1,5G", "1.500G", "-1G", "1e3M", "infG", "1P"] {
            assert!(mebibytes(text).is_err(), "{text}");
        }
    }

    #[test]
    fn a_number_that_could_mean_two_things_is_refused() {
        for (text, value) in [("1000", 1e3), ("1.5", 1.5), ("0.125", 0.125), ("1234.567", 1234.567), ("1.1250", 1.125)]
        {
            assert_eq!(number(text), Ok(value));
        }
        for text in ["1,000", "1.000", "1,5", "33.333", "1 000", "1.000,5", "1,000.5", "1.000.000", "-1.000"] {
            assert!(number(text).unwrap_err().contains("is ambiguous"), "{text}");
            assert!(target(text).is_err() && duration(&format!("{text}s")).is_err(), "{text}");
        }
        assert!(number("1.500").unwrap_err().ends_with("write 1500 or 1.5"));
        assert!(number("1.125").unwrap_err().ends_with("write 1125 or 1.1250"));
        assert!(["", "NaN", "inf", "much"].iter().all(|text| number(text).is_err()));
        assert_eq!((target("33.333%"), target("40 %")), (Ok(33.333), Ok(40.0)));
        assert!(["-1", "inf%", "1,5%"].iter().all(|text| target(text).is_err()));
        assert_eq!((duration("1.5h"), duration("1h 30m")), (duration("90m"), Ok(Duration::from_secs(5_400))));
        assert!(duration("1 5m").is_err());
    }
}
