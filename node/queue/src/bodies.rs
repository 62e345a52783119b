//! Bodies in memory, by number. Jobs with neighbouring numbers usually come and go together, so their bodies share a
//! node of the tree.

use bytes::Bytes;
use std::collections::BTreeMap;

const CHUNK: u64 = 32;

#[derive(Default)]
struct Chunk {
    count: usize,
    bodies: [Option<Bytes>; CHUNK as usize],
}

#[derive(Default)]
pub(crate) struct Bodies {
    chunks: BTreeMap<u64, Box<Chunk>>,
    /// An empty chunk. When jobs come one by one, each would otherwise make its own.
    spare: Option<Box<Chunk>>,
}

impl Bodies {
    pub fn insert(&mut self, seq: u64, body: Bytes) {
        let chunk = self.chunks.entry(seq / CHUNK).or_insert_with(|| self.spare.take().unwrap_or_default());
        chunk.count += usize::from(chunk.bodies[(seq % CHUNK) as usize].replace(body).is_none());
    }

    pub fn remove(&mut self, seq: u64) {
        let Some(chunk) = self.chunks.get_mut(&(seq / CHUNK)) else { return };
        chunk.count -= usize::from(chunk.bodies[(seq % CHUNK) as usize].take().is_some());
        if chunk.count == 0 {
            self.spare = self.chunks.remove(&(seq / CHUNK));
        }
    }

    pub fn get(&self, seq: u64) -> Option<Bytes> {
        self.chunks.get(&(seq / CHUNK))?.bodies[(seq % CHUNK) as usize].clone()
    }

    pub fn iter(&self) -> impl Iterator<Item = (u64, &Bytes)> {
        let all = self.chunks.iter().flat_map(|(number, chunk)| (number * CHUNK..).zip(&chunk.bodies));
        all.filter_map(|(seq, body)| Some((seq, body.as_ref()?)))
    }
}
