//! A leader logs the level before it does anything else.

use super::*;
use crate::core::Write;
use crate::group::{self, Group, GroupConfig, Log, Now, Store};
use crate::objects::Objects;
use crate::{Entry, Error, HardState};
use moso_proto::level::LEVEL;
use moso_proto::object::{Node, ShardTable};
use moso_queue::Effects;
use moso_queue::meta::{MetaCommand, MetaMachine};
use moso_queue::records::command::{EntryBuilder, read_entry};

const OLD_MS: u64 = 1_700_000_000_000;
const NOW_MS: u64 = 1_800_000_000_000;

fn entry(time_ms: u64, command: &Command) -> Bytes {
    let mut entry = EntryBuilder::default();
    entry.push_command(command);
    entry.finish(time_ms)
}

fn array(time_ms: u64, number: u8) -> Bytes {
    let mut submission = [number; 16];
    submission[..6].copy_from_slice(&time_ms.to_be_bytes()[2..]);
    let class = ClassKey { queue: QUEUE, cores: 1, ..ClassKey::default() };
    entry(time_ms, &Command::Submit(Box::new(Submit { submission, class, array: 3, ..Submit::default() })))
}

/// A log of the first term, of which nothing is known to be committed.
fn disk_with(voters: &[u64], tail: Vec<Bytes>) -> Disk {
    let entries = (1..).zip(tail).map(|(index, data)| (index, Entry { index, term: 1, data, ..Entry::default() }));
    Disk { hard_state: HardState { term: 1, ..HardState::default() }, entries: entries.collect(), ..Disk::new(voters) }
}

fn logged_commands(one: &One) -> Vec<Command> {
    let disk = one.reader.disk.lock().unwrap();
    let entries = disk.entries.values().filter(|entry| !entry.data.is_empty());
    let commands = entries.flat_map(|entry| read_entry(entry.data.clone()).unwrap().1);
    commands.map(|command| Command::decode(command).unwrap()).collect()
}

fn new_shard() -> Machine {
    Machine::new(ShardId(SHARD))
}

#[test]
fn an_old_tail_keeps_its_meaning_and_nothing_is_served_until_the_level_is_applied() {
    let tail = vec![entry(OLD_MS, &Command::Level(5)), array(OLD_MS, 1), array(OLD_MS, 2)];
    let mut one = One::open(disk_with(&[1, 2, 3], tail), new_shard());
    win_election(&mut one);
    acknowledge(&mut one);
    let tasks = |one: &One| one.core.state().tasks_from(0).map(|task| task.seq).collect::<Vec<_>>();
    assert_eq!((one.core.state().level(), tasks(&one)), (5, vec![1, 5]), "level 5 reserves no numbers");

    // Long enough for the work of each second, and shorter than an election.
    one.ticks(1_200);
    let command = one.submission(1, 0, 0).to_bytes();
    assert_eq!(one.core.command(&command, 1), Err((Rejected::NotLeader, 1)));
    assert!(one.core.replica().leads() && one.core.read().is_none() && one.core.index().is_none());
    assert_eq!(logged_commands(&one)[3..], [Command::Level(LEVEL)]);

    // The third replica has never answered.
    acknowledge(&mut one);
    assert_eq!((one.core.serves(), one.core.state().level(), one.ready()), (true, LEVEL, 6));
}

#[test]
fn the_level_is_logged_while_the_store_takes_no_writes() {
    let mut one = One::among(&[1]);
    (one.writes_state, one.core.writes_wait) = (false, true);
    one.core.replica().set_out_of_space(true);
    one.core.replica().campaign().unwrap();
    one.turn();
    assert_eq!((one.core.state().level(), one.core.room(Priority::Low)), (LEVEL, Err(Rejected::Busy)));
}

#[test]
fn a_level_that_was_lost_with_the_leadership_is_logged_again() {
    let mut one = One::among(&[1, 2, 3]);
    win_election(&mut one);
    acknowledge(&mut one);
    // Replica 3 overwrites the level's entry with the first one of its own term.
    let mut append = Message { from: 3, to: 1, term: 2, log_term: 1, index: 1, ..Message::default() };
    append.set_msg_type(MessageType::MsgAppend);
    append.set_entries(vec![Entry { index: 2, term: 2, ..Entry::default() }].into());
    one.core.replica().step(append).unwrap();
    one.turn();
    assert_eq!(logged_commands(&one), []);
    win_election(&mut one);
    acknowledge(&mut one);
    acknowledge(&mut one);
    assert_eq!((one.core.serves(), logged_commands(&one)), (true, vec![Command::Level(LEVEL)]));
}

#[test]
fn a_shard_that_has_the_level_does_not_log_it_again() {
    let mut one = One::open(disk_with(&[1], vec![entry(NOW_MS, &Command::Level(LEVEL))]), new_shard());
    one.core.replica().campaign().unwrap();
    one.turn();
    assert_eq!((one.core.serves(), logged_commands(&one).len()), (true, 1));
}

/// The time of that entry decides how many numbers a restored shard skips.
#[test]
fn the_levels_entry_has_the_present_time() {
    let mut one = One::open(disk_with(&[1], vec![entry(OLD_MS, &Command::Level(10))]), new_shard());
    one.core.replica().campaign().unwrap();
    one.turn();
    assert_eq!((one.core.state().level(), one.core.state().now_ms()), (LEVEL, one.wall));
}

