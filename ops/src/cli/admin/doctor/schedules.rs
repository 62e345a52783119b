//! Names the schedules that keep an operator's rights, which no identity provider can take away.

use super::report::Report;
use moso_client::Client;
use std::collections::BTreeMap;

pub async fn check(client: &Client, report: &mut Report) {
    let mut by_author = BTreeMap::<String, Vec<String>>::new();
    // The other checks report a cluster that does not answer.
    for schedule in client.schedule_authors().await.unwrap_or_default() {
        if schedule.operator && !schedule.author.is_empty() {
            by_author.entry(schedule.author).or_default().push(format!("{} of {}", schedule.name, schedule.owner));
        }
    }
    for (author, names) in by_author {
        report.warning(
            format!("These schedules carry the operator rights of {author}: {}.", names.join(", ")),
            "Declare them again without that role, or run `moso user offboard NAME` when their author leaves.",
        );
    }
}
