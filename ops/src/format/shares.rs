//! How the cores are divided between the shares: by their targets, now, and in the last week.

use moso_history::Query;
use moso_proto::history::column;
use moso_proto::object::{Share as Target, share_above};
use moso_proto::v1::{CountRequest, LiveCount};
use serde::Serialize;
use std::collections::BTreeMap;

/// The share of jobs without one. It counts as the smallest share that has a target, unless it has its own.
const UNDEFINED: &str = "Undefined";
/// The share that always comes first.
const TEST: &str = "Test";

/// A share's name and target.
type Named = (String, Target);
pub type Targets = Vec<Named>;

/// Asks for the jobs that have not ended, by share and user.
pub fn count() -> CountRequest {
    CountRequest { by_share: true, by_owner: true, ..CountRequest::default() }
}

/// What to ask the history for the last week.
pub fn week() -> Query {
    Query::by([column::SHARE])
}

/// The share above in the tree.
fn above<'a>(targets: &[Named], name: &'a str) -> Option<&'a str> {
    share_above(name, |above| targets.iter().any(|(name, _)| name == above))
}

/// A share's part of all resources.
fn percent(targets: &[Named], name: &str) -> f64 {
    let beside = targets.iter().filter(|(other, _)| above(targets, other) == above(targets, name));
    let (own, sum) = beside.fold((0.0, 0.0), |(own, sum), (other, share)| {
        (if other == name { share.target } else { own }, sum + share.target)
    });
    let part = if sum > 0.0 { own / sum } else { 0.0 };
    part * above(targets, name).map_or(100.0, |above| percent(targets, above))
}

/// Live jobs of a share and its parts.
pub fn of(live: &[LiveCount], name: &str) -> LiveCount {
    let is_part = |share: &str| share.strip_prefix(name).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'));
    let mut sum = LiveCount { share: name.to_owned(), ..LiveCount::default() };
    live.iter().filter(|count| is_part(&count.share)).for_each(|count| sum += count);
    sum
}

/// The cores that running jobs count as in shares, including the equivalent of their GPUs.
pub fn usage(count: &LiveCount) -> u64 {
    count.cores + count.gpu_cores
}

/// Sorts the shares as a tree, and gives `Undefined` the target that nodes use.
fn in_order(targets: &mut Targets) {
    let least = targets.iter().map(|(_, share)| share.target).filter(|target| *target > 0.0).reduce(f64::min);
    let undefined = targets.iter_mut().find(|(name, share)| name == UNDEFINED && share.target == 0.0);
    if let (Some((_, share)), Some(least)) = (undefined, least) {
        share.target = least;
    }
    targets.sort_by(|(a, _), (b, _)| a.split('/').cmp(b.split('/')));
}

/// A share's part of the cores.
#[derive(Debug, Serialize)]
pub struct Part {
    pub name: String,
    pub target: f64,
    /// By its target, of all cores. The next two are percent as well.
    pub percent: f64,
    pub now: f64,
    /// `None`: there is no history.
    pub week: Option<f64>,
    pub live: LiveCount,
}

impl Part {
    pub fn is_below(&self) -> bool {
        self.live.startable() > 0 && self.now < self.percent
    }
}

/// `week`: CPU time by share.
pub fn parts(mut targets: Targets, live: &[LiveCount], week: Option<BTreeMap<String, u64>>) -> Vec<Part> {
    let part_of = |part: u64, all: u64| if all > 0 { part as f64 / all as f64 * 100.0 } else { 0.0 };
    in_order(&mut targets);
    let cores: u64 = live.iter().map(usage).sum();
    let part = |(name, share): &Named| {
        let sum = of(live, name);
        Part {
            target: share.target,
            percent: percent(&targets, name),
            now: part_of(usage(&sum), cores),
            week: week.as_ref().map(|week| {
                let used = |(share, cpu): (&String, &u64)| LiveCount {
                    share: share.clone(),
                    cores: *cpu,
                    ..LiveCount::default()
                };
                part_of(of(&week.iter().map(used).collect::<Vec<_>>(), name).cores, week.values().sum())
            }),
            live: sum,
            name: name.clone(),
        }
    };
    targets.iter().map(part).collect()
}

