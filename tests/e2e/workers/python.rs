//! A Python worker serves a Rust producer.

use crate::common::{Cluster, Program, checkout, program};
use moso_client::JobKind;
use moso_needs::needs;
use serde::{Deserialize, Serialize};
use std::os::unix::fs::symlink;
use tokio::process::Command;

const WORKER: &str = r#"
import sys, moso

worker = moso.Queue("Q", client=moso.Client(sys.argv[1])).worker()

@worker.handle("find")
def find(job, context):
    if not job["word"]:
        raise moso.PermanentError("the word is empty")
    if job["word"] in job["text"]:
        return job["text"].index(job["word"])

worker.run()
"#;

#[derive(Serialize, Deserialize)]
struct Find {
    text: String,
    word: String,
}

impl JobKind for Find {
    const NAME: &str = "find";
    type Output = Option<u32>;
}

/// A directory from which Python imports the package. That is much faster than building and installing its wheel.
pub fn with_package() -> tempfile::TempDir {
    let directory = tempfile::tempdir().unwrap();
    let package = directory.path().join("moso");
    std::fs::create_dir(&package).unwrap();
    for file in checkout().join("client/python/moso").read_dir().unwrap().map(Result::unwrap) {
        symlink(file.path(), package.join(file.file_name())).unwrap();
    }
    symlink(program("libmoso_python.so"), package.join("_native.so")).unwrap();
    directory
}

#[needs(python)]
#[tokio::test]
async fn a_python_worker_serves_a_rust_producer() {
    let (cluster, directory) = (Cluster::single().await, with_package());
    let mut python = Command::new("python3");
    let worker = Program::start(python.args(["-B", "-c", WORKER, &cluster.nodes.addrs()[0]]).current_dir(&directory));

    let queue = cluster.client.queue("Q");
    let find = async |word: &str| {
        queue.enqueue(Find { text: "größer".into(), word: word.into() }).await.unwrap().output().await
    };
    let produce = async {
        assert_eq!(find("ß").await.unwrap(), Some(3));
        assert_eq!(find("x").await.unwrap(), None);
        let error = find("").await.unwrap_err().to_string();
        assert!(error.contains("the word is empty"), "{error}");
    };
    tokio::select! {
        () = produce => {}
        run = worker.end() => panic!("the worker has ended: {run:?}"),
    }
}
