//! The storages of queues, and the queues that are near a task's input.

use crate::http::reply::Refusal;
use crate::job::body::TaskBody;
use crate::job::needs::{self, Defaults};
use crate::rucio::storages::Known;
use crate::service::PandaService;
use moso_proto::object::QueueState;
use moso_proto::queue_data::local_storage;
use moso_proto::v1;
use moso_queue::dispatch::filter::WorkerOffer;
use moso_queue::meta::{MetaView, QueueEntry};
use moso_queue::records::site_needs::{STORAGE_CLOSED, STORAGE_UNREADABLE, SiteNeed};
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

    /// The storages that Rucio has closed.
    pub(crate) async fn closed_storages(&self) -> Known {
        match &self.catalogue {
            Some(catalogue) => catalogue.closed.get(&catalogue.rucio).await,
            None => Known::default(),
        }
    }

    /// Adds to a pilot's offer which storages its jobs could not use.
    pub async fn restrict_to_open_storages(&self, queue: &QueueEntry, offer: &mut WorkerOffer) {
        let Known { closed, unwritable } = self.closed_storages().await;
        if unwritable.is_some() && closed.for_writing.contains(&self.endpoint(&queue.name)) {
            offer.tags.push(STORAGE_CLOSED.into());
        }
        if queue.storages().next().is_some() && queue.storages().all(|storage| closed.for_reading.contains(storage)) {
            offer.tags.push(STORAGE_UNREADABLE.into());
        }
        offer.unwritable = unwritable;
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

    /// Those of the [`sites`](Self::sites) that have what the task's jobs require.
    pub fn able_sites(&self, pool: &str, body: &TaskBody) -> Vec<Site> {
        let view = self.view();
        let tags = needs::site_tags(body, &Defaults::of(&view));
        let needs = || tags.iter().filter_map(|tag| SiteNeed::of_tag(tag));
        let is_able = |name: &str| {
            view.queue(name).is_some_and(|queue| queue.site.features.lacks(needs(), name == pool).is_none())
        };
        self.sites(pool).into_iter().filter(|site| is_able(site.queue())).collect()
    }

    /// The [`able_sites`](Self::able_sites) as new jobs may prefer them.
    pub async fn usable_sites(&self, pool: &str, body: &TaskBody) -> Vec<Site> {
        let closed = self.closed_storages().await.closed;
        near::usable(&self.able_sites(pool, body), &closed)
    }

    /// A draining queue runs the jobs that it has, so a new task must not create any there.
    pub fn check_not_draining(&self, name: &str) -> Result<(), Refusal> {
        match self
            .view()
            .queue(name)
            .is_some_and(|queue| !queue.is_pool() && queue.state_at(self.now_ms()) == QueueState::Brokeroff)
        {
            true => Err(Refusal::temporary(format!("the queue {name} is draining"))),
            false => Ok(()),
        }
    }
}

/// The preferences as the API takes them.
pub fn near_of(preference: &Preference) -> Vec<v1::Near> {
    preference.runs.iter().cloned().map(|(jobs, storages)| v1::Near { jobs, storages }).collect()
}
