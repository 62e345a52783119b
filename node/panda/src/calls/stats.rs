//! Statistics of live jobs, and what the cluster's objects say about queues and users.

use crate::calls::statics;
use crate::calls::worker;
use crate::http::reply::{Done, Reply};
use crate::node::QueueJobs;
use crate::service::{Call, PandaService};
use moso_proto::JobState;
use moso_queue::Fault;
use moso_queue::meta::SHARE_UNDEFINED;
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;

/// States that are shown even if no job is in them.
const SHOWN: [JobState; 8] = [
    JobState::Defined,
    JobState::Assigned,
    JobState::Throttled,
    JobState::Activated,
    JobState::Sent,
    JobState::Starting,
    JobState::Running,
    JobState::Transferring,
];

type States = BTreeMap<&'static str, u64>;
/// States of the jobs of a queue, by two names.
type Classes = BTreeMap<String, BTreeMap<String, States>>;

/// Counts live jobs by queue, resource type and label. Queues without jobs are there too.
async fn count(service: &PandaService) -> Result<BTreeMap<String, Classes>, Fault> {
    count_by(service, |jobs, resource_type| (resource_type, jobs.label.clone())).await
}

/// Counts live jobs by queue, and by the two names that `names` makes of them and their resource type.
async fn count_by(
    service: &PandaService,
    names: impl Fn(&QueueJobs, String) -> (String, String),
) -> Result<BTreeMap<String, Classes>, Fault> {
    let view = service.view();
    let mut out: BTreeMap<_, _> = view.queues().map(|queue| (queue.name.clone(), Classes::new())).collect();
    for jobs in service.node.counts().await? {
        let Some(queue) = view.queue_by_id(jobs.queue) else { continue };
        let kind = if jobs.resource_type.is_empty() { "Undefined" } else { &jobs.resource_type };
        let (first, second) = names(&jobs, kind.to_owned());
        let states = out.entry(queue.name.clone()).or_default().entry(first).or_default().entry(second).or_default();
        jobs.states.iter().for_each(|(state, jobs)| *states.entry(state.name()).or_default() += jobs);
    }
    Ok(out)
}

fn sum<'a>(all: impl Iterator<Item = &'a States>) -> States {
    let mut out: States = SHOWN.iter().map(|state| (state.name(), 0)).collect();
    for states in all {
        for (state, jobs) in states {
            *out.entry(state).or_default() += jobs;
        }
    }
    out
}

/// `statistics/active_job_stats_by_site`.
pub async fn by_site(service: &PandaService, _: &Call) -> Reply {
    let sites = count(service).await?.into_iter();
    let rows = sites.map(|(site, kinds)| (site, json!(sum(kinds.values().flat_map(BTreeMap::values)))));
    Ok(Done::with(rows.collect::<Map<_, _>>()))
}

/// `statistics/active_job_detailed_stats_by_site`.
pub async fn by_site_in_detail(service: &PandaService, _: &Call) -> Reply {
    Ok(Done::with(json!(count(service).await?)))
}

/// `statistics/job_stats_by_site_and_resource_type`.
pub async fn by_site_and_resource_type(service: &PandaService, _: &Call) -> Reply {
    let kinds = |kinds: Classes| -> Value {
        kinds.into_iter().map(|(kind, labels)| (kind, json!(sum(labels.values())))).collect::<Map<_, _>>().into()
    };
    let sites = count(service).await?.into_iter();
    Ok(Done::with(sites.map(|(site, classes)| (site, kinds(classes))).collect::<Map<_, _>>()))
}

/// `statistics/job_stats_by_site_share_and_resource_type`.
pub async fn by_site_share_and_resource_type(service: &PandaService, _: &Call) -> Reply {
    let view = service.view();
    let share = |id| view.share_by_id(id).map_or(SHARE_UNDEFINED, |share| &share.name).to_owned();
    let mut sites = count_by(service, |jobs, resource_type| (share(jobs.share), resource_type)).await?;
    for states in sites.values_mut().flat_map(BTreeMap::values_mut).flat_map(BTreeMap::values_mut) {
        *states = sum(std::iter::once(&*states));
    }
    Ok(Done::with(json!(sites)))
}

/// `statistics/job_stats_by_cloud`: all queues are in the same cloud.
pub async fn by_cloud(service: &PandaService, _: &Call) -> Reply {
    let sites = count(service).await?;
    let all = sites.values().flat_map(|kinds| kinds.values().flat_map(BTreeMap::values));
    Ok(Done::with(json!({ "WORLD": sum(all) })))
}

/// `metaconfig/get_site_specs`: the data of all queues.
pub async fn site_specs(service: &PandaService, _: &Call) -> Reply {
    let view = service.view();
    let data = view.queues().map(|queue| (queue.name.clone(), statics::queue_data(service, queue).into()));
    Ok(Done::with(data.collect::<Map<String, Value>>()))
}

/// `metaconfig/get_banned_users`.
pub async fn banned_users(service: &PandaService, _: &Call) -> Reply {
    let view = service.view();
    let banned =
        view.users().filter(|entry| view.user(&entry.name).banned).map(|entry| (entry.name.clone(), false.into()));
    Ok(Done::with(banned.collect::<Map<String, Value>>()))
}

/// `metaconfig/get_resource_types`.
pub async fn resource_types(_: &PandaService, _: &Call) -> Reply {
    Ok(Done::with(worker::resource_types()))
}
