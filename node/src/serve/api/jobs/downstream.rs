//! Finds the tasks that depend on others. They may be in any shard.

use super::JobsApi;
use crate::shards::calls::FindDownstream;
use futures::future::try_join_all;
use moso_proto::{Code, v1};
use moso_queue::Fault;

impl JobsApi {
    pub(crate) async fn downstream_of(&self, tasks: Vec<u64>) -> Result<v1::TaskIds, Fault> {
        check_count("the request names", &tasks)?;
        let call = FindDownstream { upstream: tasks.into_iter().collect() };
        let queries = self.router.node_state.shards.iter().map(|slot| self.router.query(slot.shard, &call));
        let mut task_ids = try_join_all(queries).await?.concat();
        check_count("the reply would list", &task_ids)?;
        task_ids.sort_unstable();
        Ok(v1::TaskIds { task_ids })
    }
}

fn check_count(what: &str, tasks: &[u64]) -> Result<(), Fault> {
    let max = FindDownstream::TASKS_MAX;
    if tasks.len() > max {
        let message = format!("cannot find downstream tasks, because {what} more than {max} tasks: select fewer");
        return Err(Fault::new(Code::TooLarge, message));
    }
    Ok(())
}
