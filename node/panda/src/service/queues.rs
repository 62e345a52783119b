//! The storages of queues, and the queues that are near a task's input.

use crate::job::body::TaskBody;
use crate::job::split;
use crate::rucio::inputs::Listed;
use crate::service::PandaService;
use moso_proto::queue_data::local_storage;
use moso_proto::v1;
use moso_queue::meta::{MetaView, QueueEntry};
use moso_rucio::near::{self, Preference, Site};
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

    /// The queues of a pool, or a single queue, with the storages that they read from.
    pub fn sites(&self, pool: &str) -> Vec<Site> {
        let (view, now_ms) = (self.view(), self.now_ms());
        let site = |queue: &QueueEntry| {
            let read = ["pr", "read_lan"].into_iter().flat_map(|activity| storages(&view, &queue.name, activity));
            Site::new(&queue.name, &queue.queue, read, queue.is_open(now_ms))
        };
        near::in_pool(view.queues().map(site), pool)
    }

    /// What the jobs of a task prefer, from the one at position `first` on.
    pub fn prefer(&self, pool: &str, body: &TaskBody, listed: &Listed, first: u32, may_bring: bool) -> Preference {
        let files = split::chosen(body).unwrap_or_default();
        let jobs = body.split_rule.as_ref().map(|rule| rule.files_of_jobs(&files, usize::MAX)).unwrap_or_default();
        let storages: Vec<&[String]> = files.iter().map(|file| listed.storages(file)).collect();
        near::prefer(&self.sites(pool), jobs.get(first as usize..).unwrap_or_default(), &storages, may_bring)
    }
}

/// The preferences as the API takes them.
pub fn near_of(preference: &Preference) -> Vec<v1::Near> {
    preference.runs.iter().cloned().map(|(jobs, storages)| v1::Near { jobs, storages }).collect()
}
