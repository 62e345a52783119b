//! The table of classes, with the references to each and its jobs by state.

use super::Marks;
use crate::base::codec::Get;
use crate::base::error::Error;
use crate::base::limits::CLASSES_MAX;
use crate::machine::tables::Loading;
use crate::records::class::{ClassId, ClassKey, Numbers};
use crate::records::effect::Effects;
use bytes::Bytes;
use moso_proto::JobState;
use moso_proto::state::STATES;
use std::collections::BTreeSet;
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;

/// Only the key is stored, and it never changes.
#[derive(Clone, Debug, PartialEq)]
pub struct Class {
    pub key: Arc<ClassKey>,
    /// Number of jobs and tasks that refer to it. At zero the class is dropped.
    refs: u32,
    /// Live jobs by state. Array jobs without a record count as activated, defined or throttled.
    pub counts: [u32; STATES],
}

impl Class {
    pub fn leased(&self) -> u64 {
        [JobState::Sent, JobState::Starting, JobState::Running]
            .iter()
            .map(|s| u64::from(self.counts[*s as usize]))
            .sum()
    }
    pub fn ready(&self) -> u64 {
        u64::from(self.counts[JobState::Activated as usize])
    }
}

/// All classes of a shard. New classes get the lowest free number, so that all replicas choose the same.
#[derive(Default)]
pub struct ClassTable {
    /// A tree of the keys themselves would compare several texts at each step.
    by_hash: BTreeSet<(u64, ClassId)>,
    classes: Vec<Option<Class>>,
    free: BTreeSet<u32>,
    marks: Marks<ClassId>,
    /// Volatile: the highest numbers that a class has had since the table was loaded.
    named: Numbers,
}

/// The hash is neither stored nor used for an order, so replicas need not agree on it.
fn hash(key: &ClassKey) -> u64 {
    BuildHasherDefault::<DefaultHasher>::new().hash_one(key)
}

impl ClassTable {
    fn id_of(&self, key: &ClassKey) -> Option<ClassId> {
        let hash = hash(key);
        let alike = self.by_hash.range((hash, ClassId(0))..).take_while(|(other, _)| *other == hash);
        alike.map(|(_, id)| *id).find(|id| *self.get(*id).key == *key)
    }

    /// Finds or creates a class, and counts one more reference. `None`: the table is full.
    pub(crate) fn intern(&mut self, key: &ClassKey) -> Option<ClassId> {
        if let Some(id) = self.id_of(key) {
            self.get_mut(id).refs += 1;
            return Some(id);
        }
        if self.by_hash.len() >= CLASSES_MAX {
            return None;
        }
        let id = ClassId(self.free.pop_first().unwrap_or(self.classes.len() as u32));
        self.insert(id, key.clone(), 1);
        self.marks.add(id);
        Some(id)
    }

