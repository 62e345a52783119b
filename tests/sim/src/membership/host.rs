//! A node's replicas, which follow its own view of the shard table.

use super::SHARDS;
use moso_proto::object::ShardTable;
use moso_proto::shards::{FOUNDING_INCARNATION, node_of};
use moso_shard::lifecycle::{Decision, Placement, decide, lost_while_leaving, may_open};
use std::rc::Rc;

#[derive(Clone, Copy, Debug)]
pub struct Replica {
    pub id: u64,
    pub has_state: bool,
    pub is_damaged: bool,
}

pub struct Host {
    pub is_up: bool,
    /// It never starts again.
    pub is_dead: bool,
    pub up_at: u32,
    /// By shard.
    pub replicas: [Option<Replica>; SHARDS as usize + 1],
    pub lost: Vec<u16>,
    pub view: Rc<ShardTable>,
    /// Whether the replicas match the view.
    pub has_followed: bool,
    highest_incarnation: u32,
}

impl Host {
    pub fn new(view: Rc<ShardTable>) -> Host {
        Host {
            is_up: true,
            is_dead: false,
            up_at: 0,
            replicas: [None; _],
            lost: Vec::new(),
            view,
            has_followed: false,
            highest_incarnation: FOUNDING_INCARNATION,
        }
    }

    pub fn learn(&mut self, table: &Rc<ShardTable>) {
        self.has_followed &= Rc::ptr_eq(&self.view, table);
        self.view = table.clone();
    }

    /// Opens and destroys replicas. With `crashes`, the node ends between noting an incarnation and creating its replica.
    pub fn follow(&mut self, node: u32, crashes: bool) {
        if std::mem::replace(&mut self.has_followed, true) {
            return;
        }
        let (mut missing, mut waiting) = (Vec::new(), Vec::new());
        for shard in 1..=SHARDS {
            let (local, placement) = (&mut self.replicas[usize::from(shard)], placement(&self.view, shard, node));
            let opened = local.map(|local| local.id);
            let was_here = |id| node_of(id) == node && id as u32 <= self.highest_incarnation;
            match decide(opened, placement) {
                Decision::Stay => missing.extend(lost_while_leaving(opened, placement, was_here).zip(Some(shard))),
                Decision::Open(id) => missing.push((id, shard)),
                Decision::Destroy => {
                    (*local, self.has_followed) = (None, false);
                    waiting.extend(placement.wanted);
                }
            }
        }
        missing.sort_unstable();
        self.lost.clear();
        for (id, shard) in missing.into_iter().filter(|(id, _)| may_open(*id, &waiting)) {
            if id as u32 <= self.highest_incarnation {
                self.lost.push(shard);
                continue;
            }
            self.highest_incarnation = id as u32;
            if crashes {
                (self.is_up, self.has_followed) = (false, false);
                return;
            }
            self.replicas[usize::from(shard)] = Some(Replica { id, has_state: false, is_damaged: false });
        }
    }
}

pub fn placement(table: &ShardTable, shard: u16, node: u32) -> Placement<'_> {
    Placement {
        wanted: table.wanted(shard).into_iter().find(|&id| node_of(id) == node),
        leaving: table.leaving(shard),
        last_incarnation: table.last_incarnation.max(FOUNDING_INCARNATION),
    }
}
