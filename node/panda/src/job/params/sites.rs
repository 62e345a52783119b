//! The queues in which a task may run.

use super::{Params, TaskParams, quote};
use crate::job::wrapper::placement::pool_of;
use moso_proto::pool::{self, Patterns};
use moso_queue::meta::MetaView;
use moso_queue::meta::limits::NAME_BYTES_MAX;

/// The cloud that contains all queues.
const WORLD: &str = "WORLD";

/// The queue that a task names, or the pool of those that it names. Its jobs run wherever there is room first.
pub fn queue_of(params: &Params) -> String {
    named(&TaskParams::of(params))
}

fn named(task: &TaskParams<'_>) -> String {
    let wanted: Vec<String> = task.site.iter().chain(&task.included_site).map(|&name| name.to_owned()).collect();
    let unwanted: Vec<String> = task.excluded_site.iter().map(|name| format!("!{name}")).collect();
    match (&wanted[..], &unwanted[..]) {
        ([], []) => "*".to_owned(),
        ([one], _) if !pool::is_pool(one) => one.clone(),
        _ => pool::name_of(&[wanted, unwanted].concat().join(",")).into_owned(),
    }
}

/// Like [`queue_of`], but limited to the queues that are now in the task's `cloud` and `PandaSite`.
pub fn queue_in(view: &MetaView, task: &TaskParams<'_>) -> Result<String, String> {
    let field = |queue: &str, key: &str| view.queue_data(queue)?.get(key)?.as_str();
    let queues = view.queues().map(|queue| {
        let name: &str = &queue.name;
        Queue { name, cloud: field(name, "cloud").unwrap_or(WORLD), site: field(name, "panda_site").unwrap_or(name) }
    });
    choose(queues, task)
}

/// The queue for a task that is retried with new parameters. `None`: they name the same sites.
pub fn changed_queue(view: &MetaView, old: &TaskParams<'_>, new: &TaskParams<'_>) -> Result<Option<String>, String> {
    let is_same = named(old) == named(new)
        && (&old.excluded_site, &old.cloud, &old.panda_site) == (&new.excluded_site, &new.cloud, &new.panda_site);
    if is_same { Ok(None) } else { queue_in(view, new).map(Some) }
}

struct Queue<'a> {
    name: &'a str,
    cloud: &'a str,
    site: &'a str,
}

fn choose<'a>(queues: impl Iterator<Item = Queue<'a>>, task: &TaskParams<'_>) -> Result<String, String> {
    let cloud = if task.cloud.eq_ignore_ascii_case(WORLD) { "" } else { task.cloud.trim() };
    let site = task.panda_site.trim();
    if !task.site.is_empty() || (cloud.is_empty() && site.is_empty()) {
        return Ok(named(task));
    }
    let allowed = Patterns::of_list(&named(task));
    let fits = |wanted: &str, own: &str| wanted.is_empty() || wanted.eq_ignore_ascii_case(own);
    let (mut inside, mut outside, mut left_out) = (Vec::new(), Vec::new(), Vec::new());
    for queue in queues {
        match fits(cloud, queue.cloud) && fits(site, queue.site) && allowed.have(queue.name) {
            true => inside.push(queue.name),
            false => outside.push(queue.name),
        }
    }
    inside.sort_unstable();
    let (count, pool) = (inside.len(), pool_of(inside, outside, &mut left_out));

    let asked = [("cloud", cloud), ("PandaSite", site)].into_iter().filter(|(_, value)| !value.is_empty());
    let asked = asked.map(|(name, value)| format!("{name} {}", quote(value))).collect::<Vec<_>>().join(" and ");
    match count {
        0 => Err(format!(
            "no queue that the task allows is in {asked}: choose a queue with site, or ask an operator to set cloud \
             and panda_site in the data of the queues"
        )),
        _ if left_out.is_empty() => Ok(pool),
        _ => Err(format!(
            "the {count} queues in {asked} cannot be listed within the limit of {NAME_BYTES_MAX} bytes: choose the \
             queues with patterns in site, such as CERN*,BNL*"
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn chosen(params: &Value) -> Result<String, String> {
        let [long, other] = ["L", "O"].map(|letter| letter.repeat(NAME_BYTES_MAX));
        let queues = [
            ("b2", "US", "BNL"),
            ("b1", "US", "BNL"),
            ("s", "US", "SLAC"),
            ("d", "DE", ""),
            (&*long, "DE", ""),
            (&*other, "FR", ""),
        ];
        let queues = queues.into_iter().map(|(name, cloud, site)| Queue { name, cloud, site });
        choose(queues, &TaskParams::of(params.as_object().unwrap()))
    }

    #[test]
    fn a_task_runs_at_its_sites() {
        for (params, queue) in [
            (json!({}), "*"),
            (json!({"site": "A"}), "A"),
            (json!({"site": "A", "excludedSite": "B*"}), "A"),
            (json!({"includedSite": ["A", "B*"], "excludedSite": [" BNL "]}), "A,B*,!BNL"),
            (json!({"excludedSite": "A,B"}), "!A,!B"),
            (json!({"cloud": "WORLD"}), "*"),
            (json!({"cloud": "NA", "site": "A"}), "A"),
            (json!({"cloud": "us"}), "B1,B2,S"),
            (json!({"cloud": "US", "excludedSite": "B*"}), "s"),
            (json!({"cloud": "WORLD", "PandaSite": "BNL"}), "B1,B2"),
        ] {
            assert_eq!(chosen(&params).unwrap(), queue, "{params}");
        }
    }

    #[test]
    fn a_cloud_with_no_queues_or_too_many_is_refused() {
        let refused = chosen(&json!({"cloud": "DE", "PandaSite": "BNL"})).unwrap_err();
        assert!(refused.contains("no queue that the task allows is in cloud DE and PandaSite BNL"), "{refused}");
        assert!(chosen(&json!({"cloud": "DE"})).unwrap_err().contains("the 2 queues in cloud DE"));
    }
}