    /// Whether there is room for all these classes, some of which may already exist.
    pub fn has_room_for<'a>(&self, keys: impl Iterator<Item = &'a ClassKey>) -> bool {
        if keys.size_hint().1.is_some_and(|most| self.by_hash.len() + most <= CLASSES_MAX) {
            return true;
        }
        let new: BTreeSet<&ClassKey> = keys.filter(|key| self.id_of(key).is_none()).collect();
        self.by_hash.len() + new.len() <= CLASSES_MAX
    }

    /// Whether this class exists, or half of the table is free.
    pub(crate) fn can_spare(&self, key: &ClassKey) -> bool {
        self.by_hash.len() < CLASSES_MAX / 2 || self.id_of(key).is_some()
    }

    pub(crate) fn retain(&mut self, id: ClassId) {
        self.get_mut(id).refs += 1;
    }

    /// Counts one reference less. The last one deletes the class.
    pub(crate) fn release(&mut self, id: ClassId) {
        let class = self.get_mut(id);
        class.refs -= 1;
        if class.refs > 0 {
            return;
        }
        let class = self.classes[id.0 as usize].take().expect("a released class exists");
        debug_assert!(class.counts.iter().all(|&n| n == 0), "a class without references has no jobs");
        self.by_hash.remove(&(hash(&class.key), id));
        self.free.insert(id.0);
        self.marks.add(id);
    }

    pub(crate) fn take_marks(&mut self, effects: &mut Effects) {
        self.marks.move_to(&mut effects.classes);
    }

    /// Restores a stored class, without references.
    pub(crate) fn load(&mut self, id: ClassId, bytes: Bytes, _: Loading) -> Result<(), Error> {
        let mut get = Get::new(bytes, "class record");
        let key = ClassKey::decode(&mut get)?;
        get.end()?;
        if id.0 as usize >= CLASSES_MAX || self.find(id).is_some() || self.id_of(&key).is_some() {
            return Err(get.damaged());
        }
        self.insert(id, key, 0);
        self.free.remove(&id.0);
        Ok(())
    }

    fn insert(&mut self, id: ClassId, key: ClassKey, refs: u32) {
        let at = id.0 as usize;
        while self.classes.len() <= at {
            if self.classes.len() < at {
                self.free.insert(self.classes.len() as u32);
            }
            self.classes.push(None);
        }
        self.named =
            Numbers { queue: self.named.queue.max(key.queue).max(key.avoid), share: self.named.share.max(key.share) };
        self.by_hash.insert((hash(&key), id));
        self.classes[at] = Some(Class { key: Arc::new(key), refs, counts: [0; STATES] });
    }

    /// The highest numbers of a queue and a share that this replica has seen.
    pub fn named(&self) -> Numbers {
        self.named
    }

    pub fn find(&self, id: ClassId) -> Option<&Class> {
        self.classes.get(id.0 as usize)?.as_ref()
    }

    pub fn get(&self, id: ClassId) -> &Class {
        self.find(id).expect("jobs and tasks hold a reference to their class")
    }

    /// The counts are not stored, so the class is not marked.
    pub(crate) fn counts_mut(&mut self, id: ClassId) -> &mut [u32; STATES] {
        &mut self.get_mut(id).counts
    }

    fn get_mut(&mut self, id: ClassId) -> &mut Class {
        self.classes[id.0 as usize].as_mut().expect("jobs and tasks hold a reference to their class")
    }

    /// In the order of their numbers.
    pub fn count(&self) -> usize {
        self.by_hash.len()
    }

    pub fn iter(&self) -> impl Iterator<Item = (ClassId, &Class)> {
        self.classes.iter().enumerate().filter_map(|(i, c)| Some((ClassId(i as u32), c.as_ref()?)))
    }

    /// References to a class, for checking invariants.
    pub fn refs(&self, id: ClassId) -> u32 {
        self.find(id).map_or(0, |c| c.refs)
    }

    pub fn memory_bytes(&self) -> usize {
        self.classes.len() * size_of::<Class>() + self.by_hash.len() * (size_of::<ClassKey>() + 160)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(owner: &str) -> ClassKey {
        ClassKey { owner: owner.into(), tags: vec!["gpu".into()], cores: 1, ..Default::default() }
    }

    /// The classes that were marked since the last call.
    fn marked(table: &mut ClassTable) -> Vec<ClassId> {
        let mut effects = Effects::default();
        table.take_marks(&mut effects);
        effects.classes
    }

    #[test]
    fn equal_keys_share_a_class_and_numbers_are_used_again() {
        let mut table = ClassTable::default();
        let (a, b) = (table.intern(&key("a")).unwrap(), table.intern(&key("b")).unwrap());
        assert_ne!(a, b);
        assert_eq!(marked(&mut table), [a, b]);
        assert_eq!(table.intern(&key("a")), Some(a));
        table.release(a);
        assert_eq!(marked(&mut table), []);
        table.release(a);
        assert!(table.find(a).is_none());
        assert_eq!(marked(&mut table), [a]);
        assert_eq!(table.intern(&key("c")), Some(a));
        assert_eq!(marked(&mut table), [a]);
    }

    #[test]
    fn a_stored_class_comes_back_under_its_number() {
        let mut bytes = Vec::new();
        let failed = ClassKey { avoid: 7, ..key("x") };
        failed.encode(&mut bytes);
        let mut machine = crate::Machine::new(moso_proto::ShardId(1));
        machine.load_class(3, bytes.into()).unwrap();
        let table = &mut machine.classes;
        assert_eq!(*table.get(ClassId(3)).key, failed);
        assert_eq!(table.intern(&key("y")), Some(ClassId(0)));
        assert_eq!(marked(table), [ClassId(0)]);
    }
}
