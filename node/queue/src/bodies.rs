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
pub(crate) struct Bodies(BTreeMap<u64, Box<Chunk>>);

impl Bodies {
    pub fn insert(&mut self, seq: u64, body: Bytes) {
        let chunk = self.0.entry(seq / CHUNK).or_default();
        chunk.count += usize::from(chunk.bodies[(seq % CHUNK) as usize].replace(body).is_none());
    }

    pub fn remove(&mut self, seq: u64) {
        let Some(chunk) = self.0.get_mut(&(seq / CHUNK)) else { return };
        chunk.count -= usize::from(chunk.bodies[(seq % CHUNK) as usize].take().is_some());
        if chunk.count == 0 {
            self.0.remove(&(seq / CHUNK));
        }
    }

    pub fn get(&self, seq: u64) -> Option<Bytes> {
        self.0.get(&(seq / CHUNK))?.bodies[(seq % CHUNK) as usize].clone()
    }

    pub fn iter(&self) -> impl Iterator<Item = (u64, &Bytes)> {
        let all = self.0.iter().flat_map(|(number, chunk)| (number * CHUNK..).zip(&chunk.bodies));
        all.filter_map(|(seq, body)| Some((seq, body.as_ref()?)))
    }
}
