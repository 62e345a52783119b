//! Routing of results. A lease may come from many shards, so its results return in one call to each node.

use super::Router;
use crate::local_shards::calls::ProposeAll;
use bytes::Bytes;
use futures::future::join_all;
use moso_proto::Code;
use moso_queue::Fault;
use moso_queue::records::command::Reply;
use std::collections::BTreeMap;

impl Router {
    /// Like [`command`](Self::command) for several shards. Each reply comes with the label of its command.
    pub async fn commands<T>(&self, commands: Vec<(T, (u16, Bytes))>) -> Vec<(T, Result<Reply, Fault>)> {
        let mut by_node: BTreeMap<u32, (Vec<T>, Vec<_>)> = BTreeMap::new();
        for (label, command) in commands {
            by_node.entry(self.leader(command.0).unwrap_or(0)).or_default().extend([(label, command)]);
        }
        let calls = by_node.into_iter().map(|(node, (labels, commands))| async move {
            labels.into_iter().zip(self.commands_at(node, ProposeAll { commands }).await)
        });
        join_all(calls).await.into_iter().flatten().collect()
    }

    async fn commands_at(&self, node: u32, all: ProposeAll) -> Vec<Result<Reply, Fault>> {
        let shares_call = all.commands.len() > 1 && ![0, self.node_state.node].contains(&node);
        let replies = if shares_call { self.send(node, 0, &all).await.unwrap_or_default() } else { Vec::new() };
        let replies = replies.into_iter().map(Some).chain(std::iter::repeat(None));
        let each = all.commands.into_iter().zip(replies).map(|((shard, command), reply)| async move {
            match reply {
                None | Some(Err(Fault { code: Code::NotLeader, .. })) => self.command(shard, command).await,
                Some(reply) => reply,
            }
        });
        join_all(each).await
    }
}
