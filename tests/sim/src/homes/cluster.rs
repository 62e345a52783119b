//! The shards' machines and the meta group's, and the calls that are on their way to them.

use crate::stored::Stored;
use bytes::Bytes;
use moso_proto::homes::{Homes, NAME};
use moso_proto::object::{Node, ShardTable, kind};
use moso_proto::{Code, ShardId};
use moso_queue::leader::homes::Shards;
use moso_queue::meta::{MetaCommand, MetaMachine, MetaReply, MetaView};
use moso_queue::records::command::{Command, EntryBuilder};
use moso_queue::records::ended::EndedTask;
use moso_queue::records::home::{HomeFacts, HomeQuery, LiveKey};
use moso_queue::records::job::EndedJob;
use moso_queue::records::origin::UniqueKey;
use moso_queue::{Effects, Fault, Machine, Reply};
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::task::Poll;

pub const SHARDS: u16 = 4;

pub struct Shard {
    pub machine: Machine,
    pub log: Vec<Bytes>,
    /// The archive, by the number of the task. Each task has one job.
    pub ended: BTreeMap<u64, (EndedTask, EndedJob)>,
    stored: Option<Stored>,
}

pub enum Request {
    Propose(Bytes),
    Read(HomeQuery),
}

pub enum Response {
    Reply(Reply),
    Facts(HomeFacts),
}

/// A call stays deliverable when its caller has given up or crashed, and it may be delivered more than once.
pub struct Call {
    pub shard: u16,
    pub request: Request,
    pub response: Rc<RefCell<Option<Result<Response, Fault>>>>,
}

/// The shards are copied at different moments.
#[derive(Default)]
pub struct Backup {
    pub logs: BTreeMap<u16, Vec<Bytes>>,
    pub objects: Option<Vec<(Vec<u8>, Vec<u8>)>>,
}

pub struct Cluster {
    pub now_ms: u64,
    pub shards: BTreeMap<u16, Shard>,
    pub meta: MetaMachine,
    /// All tables so far.
    pub tables: Vec<Homes>,
    pub calls: Vec<Call>,
    /// The task that each submission ID has created.
    pub created: BTreeMap<[u8; 16], u64>,
    /// The first handover after a restore has not ended, so a key may be live twice.
    is_restoring: bool,
}

fn founders() -> (Vec<(u32, Node)>, ShardTable) {
    let node = Node { api: "h:1".into(), peer: "h:2".into(), http: "h:3".into(), zone: String::new(), drain: false };
    (vec![(1, node)], ShardTable { replicas: vec![vec![1]; SHARDS.into()], ..ShardTable::default() })
}

impl Cluster {
    /// `checks_store`: compare the stored records with the machines after each entry, which is slow.
    pub fn new(checks_store: bool) -> Cluster {
        let (mut meta, (nodes, table)) = (MetaMachine::new(), founders());
        meta.apply(1, &MetaCommand::found("sim".into(), nodes, table).encode()).expect("the command is whole");
        Cluster::of(meta, 1_800_000_000_000, checks_store)
    }

    fn of(meta: MetaMachine, now_ms: u64, checks_store: bool) -> Cluster {
        let shard = |number| {
            let machine = Machine::new(ShardId(number));
            let stored = checks_store.then(|| Stored::new(&machine));
            (number, Shard { machine, log: Vec::new(), ended: BTreeMap::new(), stored })
        };
        let tables = vec![MetaView::new(&meta).expect("the objects are whole").homes().clone()];
        let (shards, calls, created) = ((1..=SHARDS).map(shard).collect(), Vec::new(), BTreeMap::new());
        Cluster { now_ms, shards, meta, tables, calls, created, is_restoring: false }
    }

    pub fn restored(backup: Backup, now_ms: u64) -> Cluster {
        let objects = backup.objects.expect("the backup is complete");
        let (mut meta, (nodes, table)) = (MetaMachine::load(objects.into_iter()).expect("they are whole"), founders());
        meta.bootstrap_from_backup(now_ms, "sim", &nodes, &table).expect("the backup fits");
        let mut cluster = Cluster { is_restoring: true, ..Cluster::of(meta, now_ms, false) };
        for (shard, log) in backup.logs {
            // An empty entry stands for the restore.
            for entry in log.into_iter().chain([Bytes::new()]) {
                cluster.apply(shard, entry);
            }
        }
        cluster
    }

    pub fn table(&self) -> &Homes {
        self.tables.last().expect("there always is one")
    }

    /// Returns whether the meta group has accepted the table.
    pub fn put(&mut self, homes: &Homes) -> bool {
        let (kind, name, json) = (kind::HOMES.into(), NAME.into(), serde_json::to_string(homes).expect("it is JSON"));
        let put = MetaCommand::Put { kind, name, json, expected_version: None, author: "sim".into() };
        let is_accepted = matches!(self.meta.apply(self.now_ms, &put.encode()), Ok(MetaReply::Ok(_)));
        if is_accepted {
            self.tables.push(homes.clone());
            self.is_restoring = false;
        }
        is_accepted
    }

