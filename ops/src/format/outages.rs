//! A queue's downtimes, and whether its jobs may overlap.

use super::text;
use moso_proto::object::outages::{Downtime, Outages};

/// What differs from the defaults, for people.
pub fn describe(outages: &Outages) -> String {
    downtime_text(outages).unwrap_or_default() + if outages.allow_overlap { overlap_text(true) } else { "" }
}

pub fn downtime_text(outages: &Outages) -> Option<String> {
    let line = |Downtime { from_ms, until_ms, reason, .. }: &Downtime| {
        let reason = if reason.is_empty() { String::new() } else { format!(" ({})", text::plain(reason)) };
        format!("Downtime from {} until {}{reason}.\n", text::time(*from_ms), text::time(*until_ms))
    };
    let lines: String = outages.downtimes.iter().filter(|down| down.until_ms > text::now_ms()).map(line).collect();
    (!lines.is_empty()).then(|| {
        lines
            + "During a downtime, unreachable workers keep their leases, but stop their jobs after \
         --outage-grace.\n"
    })
}

pub fn overlap_text(allow: bool) -> &'static str {
    match allow {
        true => "Jobs keep running while their worker is disconnected, although another attempt may start.\n",
        false => "Jobs are suspended while their worker is disconnected, unless their task allows overlap.\n",
    }
}
