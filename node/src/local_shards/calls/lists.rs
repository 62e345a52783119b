//! Calls that list or count the jobs and tasks of a shard.

use crate::model::rpc::messages;
use bytes::Bytes;
use moso_base::clock::day_of;
use moso_proto::object::Timeouts;
use moso_proto::{JobState, v1};
use moso_queue::ClassKey;
use moso_queue::base::codec::Get;
use moso_queue::leader::select::Filter;
use moso_queue::leader::select::counts::{By, Counts, Group};
use moso_shard::jobs::timeouts::Late;
use moso_store::keys::EndedKind;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::marker::PhantomData;

/// What a list contains: jobs or tasks.
pub trait View: prost::Message + Clone + Default + 'static {
    const KIND: EndedKind;

    fn id(&self) -> u64;
    fn created_ms(&self) -> u64;
    fn ended_ms(&self) -> u64;
}

impl View for v1::JobView {
    const KIND: EndedKind = EndedKind::Job;

    fn id(&self) -> u64 {
        self.job_id
    }

    fn created_ms(&self) -> u64 {
        self.created_ms
    }

    fn ended_ms(&self) -> u64 {
        self.ended_ms
    }
}

impl View for v1::TaskView {
    const KIND: EndedKind = EndedKind::Task;

    fn id(&self) -> u64 {
        self.task_id
    }

    fn created_ms(&self) -> u64 {
        self.created_ms
    }

    fn ended_ms(&self) -> u64 {
        self.ended_ms
    }
}

/// Position in a listing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum From {
    /// Among the live jobs or tasks, from this number.
    Live(u64),
    /// Among the ended jobs or tasks, after this day and number if given.
    Ended(Option<(u16, u64)>),
    #[default]
    Start,
    /// In a list of the attempts from `first_day` on: at this day and job.
    Attempts { first_day: u16, day: u16, seq: u64 },
    /// Among all jobs of the filter's tasks: which task, and the position in it.
    InTask(u16, u64),
    /// In the index of unsuccessful jobs or tasks, from this end time and number.
    Indexed(u64, u64),
}

impl From {
    /// The start of a list of the attempts from the day of this Unix time on.
    pub fn attempts_since(time_ms: u64) -> From {
        From::Attempts { first_day: day_of(time_ms), day: day_of(time_ms), seq: 0 }
    }

    /// Where the same list starts in the next shard.
    pub fn start(self) -> From {
        match self {
            From::Attempts { first_day, .. } => From::Attempts { first_day, day: first_day, seq: 0 },
            _ => From::Start,
        }
    }
}

/// Lists live jobs or tasks, followed by ended ones.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct List<V> {
    pub filter: Filter,
    pub from: From,
    pub limit: usize,
    #[serde(skip)]
    pub of: PhantomData<V>,
}

/// Lists the newest jobs or tasks first, in a single page. It has a `next` if the search has stopped early.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ListNewest<V> {
    pub filter: Filter,
    #[serde(skip)]
    pub of: PhantomData<V>,
    pub limit: usize,
    /// Asks for only this many items of the page: those created last.
    pub part: usize,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Page<V> {
    #[serde(with = "messages", bound = "V: View")]
    pub items: Vec<V>,
    /// Start of the next page. `None`: this is the last one.
    pub next: Option<From>,
}

/// Lists jobs or tasks in the order in which they ended, after the first `skip` of those from `from_ms` on.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ListEnded<V> {
    #[serde(skip)]
    pub of: PhantomData<V>,
    pub from_ms: u64,
    pub skip: u32,
    pub limit: usize,
}

/// A cursor: a `Position`, and how many records that ended there were read. It is valid at every replica.
pub type Cursor = (u64, u32);

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Ends<V> {
    #[serde(with = "messages", bound = "V: View")]
    pub items: Vec<V>,
    /// Where to continue.
    pub next: Cursor,
}

/// Reads those of these workflows that the shard knows.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct GetWorkflows {
    pub tasks: Vec<u64>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct TaskViews {
    #[serde(with = "messages")]
    pub tasks: Vec<v1::TaskView>,
}

/// Counts the live jobs, and the unsuccessful ones if asked.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct CountJobs {
    pub filter: Filter,
    pub by: By,
    pub unsuccessful: bool,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct CountedJobs {
    pub rows: Vec<(Group, Counts)>,
    /// `false`: unsuccessful jobs were asked for, and the index does not cover the whole archive yet.
    pub is_indexed: bool,
}

/// Counts live jobs by what decides where they can run.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct CountClasses {}

/// Like [`CountClasses`], for these queues and pools.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct CountClassesIn {
    pub queues: BTreeSet<u32>,
    /// A user whose classes keep their owner even without a cap.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub owner: String,
}

/// Classes, each with its live jobs by state. They have owner and group only if they are under a cap.
pub type Classes = Vec<(EncodedClass, Vec<(JobState, u32)>)>;

/// A class that is sent as a byte string, in the encoding in which it is stored.
#[derive(Clone, Debug)]
pub struct EncodedClass(pub ClassKey);

impl Serialize for EncodedClass {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut bytes = Vec::new();
        self.0.encode(&mut bytes);
        serializer.serialize_bytes(&bytes)
    }
}

impl<'de> Deserialize<'de> for EncodedClass {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let mut input = Get::new(Bytes::deserialize(deserializer)?, "class");
        ClassKey::decode(&mut input).map(EncodedClass).map_err(serde::de::Error::custom)
    }
}

/// Counts some of the jobs that this table would time out, starting at the job `from`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct CountLate {
    pub table: Timeouts,
    pub from: u64,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct LateJobs {
    pub counts: Late,
    /// Where to continue. `None`: all jobs have been examined.
    pub next: Option<u64>,
}

/// Lists the queues that were [in use](moso_queue::Machine::queues_in_use) since this time.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct QueuesInUse {
    pub since_ms: u64,
}