    pub fn commit(&mut self, shard: u16, command: &[u8]) -> Reply {
        let mut entry = EntryBuilder::default();
        entry.push(command);
        let reply = self.apply(shard, entry.finish(self.now_ms));
        let key = match Command::decode(Bytes::copy_from_slice(command)).expect("the command is whole") {
            Command::SubmitAtHome(routed) => routed.submit.unique_key().cloned(),
            Command::Retry(retry) => retry.ended.and_then(|ended| ended.0.task.unique_key().cloned()),
            _ => None,
        };
        key.inspect(|key| self.check_key(key));
        reply
    }

    fn apply(&mut self, number: u16, entry: Bytes) -> Reply {
        let shard = self.shards.get_mut(&number).expect("the shard exists");
        shard.log.push(entry.clone());
        if entry.is_empty() {
            shard.machine.mark_restored();
            return Reply::Done;
        }
        let (mut effects, mut replies) = (Effects::default(), Vec::new());
        shard.machine.apply(entry.clone(), &mut effects, &mut replies).expect("the entry is whole");
        for ((seq, _, task), (job, _, record)) in effects.ended_tasks.iter().zip(&effects.ended_jobs) {
            match EndedTask::decode(*seq, task.clone()).ok().zip(EndedJob::decode(*job, record.clone()).ok()) {
                Some(ended) => shard.ended.insert(*seq, ended),
                None => shard.ended.remove(seq),
            };
        }
        if let (Some(Reply::Submitted { task, repeated: false, .. }), Some((id, _))) =
            (replies.last(), effects.submissions.last())
        {
            let earlier = self.created.insert(*id, ShardId(number).id(*task));
            assert_eq!(earlier, None, "I2: a repeat has created task {task} in shard {number}");
        }
        if let Some(stored) = &mut shard.stored {
            stored.check(&shard.machine, &mut effects).expect("I8");
        }
        replies.pop().expect("each entry has one command")
    }

    pub fn holders(&self, key: &UniqueKey) -> Vec<LiveKey> {
        let query = HomeQuery::Keys(vec![key.point()]);
        self.shards
            .values()
            .flat_map(|shard| shard.machine.read_home(&query).live)
            .filter(|live| *live.key == *key)
            .collect()
    }

    pub fn check_key(&self, key: &UniqueKey) {
        let holders = self.holders(key);
        assert!(self.is_restoring || holders.len() <= 1, "I14: a key is live twice: {holders:?}");
    }

    /// Carries out a call, and answers it unless its caller has an answer already.
    pub fn deliver(&mut self, call: &Call, is_answered: bool) {
        let response = match &call.request {
            Request::Read(query) => Ok(Response::Facts(self.shards[&call.shard].machine.read_home(query))),
            Request::Propose(command) => match self.commit(call.shard, command) {
                Reply::Refused(refusal) => Err(refusal.into()),
                reply => Ok(Response::Reply(reply)),
            },
        };
        if is_answered {
            call.response.borrow_mut().get_or_insert(response);
        }
    }
}

/// A node, whose table may be outdated.
pub struct Caller {
    pub cluster: Rc<RefCell<Cluster>>,
    pub table: Cell<usize>,
}

impl Caller {
    async fn call(&self, shard: u16, request: Request) -> Result<Response, Fault> {
        let response = Rc::new(RefCell::new(None));
        self.cluster.borrow_mut().calls.push(Call { shard, request, response: Rc::clone(&response) });
        std::future::poll_fn(|_| response.take().map_or(Poll::Pending, Poll::Ready)).await
    }
}

impl Shards for Caller {
    fn home(&self, position: u32) -> Option<u16> {
        self.cluster.borrow().tables[self.table.get()].serving(position)
    }

    async fn pause(&self, nth: u32) -> Result<(), Fault> {
        self.table.set((self.table.get() + 1).min(self.cluster.borrow().tables.len() - 1));
        // Others run meanwhile.
        let mut turns = 0..3;
        std::future::poll_fn(|_| turns.next().map_or(Poll::Ready(()), |_| Poll::Pending)).await;
        if nth < 12 { Ok(()) } else { Err(Fault::new(Code::Unavailable, "no home")) }
    }

    async fn propose(&self, shard: u16, command: Bytes) -> Result<Reply, Fault> {
        let Response::Reply(reply) = self.call(shard, Request::Propose(command)).await? else { unreachable!() };
        Ok(reply)
    }

    async fn read(&self, shard: u16, query: HomeQuery) -> Result<HomeFacts, Fault> {
        let Response::Facts(facts) = self.call(shard, Request::Read(query)).await? else { unreachable!() };
        Ok(facts)
    }
}
