//! Classes: jobs with equal needs, queue, share and owner. Workers are matched with classes instead of jobs, and counts
//! are kept by class, so nothing ever scans all jobs.

use crate::base::codec::{Get, Put};
use crate::base::error::Error;
use moso_proto::Requirements;
use moso_proto::counts::{self, Counts};
use moso_proto::v1::Resources;
use moso_proto::{body_type, pilot};
use std::sync::Arc;

/// Number of a class within its shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ClassId(pub u32);

/// The numbers of a queue and a share.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Numbers {
    pub queue: u32,
    pub share: u32,
}

/// What the jobs of a class have in common.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct ClassKey {
    /// Number of the queue.
    pub queue: u32,
    /// Number of the share.
    pub share: u32,
    pub owner: Arc<str>,
    pub group: Arc<str>,
    pub label: Arc<str>,
    /// At least 1.
    pub cores: u32,
    /// Memory of the whole job, MiB; 0: any.
    pub memory_mib: u32,
    /// Scratch space, MiB; 0: any.
    pub disk_mib: u32,
    /// Longest run time, s; 0: no limit.
    pub wall_time_s: u32,
    /// PanDA's resource type; empty: any.
    pub resource_type: Arc<str>,
    /// Tags that the worker must offer, sorted.
    pub tags: Vec<Arc<str>>,
    /// Queue where the jobs have just failed, and do not run next if another one can take them; 0: none.
    pub avoid: u32,
    /// The type of the jobs' bodies, which the worker must understand. Empty below feature level 8, as are the next two.
    pub body_type: Arc<str>,
    /// Run time that the jobs are expected to need, s; 0: unknown. Unlike `wall_time_s`, it ends no job.
    pub expected_s: u32,
    /// The storages that have the jobs' input, sorted and separated by commas. The jobs prefer queues that read from one.
    pub near: Arc<str>,
}

/// A bit in the number of tags that says that [`ClassKey::avoid`] follows them.
const AVOID: u8 = 0x80;
/// A bit in the number of tags that says that the fields of feature level 8 come last.
const MORE: u8 = 0x40;
const _: () = assert!(crate::base::limits::TAGS_MAX < MORE as usize);

impl ClassKey {
    /// The `body_type` of jobs that name none. An empty one means that the type is unknown.
    pub const UNTYPED: &str = "none";

    /// The body type if it names the code that runs, as that of a typed job does. Empty for commands.
    pub fn handler(&self) -> Arc<str> {
        let kind = &*self.body_type;
        let is_generic = body_type::PROCESSES.contains(&kind) || [pilot::BODY_TYPE, Self::UNTYPED].contains(&kind);
        if is_generic { Arc::default() } else { self.body_type.clone() }
    }

    /// The storages in `near`.
    pub fn storages(&self) -> impl Iterator<Item = &str> {
        self.near.split_terminator(',')
    }

    pub fn needs(&self) -> Resources {
        Resources { cores: self.cores, memory_mib: self.memory_mib, disk_mib: self.disk_mib }
    }

    pub fn requirements(&self) -> Requirements<'_, Arc<str>> {
        Requirements::new(&self.tags)
    }

    /// What each job takes of the things that workers count by name.
    pub fn counts(&self) -> Counts {
        counts::of_tags(&self.tags)
    }

    pub fn has_counts(&self) -> bool {
        self.requirements().counts().next().is_some()
    }

    /// How long the jobs will probably run, s; 0: unknown.
    pub fn run_s(&self) -> u32 {
        match (self.expected_s, self.wall_time_s) {
            (0, limit) => limit,
            (expected, 0) => expected,
            (expected, limit) => expected.min(limit),
        }
    }

    /// A hash of all fields.
    pub fn fingerprint(&self) -> u64 {
        let mut bytes = Vec::with_capacity(128);
        self.encode(&mut bytes);
        crate::base::hash::fingerprint(0, &bytes)
    }

    fn has_more(&self) -> bool {
        !self.body_type.is_empty() || self.expected_s != 0 || !self.near.is_empty()
    }

    pub fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice([self.queue, self.share].map(u32::to_le_bytes).as_flattened());
        for text in [&self.owner, &self.group, &self.label, &self.resource_type] {
            out.put_str(text);
        }
        let needs = [self.cores, self.memory_mib, self.disk_mib, self.wall_time_s];
        out.extend_from_slice(needs.map(u32::to_le_bytes).as_flattened());
        let tags = self.tags.len().min(usize::from(MORE - 1));
        out.put_u8(tags as u8 | if self.avoid == 0 { 0 } else { AVOID } | if self.has_more() { MORE } else { 0 });
        for tag in self.tags.iter().take(tags) {
            out.put_str(tag);
        }
        if self.avoid != 0 {
            out.put_u32(self.avoid);
        }
        if self.has_more() {
            out.put_str(&self.body_type);
            out.put_u32(self.expected_s);
            out.put_str(&self.near);
        }
    }

    pub fn decode(get: &mut Get) -> Result<Self, Error> {
        let (queue, share) = (get.u32()?, get.u32()?);
        let (owner, group, label, resource_type) =
            (get.shared_str()?, get.shared_str()?, get.shared_str()?, get.shared_str()?);
        let (cores, memory_mib, disk_mib, wall_time_s) = (get.u32()?, get.u32()?, get.u32()?, get.u32()?);
        let head = get.u8()?;
        let mut tags = Vec::new();
        for _ in 0..head & !(AVOID | MORE) {
            tags.push(get.shared_str()?);
        }
        let avoid = if head & AVOID != 0 { get.u32()? } else { 0 };
        if head & AVOID != 0 && avoid == 0 {
            return Err(get.damaged());
        }
        let (body_type, expected_s, near) =
            if head & MORE != 0 { (get.shared_str()?, get.u32()?, get.shared_str()?) } else { Default::default() };
        let key = ClassKey {
            queue,
            share,
            owner,
            group,
            label,
            cores,
            memory_mib,
            disk_mib,
            wall_time_s,
            resource_type,
            tags,
            avoid,
            body_type,
            expected_s,
            near,
        };
        if head & MORE != 0 && !key.has_more() {
            return Err(get.damaged());
        }
        Ok(key)
    }
}
