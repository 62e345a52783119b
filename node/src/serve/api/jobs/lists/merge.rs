//! Merges the sorted lists of several shards into one page, without reading a whole page from each.
//!
//! Each shard is asked for a small part first, and for a larger one only if the page has used that up. The larger part
//! replaces the smaller one instead of continuing it. All rows of a shard thus come from one reply, and a row that
//! moves between two replies, such as a task that ends, is neither repeated nor skipped.

use futures::{StreamExt as _, stream};
use moso_queue::Fault;
use std::cmp::Ordering;
use std::collections::BTreeMap;

/// Describes a page of rows from several shards.
pub struct Merge<T> {
    pub shards: Vec<u16>,
    /// Maximum number of shards that are read concurrently.
    pub at_once: usize,
    /// Maximum number of rows on the page.
    pub limit: usize,
    /// Equal rows are ordered by shard, and then by their position in its reply.
    pub order: fn(&T, &T) -> Ordering,
}

/// The shards that may have more rows, and how many each has sent.
type Unfinished = BTreeMap<u16, usize>;

impl<T> Merge<T> {
    /// Returns the page, or the first error. `read(shard, count)` must return the first `count` rows of the shard.
    pub async fn page<F>(self, read: impl Fn(u16, usize) -> F) -> Result<Vec<T>, Fault>
    where
        F: Future<Output = Result<Vec<T>, Fault>>,
    {
        // With this margin, a shard rarely runs out if rows are spread at random.
        let part = (2 * self.limit.div_ceil(self.shards.len().max(1)) + 2).min(self.limit);
        let mut wanted: BTreeMap<u16, usize> = self.shards.iter().map(|&shard| (shard, part)).collect();
        let mut rows: Vec<(u16, T)> = Vec::new();
        let mut unfinished = Unfinished::new();
        while !wanted.is_empty() {
            rows.retain(|(shard, _)| !wanted.contains_key(shard));
            let mut reads = Vec::with_capacity(wanted.len());
            for (shard, count) in wanted {
                unfinished.remove(&shard);
                let reply = read(shard, count);
                reads.push(async move { (shard, count, reply.await) });
            }
            let mut replies = stream::iter(reads).buffer_unordered(self.at_once);
            while let Some((shard, count, reply)) = replies.next().await {
                let reply: Vec<T> = reply?;
                let sent = reply.len();
                rows.extend(reply.into_iter().map(|row| (shard, row)));
                if sent == count {
                    unfinished.insert(shard, sent);
                }
            }
            self.sort_and_trim(&mut rows, &unfinished);
            wanted = self.refills(&rows, &unfinished);
        }
        Ok(rows.into_iter().take(self.limit).map(|(_, row)| row).collect())
    }

    /// Sorts the rows, and drops those that cannot reach the page whatever the unfinished shards send next.
    fn sort_and_trim(&self, rows: &mut Vec<(u16, T)>, unfinished: &Unfinished) {
        rows.sort_by(|a, b| (self.order)(&a.1, &b.1).then(a.0.cmp(&b.0)));
        let mut certain = 0;
        rows.retain(|(shard, _)| {
            certain += usize::from(!unfinished.contains_key(shard));
            certain <= self.limit
        });
    }

    /// The shards that run out before the end of the page, and how many rows to ask each for.
    fn refills(&self, rows: &[(u16, T)], unfinished: &Unfinished) -> BTreeMap<u16, usize> {
        let mut used: BTreeMap<u16, usize> = BTreeMap::new();
        let mut wanted = BTreeMap::new();
        for ((shard, _), room) in rows.iter().zip((1..self.limit).rev()) {
            let count = used.entry(*shard).or_default();
            *count += 1;
            if unfinished.get(shard).copied() == Some(*count) {
                // The first shard to run out often fills the rest of the page, for example with one large task.
                let more = if wanted.is_empty() { room } else { room.min(*count) };
                wanted.insert(*shard, *count + more);
            }
        }
        wanted
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::rngs::SmallRng;
    use rand::{RngExt, SeedableRng};
    use std::cell::Cell;
    use std::future::ready;

    /// A sort key, and a number that tells equal rows apart.
    type Row = (usize, usize);

    fn merge(shards: usize, limit: usize) -> Merge<Row> {
        Merge { shards: (0..shards as u16).collect(), at_once: 8, limit, order: |a, b| a.0.cmp(&b.0) }
    }

    /// Compares a page with the merge of whole pages, and returns how many calls and rows it took.
    async fn cost(shards: &[Vec<Row>], limit: usize) -> (usize, usize) {
        let (calls, fetched) = (Cell::new(0), Cell::new(0));
        let read = |shard: u16, count: usize| {
            let rows: Vec<Row> = shards[usize::from(shard)].iter().take(count).copied().collect();
            calls.set(calls.get() + 1);
            fetched.set(fetched.get() + rows.len());
            ready(Ok(rows))
        };
        let page = merge(shards.len(), limit).page(read).await.unwrap();
        let mut expected = shards.concat();
        expected.sort_by_key(|row| row.0);
        expected.truncate(limit);
        assert_eq!(page, expected, "{} shards, limit {limit}", shards.len());
        (calls.get(), fetched.get())
    }

    #[tokio::test]
    async fn a_page_equals_the_simple_merge_and_its_cost_follows_its_size() {
        for seed in 0..200 {
            let mut rng = SmallRng::seed_from_u64(seed);
            let (count, limit) = (rng.random_range(1..=64_usize), rng.random_range(1..=200_usize));
            let (busy, run) = (rng.random_range(1..=count), 1_usize << rng.random_range(0..8_u32));
            let mut shards: Vec<Vec<Row>> = vec![Vec::new(); count];
            for task in 0..rng.random_range(0..=count * limit / run) {
                let rows = (0..run).map(|job| (task / 3, task * run + job));
                shards[rng.random_range(0..busy)].extend(rows);
            }
            let (_, fetched) = cost(&shards, limit).await;
            assert!(fetched <= 10 * limit + 4 * count, "seed {seed}: {fetched} rows for {limit} from {count} shards");
        }
    }

    #[tokio::test]
    async fn only_shards_that_run_out_are_asked_again() {
        let mut shards: Vec<Vec<Row>> =
            (1..=64).map(|shard| (0..100).map(|nth| (nth * 64 + shard, 0)).collect()).collect();
        assert_eq!(cost(&shards, 100).await, (64, 64 * 6));
        shards[7] = (0..100).map(|nth| (0, nth)).collect();
        assert_eq!(cost(&shards, 100).await, (65, 64 * 6 + 100));
        assert_eq!(cost(&shards[..1], 100).await, (1, 100));
        assert_eq!(cost(&[], 100).await, (0, 0));
    }

    #[tokio::test]
    async fn a_second_reply_replaces_the_first_or_fails_the_page() {
        let replies: [Result<Vec<Row>, Fault>; 2] = [Ok(vec![(1, 1)]), Err(Fault::not_leader(3))];
        for second in replies {
            let read = |shard: u16, count: usize| match (shard, count) {
                (3, 100) => ready(second.clone()),
                (3, _) => ready(Ok(vec![(0, 0); count])),
                _ => ready(Ok(Vec::new())),
            };
            assert_eq!(merge(64, 100).page(read).await, second);
        }
    }
}
