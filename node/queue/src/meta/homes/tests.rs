use super::*;
use crate::meta::{MetaCommand, MetaMachine, MetaReply};
use moso_proto::homes::{NAME, point_of_key, position};
use moso_proto::object::{Node, ShardTable, kind};

/// A cluster in which node N leads the shards N, N + nodes, and so on.
struct Cluster {
    meta: MetaMachine,
    planner: Planner,
    led: Vec<Led>,
    samples: Vec<Sample>,
    /// What a thread spends on other threads' homes, in thousandths.
    overhead: u32,
    /// A thread that needs twice the time for its work.
    slow: Option<Thread>,
    /// A queue whose jobs cost seven times as much as others.
    expensive: Option<Range>,
}

impl Cluster {
    fn new(nodes: u32, queues: &[&str]) -> Cluster {
        Cluster::placed(nodes, queues, vec![vec![1]; 24])
    }

    fn placed(nodes: u32, queues: &[&str], replicas: Vec<Vec<u32>>) -> Cluster {
        let mut meta = MetaMachine::new();
        let node = |id: u32| Node {
            api: format!("a:{id}"),
            peer: format!("p:{id}"),
            http: format!("h:{id}"),
            zone: String::new(),
            drain: false,
        };
        let table = ShardTable { replicas, ..ShardTable::default() };
        meta.apply(1, &MetaCommand::found("test".into(), (1..=6).map(|id| (id, node(id))).collect(), table).encode())
            .unwrap();
        let led = |shard: u16| Led {
            shard,
            thread: (u32::from(shard - 1) % nodes + 1, 0),
            has_idle_cores: true,
            ..Led::default()
        };
        let keys = |queue| (0..240).map(move |key| (position(point_of_key(queue, &key.to_string())), 10));
        let samples = queues.iter().copied().flat_map(keys).collect();
        let led = (1..=24).map(led).collect();
        let mut cluster =
            Cluster { meta, planner: Planner::default(), led, samples, overhead: 0, slow: None, expensive: None };
        assert!(cluster.put(&Homes::default().settled()));
        cluster
    }

    fn homes(&self) -> Homes {
        MetaView::new(&self.meta).unwrap().homes().clone()
    }

    fn put(&mut self, homes: &Homes) -> bool {
        let (kind, name, json) = (kind::HOMES.into(), NAME.into(), serde_json::to_string(homes).unwrap());
        let put = MetaCommand::Put { kind, name, json, expected_version: None, author: "moso".into() };
        matches!(self.meta.apply(1, &put.encode()).unwrap(), MetaReply::Ok(_))
    }

    /// Runs with a load that would keep this many thousandths of a thread busy. Returns the number of moves.
    fn run(&mut self, looks: u32, load: u32) -> usize {
        let mut moves = 0;
        for _ in 0..looks {
            let (homes, mut busy) = (self.homes(), BTreeMap::<Thread, u32>::new());
            for (position, _) in &self.samples {
                let cost = if self.expensive.is_some_and(|queue| queue.contains(*position)) { 7 * load } else { load };
                *busy.entry(self.led[usize::from(homes.of(*position)) - 1].thread).or_default() += cost;
            }
            for led in &mut self.led {
                let own = busy.get(&led.thread).unwrap_or(&0) / self.samples.len() as u32;
                led.busy = (self.overhead + if self.slow == Some(led.thread) { 2 * own } else { own }).min(1_000);
            }
            for (range, to) in self.planner.look(&MetaView::new(&self.meta).unwrap(), &self.led, self.samples.clone()) {
                let moved = self.homes().moved(range, to).unwrap();
                assert!(self.put(&moved) && self.put(&moved.settled()));
                moves += 1;
            }
        }
        moves
    }

    fn used(&self) -> BTreeSet<u16> {
        self.homes().shards_in(Range::ALL)
    }
}

#[test]
fn one_queue_spreads_over_all_nodes_and_comes_back_when_it_is_quiet() {
    let mut cluster = Cluster::new(12, &["one"]);
    assert_eq!(cluster.run(100, 650), 0);
    cluster.run(60, 9_000);
    assert_eq!(cluster.used().len(), 12);
    assert!(cluster.led.iter().all(|led| (550..1_000).contains(&led.busy)), "{:?}", cluster.led);
    assert_eq!(cluster.run(200, 9_000), 0, "it is stable");
    cluster.run(12 * (QUIET_LOOKS + 1), 300);
    assert_eq!(cluster.homes().ranges.len(), 1);
}

#[test]
fn full_threads_get_even_shares_from_few_samples_although_the_others_look_busy() {
    let mut cluster = Cluster::new(12, &["one"]);
    cluster.overhead = 850;
    for look in 0..20 {
        let key = |nth| (position(point_of_key("one", &format!("{look}-{nth}"))), 100);
        cluster.samples = (0..10).map(key).collect();
        cluster.run(1, 1_800);
    }
    let (homes, queue, mut widths) = (cluster.homes(), Range::of_queue("one"), BTreeMap::<u16, u32>::new());
    (queue.first..=queue.last).for_each(|position| *widths.entry(homes.of(position)).or_default() += 1);
    let even = (queue.last - queue.first) / 12;
    assert!(widths.len() == 12 && widths.values().all(|width| width.abs_diff(even) < even / 8), "{widths:?}");
}

