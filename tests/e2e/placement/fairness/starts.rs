//! Tries each way to start a job against each right, ban and cap.

use super::ways::{ADDING, CHANGING, OTHER, Owner, Target, Way};
use super::{Caller, Site};
use crate::common::{DEADLINE, take_one, takes_nothing};
use crate::security::token;
use futures::future::join_all;
use moso_client::v1::Selector;
use moso_needs::needs;
use std::collections::BTreeSet;
use std::time::Duration;

/// What a call must do.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Expected {
    Starts,
    /// It starts jobs, but not in the share that the owner has lost.
    StartsInAnotherShare,
    /// It changes nothing, and says one of these.
    Refused(&'static [&'static str]),
}
use Expected::*;

/// Who calls.
#[derive(Clone, Copy)]
enum Who {
    Owner,
    OwnerWithoutRole,
    OwnerWithoutGroup,
    Stranger,
}

struct Row {
    /// Of the row's own user, group, share and queue.
    name: &'static str,
    /// What an operator types once the owner's tasks are there. `@` stands for the name.
    commands: &'static [&'static str],
    who: Who,
    expected: fn(Way) -> Expected,
    /// The job that runs already fills a cap, so that no other one gets a worker.
    is_full: bool,
}

const fn row(name: &'static str, commands: &'static [&'static str], expected: fn(Way) -> Expected) -> Row {
    Row { name, commands, who: Who::Owner, expected, is_full: false }
}

const NOT_THEIRS: &[&str] = &["belongs to", "not the task owner", "another owner", "is not yours", "not in the group"];
const TABLE: [Row; 18] = [
    row("Free", &[], |_| Starts),
    row("Granted", &["share restrict @", "user set @ shares=@ max_live=1000 max_running=9 max_cores=9"], |_| Starts),
    row(
        "GroupGranted",
        &["share restrict @", "user set @ max_priority=1", "user set group:@ shares=@ max_priority=3000"],
        |_| Starts,
    ),
    Row { who: Who::Stranger, ..row("Robbed", &[], |_| Refused(NOT_THEIRS)) },
    Row { who: Who::OwnerWithoutRole, ..row("NoRole", &[], |_| Refused(&["lack the submitter role"])) },
    Row { who: Who::OwnerWithoutGroup, ..row("NoGroup", &[], |_| Refused(&["not in the group"])) },
    row("Banned", &["user set @ banned=true"], |_| Refused(&["they are banned"])),
    row("GroupBanned", &["user set group:@ banned=true"], |_| Refused(&["it is banned"])),
    row("Shut", &["user set @ locked=true"], |_| Refused(&["locked"])),
    row("Low", &["user set @ max_priority=1500"], without_priority),
    row("Restricted", &["share restrict @"], without_share),
    row("Assigned", &["user set @ share=Other"], without_share),
    row("Live", &["user set @ max_live=1"], without_room),
    row("GroupLive", &["user set group:@ max_live=1"], without_room),
    Row { is_full: true, ..row("Running", &["user set @ max_running=1"], |_| Starts) },
    Row { is_full: true, ..row("Cores", &["user set @ max_cores=1"], |_| Starts) },
    Row { is_full: true, ..row("GroupRunning", &["user set group:@ max_running=1"], |_| Starts) },
    Row { is_full: true, ..row("GroupCores", &["user set group:@ max_cores=1"], |_| Starts) },
];

/// A task can be brought within the rights to a priority and a share one after the other.
fn without_priority(way: Way) -> Expected {
    if matches!(way, Way::ChangeShare | Way::PandaShare) { Starts } else { Refused(&["is above 1500"]) }
}

fn without_share(way: Way) -> Expected {
    use Way::*;
    match way {
        Priority | ChangePriority | PandaPriority => Starts,
        // PanDA's users name no share.
        PandaSubmit | PandaSubmitJobs | PandaSubmitAgain | PandaRetry | PandaRetryChanged => StartsInAnotherShare,
        _ => Refused(&["may not use the share"]),
    }
}

fn without_room(way: Way) -> Expected {
    if ADDING.contains(&way) { Refused(&["is limited to 1 live jobs"]) } else { Starts }
}

/// Each live job of the owner's group: its share, and all else that a way may change.
async fn jobs(owner: &Owner<'_>) -> BTreeSet<(String, String)> {
    let all = owner.site.cluster.list(Selector { group: owner.name.clone(), ..Selector::default() }, 1_000).await;
    let live = all.into_iter().filter(|job| job.ended_ms == 0);
    live.map(|job| {
        let rest = (job.job_id, job.state, job.queue, job.priority, job.max_attempts, job.needs);
        (job.share, format!("{rest:?}"))
    })
    .collect()
}

async fn prepare<'a>(site: &'a Site, row: &Row) -> (Owner<'a>, Caller, Vec<(Way, Target)>) {
    let (mut owner, name, cluster) = (Owner::new(site, row.name).await, row.name, &site.cluster);
    site.configure(&[]).await;
    owner.running().await;
    let mut targets = Vec::new();
    for way in ADDING.into_iter().chain(CHANGING) {
        targets.push((way, owner.prepare(way).await));
    }
    let token = match row.who {
        Who::Owner => token(cluster, name, &[name], &["submitter"]),
        Who::OwnerWithoutRole => token(cluster, name, &[name], &["worker:Q"]),
        Who::OwnerWithoutGroup => token(cluster, name, &[], &["submitter"]),
        Who::Stranger => token(cluster, "eve", &[], &["submitter"]),
    };
    (owner, site.caller(token, DEADLINE).await, targets)
}

