//! Users who store, replace and delete blobs. A large one is an upload, under a name of its own, until it is whole.

use crate::Env;
use crate::objects::BLOB_BYTES_MAX;
use crate::oracle::is_upload;
use crate::submitter::{draw_id, pick};
use crate::watch::Watch;
use moso_queue::records::blob::{Blob, BlobChange, CHUNK_BYTES};
use moso_queue::records::command::Command;
use rand::seq::IteratorRandom;

pub fn decide(env: &mut Env, watch: &mut Watch, shard: u16) -> Vec<Command> {
    if env.calm || env.once_in(2) {
        return Vec::new();
    }
    let (oracle, name) = (watch.oracle(shard), *pick(env, &["a", "b", "c"]));
    let change = |remove: Vec<Blob>, add: Option<Blob>, chunk: Option<u32>| {
        // The machine does not look at the size of a chunk.
        let chunk = add.as_ref().zip(chunk).map(|(blob, n)| (blob.content, n, "chunk".into()));
        let rounds = oracle.machine().blob_rounds();
        Command::Blobs(Box::new(BlobChange { rounds, remove, add, chunk, quota_bytes: BLOB_BYTES_MAX }))
    };
    let old = oracle.blobs().find(|blob| *blob.name == *name);
    let (owner, content) = ((*pick(env, &["ann", "bob"])).into(), draw_id(env));
    let new = Blob { name: name.into(), owner, content, bytes: 5, expires_ms: env.now_ms, ..Blob::default() };
    match (env.within((0, 5)), oracle.blobs().filter(is_upload).choose(&mut env.rng)) {
        (0, _) => vec![change(Vec::from_iter(old), Some(new), Some(0))],
        (1, _) => Vec::from_iter(oracle.blobs().choose(&mut env.rng).map(|blob| change(vec![blob], None, None))),
        (2, _) | (_, None) => {
            let (name, bytes) = (format!("/{}", env.number()).into(), env.within((1, 3 * CHUNK_BYTES as u64)));
            vec![change(Vec::new(), Some(Blob { name, bytes, ..new }), None)]
        }
        (_, Some(upload)) if oracle.is_whole(&upload) => {
            let whole = Blob { name: name.into(), ..upload.clone() };
            vec![change(old.into_iter().chain([upload]).collect(), Some(whole), None)]
        }
        (_, Some(upload)) => {
            (0..upload.chunks()).map(|n| change(vec![upload.clone()], Some(upload.clone()), Some(n))).collect()
        }
    }
}
