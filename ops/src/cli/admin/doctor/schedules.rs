//! Names the schedules that have stopped, or soon will, because their author's rights as an operator expire.

use super::report::Report;
use crate::format::text;
use moso_client::Client;
use moso_client::schedules::ScheduleInfo;

/// How long before the rights expire the warning begins, ms.
const NOTICE_MS: u64 = 14 * 86_400_000;
/// Maximum number of schedules that the warning names.
const NAMES_MAX: usize = 5;

pub async fn check(client: &Client, report: &mut Report) {
    // The other checks report a cluster that does not answer.
    if let Some(names) = expiring(&client.schedules(None).await.unwrap_or_default(), text::now_ms()) {
        report.warning(
            format!("These schedules submit nothing once their operator's rights have expired: {names}."),
            "Run `moso schedule renew NAME --owner OWNER` as an operator, with credentials that last longer.",
        );
    }
}

fn expiring(schedules: &[ScheduleInfo], now_ms: u64) -> Option<String> {
    let describe = |schedule: &ScheduleInfo| {
        let until_ms =
            schedule.rights_until_ms.filter(|until_ms| !schedule.paused && *until_ms < now_ms + NOTICE_MS)?;
        let when = if until_ms <= now_ms { "expired".to_owned() } else { format!("until {}", text::time(until_ms)) };
        Some(format!("{} of {} ({when})", schedule.name, schedule.owner))
    };
    let all: Vec<_> = schedules.iter().filter_map(describe).collect();
    let (named, more) = all.split_at(all.len().min(NAMES_MAX));
    let more = if more.is_empty() { String::new() } else { format!(" and {} more", more.len()) };
    (!all.is_empty()).then(|| named.join(", ") + &more)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn running_schedules_are_named_before_and_after_their_rights_expire() {
        let named = |rights_until_ms, paused| {
            let mut schedule = ScheduleInfo::default();
            (schedule.name, schedule.owner) = ("nightly".into(), "ann".into());
            (schedule.rights_until_ms, schedule.paused) = (rights_until_ms, paused);
            expiring(&[schedule], 1_000)
        };
        assert_eq!(named(Some(1_000), false).unwrap(), "nightly of ann (expired)");
        assert!(named(Some(NOTICE_MS), false).unwrap().starts_with("nightly of ann (until 1970"));
        assert_eq!([named(None, false), named(Some(2 * NOTICE_MS), false), named(Some(1), true)], [None, None, None]);
    }
}