#[test]
fn a_time_that_a_wrong_clock_left_at_an_old_level_is_set_back() {
    let mut one = One::open(disk_with(&[1], vec![array(2 * NOW_MS, 1)]), new_shard());
    one.core.replica().campaign().unwrap();
    one.turn();
    one.submit(1, 0);
    assert_eq!(one.core.state().now_ms(), one.wall);
}

#[test]
fn a_higher_level_is_refused_in_the_state_in_the_log_and_in_a_snapshot() {
    let raise = entry(NOW_MS, &Command::Level(LEVEL + 1));
    let later = || {
        let mut machine = new_shard();
        machine.apply(raise.clone(), &mut Effects::default(), &mut Vec::new()).unwrap();
        machine
    };
    let mut committed = disk_with(&[1, 2, 3], vec![raise.clone()]);
    committed.hard_state.commit = 1;
    let (mut receiver, at) = (One::among(&[1, 2, 3]), Position { term: 1, index: 9 });
    assert!(receiver.core.prepare(later(), at));
    let mut message = Message { from: 2, to: 1, term: 1, ..Message::default() };
    message.set_msg_type(MessageType::MsgSnapshot);
    message.set_snapshot(crate::snapshots::snapshot(at, ConfState { voters: vec![1, 2, 3], ..ConfState::default() }));
    receiver.core.replica().step(message).unwrap();
    for mut one in [One::open(Disk::new(&[1]), later()), One::open(committed, new_shard()), receiver] {
        let error = one.core.turn(one.now, &mut CoreOutput::default()).unwrap_err();
        assert!(matches!(&error, Error::Config { reason, .. } if reason.contains("start a newer version")), "{error}");
    }
}

/// A log that collects appends, and a store that drops its writes.
#[derive(Default)]
struct Sink(Vec<Append>);

impl Log for Sink {
    fn send(&mut self, _: impl Iterator<Item = Message>) -> Vec<u64> {
        Vec::new()
    }

    fn append(&mut self, append: Append) {
        self.0.push(append);
    }
}

impl Store<Objects> for Sink {
    type Snapshot = ();
    type Error = Error;

    fn write(&mut self, _: Write<Objects>) {}

    fn progress(&mut self, _: bool) -> Result<group::Progress, Error> {
        Ok(group::Progress::Done)
    }

    fn switch(&mut self, (): ()) {}

    fn remove(&mut self, (): ()) {}
}

/// The only replica of a meta group, which takes a turn only after an input.
struct Meta {
    group: Group<Objects, u32, (), ()>,
    reader: Reader,
}

impl Meta {
    fn leader(tail: &[MetaCommand]) -> Meta {
        let tail = tail.iter().map(|command| [&OLD_MS.to_le_bytes()[..], &command.encode()].concat().into());
        let (mut replica, reader) = open_replica(disk_with(&[1], tail.collect()));
        replica.campaign().unwrap();
        let core = Core::new(replica, Objects::new(MetaMachine::new()), Position::default(), 2_000);
        let mut meta = Meta { group: Group::new(core, GroupConfig::default()), reader };
        meta.run();
        meta
    }

    fn run(&mut self) {
        loop {
            let (mut log, now) = (Sink::default(), Now { mono_us: 1_000, wall_ms: NOW_MS });
            self.group.turn(now, &mut log, &mut Sink::default(), &mut CoreOutput::default()).unwrap();
            let core = self.group.core_ref();
            assert!(!core.serves() || core.state().version() == 0 || core.state().level() == LEVEL);
            if log.0.is_empty() {
                return;
            }
            for append in log.0 {
                self.reader.disk.lock().unwrap().write(&append);
                self.group.persisted(append.number, &mut Sink::default());
            }
        }
    }
}

fn founders() -> (Vec<(u32, Node)>, ShardTable) {
    let node = Node { api: "h:1".into(), peer: "h:2".into(), http: "h:3".into(), zone: String::new(), drain: false };
    (vec![(1, node)], ShardTable { replicas: vec![vec![1]], ..ShardTable::default() })
}

#[test]
fn the_meta_group_of_an_old_cluster_logs_the_level_after_its_tail() {
    let (nodes, shards) = founders();
    let (kind, name, json, author) = ("outages".into(), "Q".into(), "{}".into(), "op".into());
    let too_early = MetaCommand::Put { kind, name, json, expected_version: None, author };
    let meta = Meta::leader(&[MetaCommand::Bootstrap { cluster: "old".into(), nodes, shards }, too_early]);
    let core = meta.group.core_ref();
    assert_eq!((core.serves(), core.state().level(), core.state().get("outages", "Q")), (true, LEVEL, None));
}

#[test]
fn a_new_cluster_has_the_level_from_its_first_entry() {
    let (mut meta, (nodes, shards)) = (Meta::leader(&[]), founders());
    meta.group.core().command(&MetaCommand::found("new".into(), nodes, shards).encode(), 1).unwrap();
    meta.run();
    let core = meta.group.core_ref();
    assert_eq!((core.state().cluster(), core.state().level(), core.replica_ref().last_index()), ("new", LEVEL, 2));
}
