//! The jobs of a replay, with their sites, users, submission and run times, read from a trace or drawn from a seed.

use rand::{RngExt, SeedableRng, rngs::StdRng};

const SPAN_S: u32 = 11 * 86_400;
/// The n-th site gets work in proportion to 1 / n^`SITE_ZIPF`, and so do users.
const SITES: u16 = 170;
const SITE_ZIPF: f64 = 1.0;
const USERS: u32 = 216;
const USER_ZIPF: f64 = 1.2;
/// A user is always in the same group.
const GROUPS: u32 = 28;
/// Daily swing of the submission rate: 0 is even, 1 goes down to nothing at night.
const DAILY: f64 = 0.5;
/// Mean number of jobs that a user submits at once to a site.
const BURST: f64 = 5.0;
/// Run times are log-normal; sigma is the standard deviation of their logarithm.
const RUN_MEDIAN_S: f64 = 1_300.0;
const RUN_SIGMA: f64 = 1.9;
const RUN_MAX_S: u32 = 4 * 86_400;
const FAILED: f64 = 0.02;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Record {
    /// Time since the first submission.
    pub submit_s: u32,
    pub run_s: u32,
    /// Requested run time; 0: none.
    pub wall_s: u32,
    pub user: u32,
    pub group: u32,
    /// Index in [`Workload::sites`].
    pub site: u16,
    pub failed: bool,
}

#[derive(Clone, Debug)]
pub struct Workload {
    pub name: String,
    pub sites: Vec<String>,
    pub records: Vec<Record>,
}

impl Workload {
    /// Time from the first to the last submission.
    pub fn span_s(&self) -> u32 {
        self.records.last().map_or(0, |record| record.submit_s)
    }

    /// The longest time in which nothing needs to happen: a run, or a gap between submissions.
    pub fn quiet_s(&self) -> u32 {
        let runs = self.records.iter().map(|record| record.run_s);
        let pairs = self.records.windows(2);
        let gaps = pairs.map(|pair| pair[1].submit_s - pair[0].submit_s);
        runs.chain(gaps).max().unwrap_or(0)
    }

    pub fn per_site(&self) -> Vec<u64> {
        let mut count = vec![0; self.sites.len()];
        for record in &self.records {
            count[usize::from(record.site)] += 1;
        }
        count
    }
}

/// Jobs that resemble those of a grid in 2005: few sites and users have most of the work, there is more by day than by
/// night, jobs come in bursts, and run times range from seconds to days. The same seed gives the same records.
pub fn draw(jobs: u32, seed: u64) -> Workload {
    let mut rng = StdRng::seed_from_u64(seed);
    let (sites, users) = (Zipf::new(SITES.into(), SITE_ZIPF), Zipf::new(USERS, USER_ZIPF));
    let mut records = Vec::with_capacity(jobs as usize);
    while records.len() < jobs as usize {
        let submit_s = draw_submit(&mut rng);
        let (site, user) = (sites.draw(&mut rng) as u16, users.draw(&mut rng));
        loop {
            records.push(draw_record(submit_s, site, user, &mut rng));
            let last = rng.random_bool(1.0 / BURST);
            if last || records.len() == jobs as usize {
                break;
            }
        }
    }
    records.sort_by_key(|record| record.submit_s);
    let first = records.first().map_or(0, |record| record.submit_s);
    for record in &mut records {
        record.submit_s -= first;
    }
    let sites = (1..=SITES).map(|n| format!("site-{n:03}")).collect();
    Workload { name: format!("built-in, {jobs} jobs, seed {seed}"), sites, records }
}

fn draw_submit(rng: &mut StdRng) -> u32 {
    loop {
        let at = rng.random_range(0..SPAN_S);
        let day = f64::from(at % 86_400) / 86_400.0;
        // Highest at noon.
        let rate = 1.0 - DAILY * (day * std::f64::consts::TAU).cos();
        if rng.random_bool((rate / (1.0 + DAILY)).clamp(0.0, 1.0)) {
            return at;
        }
    }
}