#[test]
fn every_node_follows_equally_many_homes() {
    let mut replicas: Vec<Vec<u32>> = (0..24).map(|shard| (0..3).map(|nth| (shard + nth) % 6 + 1).collect()).collect();
    (replicas[0][2], replicas[1][1]) = (6, 6);
    let mut cluster = Cluster::placed(6, &["one"], replicas.clone());
    cluster.run(30, 5_700);
    let used = cluster.used();
    let followed = |node| used.iter().filter(|&&shard| replicas[usize::from(shard) - 1][1..].contains(&node)).count();
    assert_eq!([1, 2, 3, 4, 5, 6].map(followed), [2; 6], "{used:?}");
    assert_eq!(cluster.run(100, 5_700), 0);
}

#[test]
fn a_slow_thread_does_not_get_back_what_it_gave_away() {
    let mut cluster = Cluster::new(3, &["one"]);
    cluster.slow = Some((3, 0));
    cluster.run(60, 2_100);
    assert!(cluster.led.iter().all(|led| (HOT..1_000).contains(&led.busy)), "{:?}", cluster.led);
    assert_eq!(cluster.run(SPARED_LOOKS - 60, 2_100), 0);
}

#[test]
fn queues_whose_jobs_differ_in_cost_come_to_rest() {
    let mut cluster = Cluster::new(6, &["cheap"]);
    let keys = |queue, count| (0..count).map(move |key: u32| (position(point_of_key(queue, &key.to_string())), 10));
    cluster.samples = keys("cheap", 1_800).chain(keys("expensive", 200)).collect();
    cluster.expensive = Some(Range::of_queue("expensive"));
    cluster.run(150, 2_900);
    assert_eq!(cluster.run(100, 2_900), 0, "{:?}", cluster.led);
}

#[test]
fn busy_homes_do_not_follow_the_noise_of_their_load() {
    let mut cluster = Cluster::new(3, &["one"]);
    cluster.run(60, 2_700);
    let view = MetaView::new(&cluster.meta).unwrap();
    for look in 0..100 {
        let dips = look / 3 % 3;
        cluster.led.iter_mut().for_each(|led| led.busy = if led.thread.0 == dips + 1 { 650 } else { 1_000 });
        assert_eq!(cluster.planner.look(&view, &cluster.led, cluster.samples.clone()), []);
    }
}

#[test]
fn whole_queues_move_before_one_is_split() {
    let queues = ["mail", "images", "reports", "search"];
    let mut cluster = Cluster::new(3, &queues);
    assert_eq!(cluster.run(20, 850), 1);
    assert!(queues.iter().all(|queue| cluster.homes().shards_in(Range::of_queue(queue)).len() == 1));
}

#[test]
fn nothing_splits_for_a_short_burst_without_idle_cores_or_for_one_key() {
    let mut cluster = Cluster::new(3, &["one"]);
    assert_eq!(cluster.run(1, 1_000) + cluster.run(1, 100), 0);
    cluster.led.iter_mut().for_each(|led| led.has_idle_cores = false);
    assert_eq!(cluster.run(20, 1_000), 0);
    cluster = Cluster::new(3, &["one"]);
    cluster.samples = vec![cluster.samples[0]; 100];
    assert_eq!(cluster.run(20, 1_000), 0);
}

#[test]
fn a_large_backlog_divides_a_home_until_it_has_drained() {
    let mut cluster = Cluster::new(3, &["one"]);
    cluster.led[0].live = BACKLOG_STEP - 1;
    assert_eq!(cluster.run(5, 100), 0);
    cluster.led[0].live += 1;
    assert_eq!(cluster.run(3 * QUIET_LOOKS, 100), 2);
    assert!(cluster.used().len() == 2 && !cluster.used().contains(&1));
    cluster.led[0].live = 0;
    cluster.run(1, 100);
    assert_eq!(cluster.used().len(), 1);
}

#[test]
fn a_home_leaves_a_full_disk_a_large_archive_or_many_classes_only_for_a_better_shard() {
    let mut cluster = Cluster::new(3, &["one"]);
    cluster.led.iter_mut().for_each(|led| led.lacks_space = true);
    assert_eq!(cluster.run(5, 100), 0);
    cluster.led[6].lacks_space = false;
    assert_eq!((cluster.run(5, 100), cluster.used()), (1, [7].into()));
    (cluster.led[6].ended, cluster.led[8].lacks_space) = (ARCHIVE_STEP, false);
    assert_eq!((cluster.run(5, 100), cluster.used()), (1, [9].into()));
    cluster.led[8].classes = CLASSES_MAX as u32 / 2;
    assert_eq!((cluster.run(5, 100), cluster.used()), (1, [7].into()));
}

#[test]
fn the_table_changes_only_by_one_move_at_a_time() {
    let mut cluster = Cluster::new(3, &["one"]);
    let (before, half) = (cluster.homes(), Range { first: 1 << 31, last: u32::MAX });
    let moved = before.moved(half, 2).unwrap();
    let unknown_shard = before.moved(half, 25).unwrap();
    for wrong in [moved.settled(), Homes { epoch: 7, ..moved.clone() }, unknown_shard, Homes::default()] {
        assert!(!cluster.put(&wrong), "{wrong:?}");
    }
    assert!(cluster.put(&moved));
    assert!(!cluster.put(&moved.settled().moved(half, 3).unwrap()) && !cluster.put(&before));
}
