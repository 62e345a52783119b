//! The storages of queues, and the queues that are near a task's input.

use crate::rucio::inputs::Files;
use crate::service::PandaService;
use moso_proto::pool::{self, Patterns};
use moso_proto::queue_data::local_storage;
use moso_queue::meta::{MetaView, QueueEntry};
use serde_json::Value;

/// The storages that the operator's data of a queue name for an activity.
fn storages<'a>(view: &'a MetaView, queue: &str, activity: &str) -> impl Iterator<Item = &'a str> {
    let all = view.queue_data(queue).and_then(|data| data.get("astorages")?.get(activity)?.as_array());
    all.into_iter().flatten().filter_map(Value::as_str)
}

impl PandaService {
    /// The storage that a job names for files that have none of their own. At a queue of the type `unified`, pilot 3.7
    /// takes no default from the queue's data, and fails a job that names no storage.
    pub fn default_storage(&self, queue: &str) -> String {
        let endpoint = self.endpoint(queue);
        let is_overridden = self.view().queue_data(queue).is_some_and(|data| data.contains_key("astorages"));
        if endpoint.is_empty() && !is_overridden { local_storage(queue) } else { endpoint }
    }

    /// Default storage for outputs of a queue's jobs. Empty: the operator has named none.
    pub fn endpoint(&self, queue: &str) -> String {
        let view = self.view();
        let named = ["pw", "write_lan"].iter().find_map(|activity| storages(&view, queue, activity).next());
        let own = || view.queue(queue).and_then(|queue| queue.queue.rse());
        named.or_else(own).unwrap_or_default().to_owned()
    }

    /// Restricts a pool to the queues whose storage has the most input files. The pool is unchanged if no queue has
    /// any.
    pub fn near(&self, site: String, files: &Files) -> String {
        let view = self.view();
        let listed = Patterns::new(&pool::name_of(&site));
        let queues = view.queues().filter(|queue| !queue.is_pool() && listed.have(&queue.name));
        let count = |queue: &QueueEntry| {
            let read = ["pr", "read_lan"].into_iter();
            let named = read.flat_map(|activity| storages(&view, &queue.name, activity));
            named.chain(queue.queue.rse()).filter_map(|storage| files.get(storage)).max().copied().unwrap_or(0)
        };
        let counts: Vec<(&str, u64)> = queues.map(|queue| (queue.name.as_str(), count(queue))).collect();
        let most = counts.iter().map(|(_, count)| *count).max().filter(|&most| most > 0 && pool::is_pool(&site));
        let Some(most) = most else { return site };
        counts.iter().filter(|(_, count)| *count == most).map(|(queue, _)| *queue).collect::<Vec<_>>().join(",")
    }
}
