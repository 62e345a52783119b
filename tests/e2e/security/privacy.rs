//! Nothing private reaches another user, by any interface.
//!
//! Each private field holds a marker. The lists of calls and routes come from the source code, so a new one is either
//! requested automatically or fails this test until it is added.

mod grpc;
mod http;
mod roles;
mod scene;

use super::token;
use crate::common::{checkout, run, until};
use crate::web::{Site, moso};
use scene::{FIELDS, MARKER, Scene, marked};

/// Requests, each with its reply or error as text.
type Replies = Vec<(String, String)>;

fn source(path: &str) -> String {
    std::fs::read_to_string(checkout().join(path)).unwrap()
}

#[track_caller]
fn assert_hidden(replies: &Replies, secret: &str) {
    // JSON may show bytes as a list of numbers.
    let numbers = secret.bytes().map(|byte| byte.to_string()).collect::<Vec<_>>().join(",");
    let leaks: Vec<_> = replies.iter().filter(|(_, text)| text.contains(secret) || text.contains(&numbers)).collect();
    assert!(leaks.is_empty(), "another user can read {secret}: {leaks:#?}");
}

/// Proves that the requests reach these fields, so that their absence from another user's replies means something.
#[track_caller]
fn assert_shown(replies: &Replies, fields: &[&str]) {
    for field in fields {
        assert!(replies.iter().any(|(_, text)| text.contains(&marked(field))), "the owner cannot read `{field}`");
    }
}

#[moso_needs::needs(python)]
#[tokio::test]
async fn no_interface_shows_a_private_field_to_another_user() {
    let scene = Box::pin(Scene::create()).await;
    let owner = token(&scene.cluster, "ann", &[], &["submitter"]);
    // He has every role short of operator, but for another group and another queue.
    let other = token(&scene.cluster, "bob", &["top"], &["submitter", "production:top", "worker:R"]);

    assert_shown(&Box::pin(grpc::read(&scene, &owner)).await, FIELDS);
    let mut replies = Box::pin(grpc::read(&scene, &other)).await;
    replies.extend(Box::pin(grpc::change(&scene, &other)).await);
    assert_hidden(&replies, &scene.file);
    assert_shown(&grpc::use_file(&scene, &owner).await, &["file"]);
    replies.extend(grpc::use_file(&scene, &token(&scene.cluster, "eve", &[], &["submitter"])).await);
    grpc::assert_complete(&replies);
    assert_hidden(&replies, MARKER);

    assert_shown(&http::panda(&scene, &owner, "GET").await, &["error", "secret"]);
    for verb in ["GET", "POST"] {
        assert_hidden(&http::panda(&scene, &other, verb).await, MARKER);
    }
    assert_hidden(&http::monitoring(&scene, &other).await, MARKER);

    let history = async || run(moso(&scene.cluster).args(["history", "--by", "error"])).await.stdout;
    until("the history has the errors", async || history().await.contains(MARKER)).await;
    let site = Site::on_terminal(&scene.cluster).await;
    // The holder of the key goes first, so that the server's caches are full of private data.
    assert_shown(&http::pages(&scene, &site, &site.key).await, &["argument", "key", "error", "output", "log"]);
    assert_shown(&http::pages(&scene, &site, &owner).await, &["argument"]);
    let pages = [http::pages(&scene, &site, &other).await, http::forms(&scene, &site, &other).await].concat();
    assert_hidden(&pages, MARKER);
    assert_hidden(&pages, &scene.file);
}
