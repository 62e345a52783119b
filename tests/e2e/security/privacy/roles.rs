//! Makes every call as each role against ann's objects, and compares the answers with the table in `roles.txt`.
//!
//! A cell says `private` if an answer showed ann's private data, or else `refused` if an answer denied a permission. A dot
//! means neither: the answer is public, concerns only the caller, reports that the call was carried out, or asks for
//! arguments that have nothing to do with ann, as Harvester's calls do.

use super::scene::{GROUP, MARKER, Scene};
use super::{Replies, grpc, http, source};
use crate::common::{eventually, run, until};
use crate::security::{HOUR, token, user};
use crate::web::{Site, moso};
use moso_needs::needs;
use std::collections::BTreeMap;

const TABLE: &str = "tests/e2e/security/privacy/roles.txt";

/// A column, with bob's groups and roles. `bound` is the token of a worker that bob runs for himself in ann's queue.
type Caller = (&'static str, &'static [&'static str], &'static [&'static str]);

/// These must change nothing, so they can share a scene.
const OUTSIDERS: [Caller; 4] = [
    ("reader", &[], &[]),
    ("stranger", &["top"], &["submitter", "production:top", "worker:R"]),
    ("bound", &[], &["submitter"]),
    ("member", &[GROUP], &["submitter"]),
];
const INSIDERS: [Caller; 3] = [
    ("worker", &[], &["worker:Q"]),
    ("manager", &[], &["submitter", "production:higgs"]),
    ("operator", &[], &["operator"]),
];

const REFUSALS: [&str; 12] = [
    "not yours",
    "non pilot owner",
    "non+pilot+owner",
    "PermissionDenied",
    "HTTP 403",
    "\"forbidden\"",
    "belongs to",
    "role required",
    "ermission denied",
    "may not",
    "you have no file",
    "not valid for",
];

#[needs(time)]
#[tokio::test]
async fn every_call_treats_every_role_as_the_table_says() {
    let mut columns = Box::pin(ask(&OUTSIDERS, false)).await;
    for caller in INSIDERS {
        columns.extend(Box::pin(ask(&[caller], true)).await);
    }

    let mut rows = BTreeMap::<String, Vec<usize>>::new();
    for (column, replies) in columns.iter().enumerate() {
        for (request, reply) in replies {
            let cell = &mut rows.entry(route(request)).or_insert_with(|| vec![0; columns.len()])[column];
            let is_page = reply.starts_with("HTTP 200") && request.starts_with("GET web");
            let is_refused = !is_page && REFUSALS.iter().any(|words| reply.contains(words));
            *cell = (*cell).max(if reply.contains(MARKER) { 2 } else { is_refused.into() });
        }
    }
    let line = |name: &str, cells: Vec<&str>| {
        cells.iter().fold(format!("{name:58}"), |line, cell| format!("{line} {cell:8}")).trim_end().to_owned()
    };
    let mut found = vec![line("", OUTSIDERS.iter().chain(&INSIDERS).map(|caller| caller.0).collect())];
    found.extend(
        rows.iter()
            .map(|(name, cells)| line(name, cells.iter().map(|&cell| [".", "refused", "private"][cell]).collect())),
    );
    let table = source(TABLE);
    let new: Vec<_> = found.iter().filter(|row| !table.lines().any(|line| line == *row)).cloned().collect();
    assert!(new.is_empty(), "these rows are not in {TABLE}; add them only if they are right:\n{}", new.join("\n"));
    assert_eq!(table.lines().count(), found.len(), "{TABLE} has rows for calls that were not made");
}

/// A request without its arguments.
fn route(request: &str) -> String {
    let call = Vec::from_iter(request.split([' ', '?']).take(2)).join(" ").replace("Client.", ".");
    let general = |part| match part {
        _ if str::parse::<u64>(part).is_ok() => "ID",
        _ if str::ends_with(part, ".moso") => "FILE",
        _ => part,
    };
    Vec::from_iter(call.split('/').map(general)).join("/")
}

async fn ask(callers: &[Caller], may_change: bool) -> Vec<Replies> {
    let scene = &Box::pin(Scene::create()).await;
    let (cluster, mut columns) = (&scene.cluster, Vec::new());
    run(moso(cluster).args(["--json", "user", "set", "bob", "own_workers=Q"])).await.json();
    until("the history has the errors", async || {
        run(moso(cluster).args(["history", "--by", "error"])).await.stdout.contains(MARKER)
    })
    .await;
    let (site, before) = (Site::start(cluster).await, scene.state().await);
    for &(name, groups, roles) in callers {
        let mut token = token(cluster, "bob", groups, roles);
        if name == "bound" {
            let bob = user(cluster, "bob", groups, roles).await;
            token = eventually("bob gets a token", async || bob.worker_token(vec!["Q".into()], HOUR).await.ok())
                .await
                .reveal()
                .into();
        }
        let replies = [
            Box::pin(grpc::read(scene, &token)).await,
            grpc::use_file(scene, &token).await,
            http::monitoring(scene, &token).await,
            http::pages(scene, &site, &token).await,
            http::panda(scene, &token, "GET").await,
            Box::pin(grpc::change(scene, &token)).await,
            http::forms(scene, &site, &token).await,
            http::panda(scene, &token, "POST").await,
        ]
        .concat();
        grpc::assert_complete(&replies);
        if !may_change {
            assert_eq!(scene.state().await, before, "{name} has changed ann's work");
        }
        columns.push(replies);
    }
    columns
}