/// The cores that each share gets of those in use now, if each waiting job needs one.
pub fn divide(targets: &Targets, live: &[LiveCount]) -> BTreeMap<String, f64> {
    let mut targets = targets.clone();
    in_order(&mut targets);
    let mut gets = BTreeMap::new();
    divide_below(&targets, live, None, live.iter().map(usage).sum::<u64>() as f64, &mut gets);
    gets
}

fn divide_below(
    targets: &[Named],
    live: &[LiveCount],
    whole: Option<&str>,
    mut cores: f64,
    gets: &mut BTreeMap<String, f64>,
) {
    let weight = |(name, share): &Named| if name == TEST { f64::MAX / 1e9 } else { share.target.max(1e-9) };
    let beside: Vec<&Named> = targets.iter().filter(|(name, _)| above(targets, name) == whole).collect();
    let mut open = beside.clone();
    while !open.is_empty() {
        let sum: f64 = open.iter().map(|share| weight(share)).sum();
        let wants = |name: &str| {
            let count = of(live, name);
            (usage(&count) + count.startable()) as f64
        };
        let part = |share: &Named| cores * weight(share) / sum;
        let (sated, hungry): (Vec<&Named>, Vec<&Named>) = open.iter().partition(|share| wants(&share.0) <= part(share));
        if sated.is_empty() {
            gets.extend(hungry.iter().map(|share| (share.0.clone(), part(share))));
            break;
        }
        // What they leave goes to the others.
        gets.extend(sated.iter().map(|share| (share.0.clone(), wants(&share.0))));
        cores -= sated.iter().map(|share| wants(&share.0)).sum::<f64>();
        open = hungry;
    }
    for (name, _) in beside {
        divide_below(targets, live, Some(name), gets[name], gets);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shares(targets: &[(&str, f64)]) -> Targets {
        targets.iter().map(|&(name, target)| (name.to_owned(), Target { target })).collect()
    }

    fn count(share: &str, ready: u64, cores: u64) -> LiveCount {
        LiveCount { share: share.into(), ready, running: cores, cores, ..LiveCount::default() }
    }

    #[test]
    fn parts_of_a_share_divide_what_it_has() {
        let shares = shares(&[("A", 30.0), ("P", 70.0), ("P/MC", 3.0), ("P/R", 1.0), ("X/Y", 0.0)]);
        assert_eq!([0, 1, 2, 3, 4].map(|at| percent(&shares, &shares[at].0).round()), [30.0, 70.0, 53.0, 18.0, 0.0]);
    }

    #[test]
    fn shares_below_their_target_are_found() {
        let live = [count("A", 5, 10), count("A", 5, 30), count("B", 0, 60)];
        let shares = shares(&[("A", 3.0), ("B", 1.0), ("B/x", 1.0), (UNDEFINED, 0.0)]);
        let parts = parts(shares, &live, Some([("B/x".to_owned(), 7)].into()));
        let found: Vec<_> = parts.iter().map(|part| (part.percent, part.now, part.week, part.is_below())).collect();
        assert_eq!(found[0], (60.0, 40.0, Some(0.0), true));
        assert_eq!(found[1], (20.0, 60.0, Some(100.0), false));
        assert_eq!((found[2], found[3].0), ((20.0, 0.0, Some(100.0), false), 20.0));
    }

    #[test]
    fn gpus_count_towards_a_share() {
        let live = [LiveCount { gpus: 1, gpu_cores: 8, ..count("A", 5, 2) }, count("B", 5, 10)];
        let parts = parts(shares(&[("A", 1.0), ("B", 1.0)]), &live, None);
        assert_eq!((parts[0].live.gpus, parts[0].now, parts[0].is_below()), (1, 50.0, false));
    }

    #[test]
    fn what_a_share_leaves_goes_to_those_beside_it_first() {
        // By hand: of 100 cores, A gets 40 and P 60. MC wants only 10 of its 30, and leaves 20 to R.
        let shares = shares(&[("A", 40.0), ("P", 60.0), ("P/MC", 1.0), ("P/R", 1.0), ("Test", 0.0)]);
        let live = [count("A", 900, 80), count("P/MC", 5, 5), count("P/R", 900, 15)];
        let gets: Vec<_> = divide(&shares, &live).into_values().map(|cores| cores.round() as u64).collect();
        assert_eq!(gets, [40, 60, 10, 50, 0]);
        let few = [count("A", 900, 80), count("P/R", 0, 20)];
        assert_eq!(divide(&shares, &few)["A"].round(), 80.0);
    }
}