fn draw_record(submit_s: u32, site: u16, user: u32, rng: &mut StdRng) -> Record {
    let run_s = (RUN_MEDIAN_S * (RUN_SIGMA * normal(rng)).exp()) as u32;
    let run_s = run_s.clamp(1, RUN_MAX_S);
    let limits_s = [3_600, 14_400, 43_200, 86_400, 259_200];
    let wall_s = limits_s.into_iter().find(|&limit| run_s <= limit).unwrap_or(RUN_MAX_S);
    Record { submit_s, run_s, wall_s, user, group: user % GROUPS, site, failed: rng.random_bool(FAILED) }
}

/// A standard normal number (Box and Muller).
fn normal(rng: &mut StdRng) -> f64 {
    let u: f64 = 1.0 - rng.random::<f64>();
    let v: f64 = rng.random();
    (-2.0 * u.ln()).sqrt() * (v * std::f64::consts::TAU).cos()
}

/// Draws numbers 0..n, the k-th in proportion to 1 / (k + 1)^s.
struct Zipf {
    cumulative: Vec<f64>,
}

impl Zipf {
    fn new(n: u32, s: f64) -> Zipf {
        let mut sum = 0.0;
        let cumulative = (1..=n.max(1)).map(|k| {
            sum += f64::from(k).powf(-s);
            sum
        });
        Zipf { cumulative: cumulative.collect() }
    }

    fn draw(&self, rng: &mut StdRng) -> u32 {
        let total = self.cumulative.last().copied().unwrap_or(1.0);
        let point = rng.random::<f64>() * total;
        let found = self.cumulative.partition_point(|&c| c <= point);
        found.min(self.cumulative.len() - 1) as u32
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_same_seed_gives_the_same_jobs() {
        let (a, b) = (draw(20_000, 7), draw(20_000, 7));
        assert_eq!(a.records, b.records);
        assert_ne!(a.records, draw(20_000, 8).records);
        assert_eq!(a.records.len(), 20_000);
    }

    #[test]
    fn the_shape_is_as_asked() {
        let workload = draw(100_000, 1);
        let records = &workload.records;
        assert!(records.is_sorted_by_key(|r| r.submit_s));
        assert_eq!(records[0].submit_s, 0);
        assert!(workload.span_s() > SPAN_S * 9 / 10);

        let per_site = workload.per_site();
        // By Zipf's law the first of 170 sites has 17.5 % of the work.
        assert!((0.15..0.20).contains(&(per_site[0] as f64 / 1e5)), "{}", per_site[0]);
        assert!(per_site[0] > 20 * per_site[169]);

        let mut runs: Vec<u32> = records.iter().map(|r| r.run_s).collect();
        runs.sort_unstable();
        assert!((1_200..1_400).contains(&runs[50_000]), "{}", runs[50_000]);
        let mean = runs.iter().map(|&r| f64::from(r)).sum::<f64>() / 1e5;
        assert!((5_000.0..9_000.0).contains(&mean), "{mean}");
        assert!(records.iter().all(|r| r.run_s <= r.wall_s));

        let failed = records.iter().filter(|r| r.failed).count();
        assert!((1_700..2_300).contains(&failed), "{failed}");
        let by_day = |from: u32, to: u32| {
            let hours = |r: &&Record| (from..to).contains(&(r.submit_s % 86_400 / 3_600));
            records.iter().filter(hours).count()
        };
        assert!(by_day(9, 15) > 2 * by_day(21, 24) + by_day(0, 3) / 2);
    }

    #[test]
    fn a_user_is_always_in_the_same_group() {
        let workload = draw(5_000, 3);
        let mut groups = std::collections::BTreeMap::new();
        for record in &workload.records {
            assert_eq!(*groups.entry(record.user).or_insert(record.group), record.group);
        }
    }
}