/// Returns what went wrong.
async fn try_row(site: &Site, row: &Row) -> Vec<String> {
    let (mut owner, who, targets) = prepare(site, row).await;
    let commands: Vec<String> = row.commands.iter().map(|line| line.replace('@', row.name)).collect();
    site.configure(&commands.iter().map(String::as_str).collect::<Vec<_>>()).await;
    let (mut wrong, mut before) = (Vec::new(), jobs(&owner).await);
    for (way, target) in &targets {
        let (said, after) = (owner.try_as(&who, *way, target).await, jobs(&owner).await);
        let (changed, expected) = (after.difference(&before).collect::<Vec<_>>(), (row.expected)(*way));
        let has_started = said.is_ok() && !changed.is_empty();
        let is_right = match expected {
            Starts => has_started && changed.iter().all(|(share, _)| share == row.name),
            StartsInAnotherShare => has_started && changed.iter().all(|(share, _)| share != row.name),
            Refused(words) => {
                after == before && said.as_ref().is_err_and(|text| words.iter().any(|word| text.contains(word)))
            }
        };
        if !is_right {
            wrong.push(format!("{} {way:?}: expected {expected:?}, got {said:?} and {changed:?}", row.name));
        }
        before = after;
    }
    if (row.expected)(Way::Move) == Starts && wrong.is_empty() {
        for queue in ["", "_TO", "_RUNS"].map(|end| format!("{}{end}", row.name)) {
            match row.is_full {
                true => takes_nothing(&mut owner.worker, &queue).await,
                false => drop(take_one(&mut owner.worker, &queue).await),
            }
        }
    }
    wrong
}

/// The rate lets one call pass every two seconds, so each way has several tasks to try.
async fn try_rate(site: &Site) -> Vec<String> {
    let mut owner = Owner::new(site, "Hasty").await;
    site.configure(&[]).await;
    let mut all = Vec::new();
    // A retry of several tasks at once may pass for one of them.
    for way in ADDING.into_iter().filter(|way| *way != Way::RetryByOwner) {
        let mut targets = Vec::new();
        for _ in 0..6 {
            targets.push(owner.prepare(way).await);
        }
        all.push((way, targets));
    }
    let who = site.caller(owner.caller.token.clone(), Duration::ZERO).await;
    site.configure(&["user set Hasty jobs_per_s=1"]).await;
    let mut wrong = Vec::new();
    for (way, targets) in all {
        let mut refusal = None;
        for target in &targets {
            let before = jobs(&owner).await;
            if let Err(text) = owner.try_as(&who, way, target).await {
                refusal = Some((text, jobs(&owner).await == before));
                break;
            }
        }
        if !refusal.as_ref().is_some_and(|(text, is_same)| text.contains("limited to 1 submitted jobs") && *is_same) {
            wrong.push(format!("Hasty {way:?}: {refusal:?}"));
        }
    }
    wrong
}

#[needs(time)]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_way_to_start_a_job_obeys_every_right_ban_and_cap() {
    let site = Site::start(1).await;
    site.share(OTHER).await;
    site.configure(&["user set * max_priority=5000"]).await;
    let mut wrong = join_all(TABLE.iter().map(|row| Box::pin(try_row(&site, row)))).await.concat();
    // Beside the rows, its calls could be so slow that they keep to the rate.
    wrong.extend(Box::pin(try_rate(&site)).await);
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}
