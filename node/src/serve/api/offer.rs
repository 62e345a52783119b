//! Checks what a worker offers and says about itself.

use super::check;
use crate::coordination::router::{Router, unknown};
use crate::serve::identity::Guard;
use crate::serve::status::invalid;
use moso_proto::counts::{self, Counts};
use moso_proto::object::kind;
use moso_proto::pool::is_pool;
use moso_proto::{Code, v1};
use moso_queue::Fault;
use moso_queue::base::limits::TAGS_MAX;
use moso_queue::dispatch::filter::WorkerOffer;
use moso_queue::leader::rights::Principal;

/// Maximum queues in one lease request.
const QUEUES_MAX: usize = 1_000;
/// Maximum body types in one lease request. A service has one for each kind of job, and dispatch searches them all.
const BODY_TYPES_MAX: usize = 256;

fn offer(request: &v1::LeaseRequest) -> Result<WorkerOffer, Fault> {
    if request.queues.is_empty() {
        return Err(invalid("a lease request must specify at least one queue"));
    }
    if request.queues.len() > QUEUES_MAX || request.tags.len() > TAGS_MAX || request.body_types.len() > BODY_TYPES_MAX {
        return Err(Fault::new(
            Code::TooLarge,
            format!(
                "a lease request may have at most {QUEUES_MAX} queues, {TAGS_MAX} tags and {BODY_TYPES_MAX} body types"
            ),
        ));
    }
    let sorted = |what, names: &[String]| {
        let mut names =
            names.iter().map(|name| check::name(what, name).map(Box::from)).collect::<Result<Vec<_>, _>>()?;
        names.sort_unstable();
        Ok::<_, Fault>(names)
    };
    let each = v1::Resources { cores: request.cores, memory_mib: request.memory_mib, disk_mib: request.disk_mib };
    let v1::Resources { cores, memory_mib, disk_mib } = each.least(request.total.unwrap_or_default());
    let all = if request.capacity_counts.is_empty() { &request.counts } else { &request.capacity_counts };
    Ok(WorkerOffer {
        cores,
        memory_mib,
        disk_mib,
        remaining_s: request.remaining_s,
        resource_type: check::name("resource_type", &request.resource_type)?.into(),
        tags: sorted("a tag", &request.tags)?,
        body_types: sorted("a body type", &request.body_types)?.into(),
        label: check::name("label", &request.label)?.into(),
        owner: check::name("owner", &request.owner)?.into(),
        counts: named(&request.counts)?.clone(),
        capacity_counts: named(all)?.clone(),
        unwritable: None,
    })
}

/// The numbers of the request's queues, and its offer. That is restricted to one owner if the caller is.
pub async fn permitted(
    request: &v1::LeaseRequest,
    who: &Principal,
    router: &Router,
    guard: &Guard,
) -> Result<(Vec<u32>, WorkerOffer), Fault> {
    let (names, mut offer) = (&request.queues, offer(request)?);
    let mut meta = router.node_state.meta.load_full();
    let wanted = if request.exposes_credentials { who.exposed_to(&request.owner) } else { Ok(&*request.owner) };
    // A caller who may not have these jobs at all is told that, and not advised to isolate them.
    let served = who.served_owner(names, wanted.clone().unwrap_or(&request.owner), &meta);
    offer.owner = served.and_then(|owner| wanted.map(|_| owner)).map_err(|why| guard.forbid(who, "queue", why))?.into();
    if names.iter().any(|name| meta.queue(name).is_none()) {
        meta = router.meta_with(&names.iter().map(|name| (kind::QUEUE, name.as_str())).collect::<Vec<_>>()).await?;
    }
    let ids = names.iter().map(|name| meta.queue(name).map(|queue| queue.id).ok_or_else(|| unknown(kind::QUEUE, name)));
    let ids = ids.collect::<Result<_, _>>()?;
    match names.iter().find(|queue| is_pool(queue)) {
        Some(pool) => {
            Err(invalid(format!("a worker must specify each queue by name, not by a list or pattern such as {pool:?}")))
        }
        None => Ok((ids, offer)),
    }
}

pub fn status(status: v1::WorkerStatus) -> Result<v1::WorkerStatus, Fault> {
    named(&status.counts)?;
    named(&status.free_counts)?;
    for text in status.allocation.iter().flat_map(|found| [&found.system, &found.id, &found.name]) {
        check::name("the batch job", text)?;
    }
    Ok(status)
}

fn named(all: &Counts) -> Result<&Counts, Fault> {
    if all.len() > TAGS_MAX {
        return Err(Fault::new(
            Code::TooLarge,
            format!("a worker has {} countable resources, but at most {TAGS_MAX} are allowed", all.len()),
        ));
    }
    match all.keys().all(|name| counts::is_name(name)) {
        true => Ok(all),
        false => Err(invalid(format!(
            "a resource name must consist of 1 to {} lowercase letters, digits or underscores",
            counts::NAME_BYTES_MAX
        ))),
    }
}
