//! Samples of the record and the commands of schedules.

use moso_queue::base::codec::{decode_value, encode_value};
use moso_queue::leader::schedules::command;
use moso_queue::records::command::{Command, Submit};
use moso_queue::records::schedule::{Advance, Author, Change, Definition, Schedule, ScheduleKey, Verdict, Version};

pub(super) fn schedule() -> Schedule {
    let definition = Definition {
        cron: "30 2 * * *".into(),
        time_zone: "Europe/Zurich".into(),
        allows_overlap: true,
        skips_missed: false,
        expires_after_ms: 60_000,
        author: Author { user: "ada".into(), operator: false, token_issued_s: Some(1) },
        template: "template".into(),
        group: "higgs".into(),
        queue: "CERN".into(),
        jobs: 2,
        files: vec!["file".into()],
    };
    Schedule {
        key: ScheduleKey::new("ada", "nightly"),
        definition,
        version: Version { created_ms: 1_000, changes: 3 },
        paused: true,
        after_ms: 4_000,
        wake_ms: 5_000,
        fired: decode_value(&encode_value(&vec![(2_000_u64, 3_000_u64)]), "ranges").expect("it is a list of pairs"),
        last_task: 4,
        last_period_ms: 3_000,
        fired_periods: 5,
        skipped_periods: 6,
        missed_periods: 7,
        error: Some((4_500, "locked".into())),
    }
}

pub(super) fn samples() -> impl Iterator<Item = (&'static str, Vec<u8>)> {
    let Schedule { key, definition, version, .. } = schedule();
    let advance = |verdict| Change::Advance(Advance { version, period_ms: 6_000, missed: 1, next_ms: 7_000 }, verdict);
    let task = Command::Submit(Submit { array: 1, ..Submit::default() }.into()).to_bytes();
    let changes = [
        ("command/schedule-put", Change::Put(definition)),
        ("command/schedule-pause", Change::Pause),
        ("command/schedule-resume", Change::Resume),
        ("command/schedule-remove", Change::Remove),
        ("command/schedule-wait", advance(Verdict::Wait)),
        ("command/schedule-skip", advance(Verdict::Skip)),
        ("command/schedule-submit", advance(Verdict::Submit(task.into()))),
        ("command/schedule-fail", advance(Verdict::Fail("locked".into()))),
    ];
    let commands = changes.map(|(name, change)| (name, command(key.clone(), change).to_bytes()));
    commands.into_iter().chain([("record/schedule", encode_value(&schedule()))])
}
