//! Evaluates a cron expression in a time zone. The zone data is compiled in, so that the host's does not matter.

use crate::Fault;
use crate::records::schedule::Fired;
use croner::Cron;
use croner::parser::{CronParser, FixedTimeRule};
use jiff::tz::{TimeZone, TimeZoneDatabase};
use jiff::{Timestamp, ZonedDateTime};
use moso_proto::Code;

pub struct Calendar {
    cron: Cron,
    zone: TimeZone,
}

impl Calendar {
    /// An empty `zone` means UTC.
    pub fn parse(cron: &str, zone: &str) -> Result<Self, Fault> {
        let invalid = |why: &str| {
            let text = format!(
                "{cron:?} is not a valid cron expression ({why}): use the five fields minute, hour, day of month, month \
                 and day of week, as in \"30 2 * * mon-fri\", six with seconds first, or @hourly, @daily, @weekly, \
                 @monthly or @yearly"
            );
            Fault::new(Code::Invalid, text)
        };
        check_dialect(cron)?;
        let (fields, is_word) = (cron.split_whitespace().count(), cron.trim().starts_with('@'));
        if !is_word && !(5..=6).contains(&fields) {
            return Err(invalid(&format!("the number of fields is {fields}")));
        }
        check_steps(cron)?;
        // As in Vixie cron, lists and ranges are fixed times too. Sloppy ranges are steps such as `0/15`.
        let parser = CronParser::builder().fixed_time_rule(FixedTimeRule::NoWildcard).sloppy_ranges(true);
        // In crontab(5), both day fields must match if either starts with `*`. By default, croner excepts `*/2`.
        let needs_both_days = cron.split_whitespace().rev().step_by(2).take(2).any(|day| day.starts_with('*'));
        let cron = parser.dom_and_dow(needs_both_days).build().parse(cron).map_err(|error| match is_word {
            true => invalid("this word is not supported"),
            false => invalid(error.to_string().trim_end_matches('.')),
        })?;
        let name = if zone.trim().is_empty() { "UTC" } else { zone.trim() };
        let zone = TimeZoneDatabase::bundled().get(name).ok().filter(|zone| !zone.is_unknown()).ok_or_else(|| {
            let text = format!("there is no time zone {name:?}: use an IANA name such as Europe/Zurich or UTC");
            Fault::new(Code::Invalid, text)
        })?;
        Ok(Calendar { cron, zone })
    }

    /// The zone's name in its official spelling.
    pub fn zone_name(&self) -> &str {
        self.zone.iana_name().unwrap_or("UTC")
    }

    /// The first period after this time.
    pub fn next_ms(&self, time_ms: u64) -> Option<u64> {
        unix_ms(&self.cron.find_next_occurrence(&self.local(time_ms)?, false).ok()?)
    }

    /// The last period at or before this time.
    pub fn latest_ms(&self, time_ms: u64) -> Option<u64> {
        unix_ms(&self.cron.find_previous_occurrence(&self.local(time_ms)?, true).ok()?)
    }

    /// The periods after this time that have not fired.
    pub fn open_periods(&self, mut time_ms: u64, fired: &Fired) -> impl Iterator<Item = u64> {
        std::iter::from_fn(move || {
            loop {
                time_ms = self.next_ms(time_ms)?;
                let Some(until_ms) = fired.until_ms(time_ms) else { return Some(time_ms) };
                time_ms = until_ms;
            }
        })
    }

    fn local(&self, time_ms: u64) -> Option<ZonedDateTime> {
        Some(timestamp(time_ms)?.to_zoned_datetime(self.zone.clone()))
    }
}

/// Refuses a step that is larger than its field. It would match only its first value, so `*/90` minutes would be hourly.
fn check_steps(cron: &str) -> Result<(), Fault> {
    // The last field comes first, because the seconds are optional.
    let sizes = [("day of week", 7), ("month", 12), ("day of month", 31), ("hour", 24), ("minute", 60), ("second", 60)];
    for (field, (name, size)) in cron.split_whitespace().rev().zip(sizes) {
        let mut steps = field.split(',').filter_map(|part| part.split_once('/')?.1.parse::<u64>().ok());
        if let Some(step) = steps.find(|step| *step > size) {
            let text = format!(
                "the step {step} in the {name} field of {cron:?} exceeds the maximum of {size}, because steps restart in \
                 each field: use a larger unit, as in \"0 */2 * * *\" for every 120 minutes, or list the times in one or \
                 more schedules"
            );
            return Err(Fault::new(Code::Invalid, text));
        }
    }
    Ok(())
}

/// Refuses the forms of other schedulers that would be misread, or that the parser rejects without advice.
fn check_dialect(cron: &str) -> Result<(), Fault> {
    let weekdays = cron.split_whitespace().last().unwrap_or_default();
    let has_numbered_weekday = weekdays.split([',', '-']).any(|day| day.starts_with(|c: char| c.is_ascii_digit()));
    let is_reversed = |range: &str| {
        let Some((from, to)) = range.split_once('-') else { return false };
        matches!((from.parse::<u32>(), to.parse::<u32>()), (Ok(from), Ok(to)) if from > to && to > 0)
    };
    let problem = if cron.to_uppercase().contains("TZ=") {
        "contains a time zone: pass the zone separately, for example with --time-zone"
    } else if cron.contains('?') && has_numbered_weekday {
        "is ambiguous, because day 1 is Sunday in Quartz and Monday in crontab: use names such as mon-fri"
    } else if cron.split([' ', '\t', ',', '/']).any(is_reversed) {
        "contains a range that ends before it starts: split it, as in 22-23,0-2"
    } else {
        return Ok(());
    };
    Err(Fault::new(Code::Invalid, format!("the cron expression {cron:?} {problem}")))
}

/// A period as it appears in the name of its task. It is in UTC, because a local time can occur twice.
pub fn period_label(period_ms: u64) -> String {
    timestamp(period_ms).unwrap_or(Timestamp::MAX).strftime("%Y%m%dT%H%M%SZ").to_string()
}

fn timestamp(time_ms: u64) -> Option<Timestamp> {
    Timestamp::from_second((time_ms / 1_000) as i64).ok()
}

fn unix_ms(time: &ZonedDateTime) -> Option<u64> {
    time.timestamp().as_millisecond().try_into().ok()
}
