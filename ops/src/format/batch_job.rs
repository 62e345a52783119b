//! The batch job in which a pilot ran an attempt, as text.

use super::text::{self, fields};
use moso_proto::v1::BatchJob;

/// The fields but for the logs, a line each.
pub fn summary(batch: &BatchJob) -> String {
    let pilots_id = if batch.pilot_batch_id == batch.id() { "" } else { &batch.pilot_batch_id };
    fields([
        ("batch id", &batch.id()),
        ("at the site", &pilots_id),
        ("Harvester", &batch.worker().unwrap_or_else(|| batch.harvester.clone())),
        ("state", &batch.state),
        ("batch state", &batch.batch_state),
        ("exit code", &batch.exit_code.map(|code| code.to_string()).unwrap_or_default()),
        ("error code", &if batch.error_code == 0 { String::new() } else { batch.error_code.to_string() }),
        ("message", &batch.message),
        ("queue", &batch.queue),
        ("CE", &batch.computing_element),
        ("submitted by", &batch.submission_host),
        ("host", &batch.host),
        ("submitted", &text::time(batch.submitted_ms)),
        ("started", &text::time(batch.started_ms)),
        ("ended", &text::time(batch.ended_ms)),
        ("events", &text::some(batch.events)),
    ])
}

/// The names and addresses of its logs.
pub fn logs(batch: &BatchJob) -> Vec<(&'static str, &str)> {
    let all = [("stdout", &*batch.stdout), ("stderr", &*batch.stderr), ("batch log", &*batch.batch_log)];
    all.into_iter().filter(|(_, address)| !address.is_empty()).collect()
}

/// Whether a page may link to an address that a site has named.
pub fn is_link(address: &str) -> bool {
    address.starts_with("https://") || address.starts_with("http://")
}

pub fn details(batch: &BatchJob) -> String {
    summary(batch) + &fields([("stdout", &batch.stdout), ("stderr", &batch.stderr), ("batch log", &batch.batch_log)])
}
