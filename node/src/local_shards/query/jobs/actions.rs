//! Finds the jobs for an action, and tries an action without carrying it out.

use crate::local_shards::calls::{FindBackingOff, FindPermitted, FindStartable, FindTargets, WouldAct};
use crate::local_shards::query::{ShardCall, ShardQuery, peek, wrong_command};
use moso_queue::Fault;
use moso_queue::leader::select::{RightfulTargets, Startable, Targets, targets};
use moso_queue::records::command::{Command, Reply};

impl ShardCall for FindTargets {
    async fn run(self, asked: ShardQuery<'_>) -> Result<Targets, Fault> {
        let FindTargets { filter, from, limit } = self;
        peek(asked.local, asked.shard, move |s| targets::find(s.machine, &filter, from, limit, &mut |_| true)).await
    }
}

impl ShardCall for FindBackingOff {
    async fn run(self, asked: ShardQuery<'_>) -> Result<Targets, Fault> {
        let FindBackingOff { filter, from, limit } = self;
        peek(asked.local, asked.shard, move |s| targets::backing_off(s.machine, &filter, from, limit)).await
    }
}

impl ShardCall for FindPermitted {
    async fn run(self, asked: ShardQuery<'_>) -> Result<RightfulTargets, Fault> {
        let FindPermitted { filter, right, from, limit } = self;
        peek(asked.local, asked.shard, move |s| right.targets(s.machine, &filter, from, limit)).await
    }
}

impl ShardCall for FindStartable {
    async fn run(self, asked: ShardQuery<'_>) -> Result<Startable, Fault> {
        let FindStartable { filter, starter, from, limit } = self;
        peek(asked.local, asked.shard, move |s| starter.targets(s.machine, &asked.meta, &filter, from, limit)).await
    }
}

impl ShardCall for WouldAct {
    async fn run(self, asked: ShardQuery<'_>) -> Result<Reply, Fault> {
        let Ok(Command::Act { action, targets, .. }) = Command::decode(self.command) else {
            return Err(wrong_command("a job action"));
        };
        peek(asked.local, asked.shard, move |s| s.machine.would_act(&action, &targets)).await
    }
}
