use super::*;
use crate::dispatch::askers::Asker;
use crate::meta::{MetaCommand, MetaMachine, MetaReply};
use moso_proto::object::{Node, ShardTable, kind};

/// A pool of the queue `HERE`, whose worker is asking, and of other queues.
struct Pool {
    meta: MetaView,
    askers: Askers,
    mark: Option<Mark>,
}

impl Pool {
    /// `objects`: kind, name and JSON.
    fn new(objects: &[(&str, &str, &str)]) -> Pool {
        let node =
            Node { api: "h:1".into(), peer: "h:2".into(), http: "h:3".into(), zone: String::new(), drain: false };
        let shards = ShardTable { replicas: vec![vec![1]], ..ShardTable::default() };
        let bootstrap = MetaCommand::found("test".into(), vec![(1, node)], shards);
        let common = [(kind::QUEUE, "HERE", "{}"), (kind::QUEUE, "*", "{}")];
        let puts = common.iter().chain(objects).map(|&(kind, name, json)| {
            let (kind, name, json) = (kind.into(), name.into(), json.into());
            MetaCommand::Put { kind, name, json, expected_version: None, author: "moso".into() }
        });
        let mut machine = MetaMachine::new();
        for command in [bootstrap].into_iter().chain(puts) {
            let reply = machine.apply(1, &command.encode()).unwrap();
            assert!(matches!(reply, MetaReply::Ok(_)), "{reply:?}");
        }
        Pool { meta: MetaView::new(&machine).unwrap(), askers: Askers::default(), mark: None }
    }

    fn id(&self, queue: &str) -> u32 {
        self.meta.queue(queue).unwrap().id
    }

    fn retry(&self) -> ClassKey {
        let (queue, avoid) = (self.id("*"), self.id("HERE"));
        ClassKey { queue, avoid, cores: 1, memory_mib: 2_000, ..ClassKey::default() }
    }

    fn ask(&mut self, queue: &str, at_s: u64) {
        let asker = Asker { machine: "other".into(), offer: WorkerOffer::default(), at_ms: at_s * 1_000, from: 0 };
        self.askers.note(self.id(queue), asker);
    }

    /// For how many seconds the worker leaves the class.
    fn wait_s(&self, class: &ClassKey, now_s: u64) -> u64 {
        let here = Place::new(self.id("HERE"), "machine");
        let mark = &|place: &Place| self.mark.as_ref().filter(|_| *place == here);
        let (meta, askers) = (&self.meta, &self.askers);
        let places = Places { meta, askers, mark, grade: &|_, _| 0, wall_ms: 1, mono_ms: now_s * 1_000 };
        places.better(class, &here).map_or(0, |better| better.wait_ms / 1_000)
    }
}

const IDLE: (&str, &str, &str) = (kind::QUEUE, "IDLE", r#"{"tags":["rse:DISK"]}"#);

#[test]
fn a_retry_waits_only_for_an_open_queue_that_fits() {
    for (json, wait_s) in
        [("{}", 600), (r#"{"state":"offline"}"#, 0), (r#"{"state":"test"}"#, 0), (r#"{"max_memory_mib":1000}"#, 0)]
    {
        let pool = Pool::new(&[(kind::QUEUE, "IDLE", json)]);
        assert_eq!(pool.wait_s(&pool.retry(), 0), wait_s, "{json}");
    }
}

#[test]
fn a_first_attempt_waits_only_for_a_queue_near_its_input() {
    let mut pool = Pool::new(&[IDLE]);
    let suspect = r#"{"jobs":9,"is_suspect":true,"owners":[""],"others_run":false,"neighbours_run":false}"#;
    pool.mark = Some(serde_json::from_str(suspect).unwrap());
    let wait_s = |near: &str| pool.wait_s(&ClassKey { avoid: 0, near: near.into(), ..pool.retry() }, 0);
    assert_eq!(["", "TAPE", "DISK"].map(wait_s), [0, 0, 600]);
}

#[test]
fn settings_shorten_the_wait() {
    for (name, value, waits_s) in [
        ("worker_arrival_s", 0, [0, 0]),
        ("worker_arrival_s", 30, [30, 30]),
        ("retry_elsewhere_s", 0, [0, 600]),
        ("near_data_s", 5, [600, 5]),
    ] {
        let pool = Pool::new(&[IDLE, (kind::SETTING, name, &format!(r#"{{"value":{value}}}"#))]);
        let far = ClassKey { avoid: 0, near: "DISK".into(), ..pool.retry() };
        assert_eq!([pool.retry(), far].map(|class| pool.wait_s(&class, 0)), waits_s, "{name} {value}");
    }
}

#[test]
fn abandoned_queues_cause_one_delay_until_a_worker_returns() {
    let mut pool = Pool::new(&[IDLE, (kind::QUEUE, "OTHER", "{}")]);
    let retry = pool.retry();
    assert_eq!([100, 699, 700, 9_000].map(|now_s| pool.wait_s(&retry, now_s)), [600, 600, 0, 0]);
    pool.ask("IDLE", 10);
    assert_eq!(pool.wait_s(&retry, 9_000), 0, "a late report of an old request");
    pool.ask("IDLE", 9_000);
    assert_eq!([9_001, 20_000].map(|now_s| pool.wait_s(&retry, now_s)), [60, 600]);
}

#[test]
fn a_short_wait_does_not_prove_that_a_queue_is_abandoned() {
    let pool = Pool::new(&[IDLE]);
    assert_eq!([0, 5, 9_000, 9_599].map(|now_s| pool.wait_s(&pool.retry(), now_s)), [600; 4]);
}

#[test]
fn another_machine_of_the_failing_queue_does_not_shorten_the_wait() {
    let mut pool = Pool::new(&[IDLE]);
    pool.mark = Some(Mark::default());
    pool.ask("HERE", 0);
    assert_eq!(pool.wait_s(&pool.retry(), 1), 600);
}
