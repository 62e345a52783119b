//! Converts the API's selectors to filters for each shard, and reads and writes the cursors of lists.

use super::check;
use crate::local_shards::calls::From;
use crate::serve::status::invalid;
use moso_proto::{Code, JobId, JobState, TaskId, v1};
use moso_queue::Fault;
use moso_queue::base::limits::TEXT_BYTES_MAX;
use moso_queue::leader::rights::Principal;
use moso_queue::leader::select::Caller;
use moso_queue::leader::select::{Ending, Filter};
use moso_queue::meta::MetaView;
use std::collections::BTreeMap;

/// Maximum ids in one selector.
const IDS_MAX: usize = 10_000;
/// Maximum states in one selector: more than exist.
const STATES_MAX: usize = 64;

/// The shards to ask.
pub struct Scope {
    pub filters: BTreeMap<u16, Filter>,
    /// The selector names ids.
    pub by_id: bool,
}

/// What a list contains, and so what the selector's states mean.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Of {
    Jobs,
    Tasks,
}

pub fn scope(selector: &v1::Selector, of: Of, meta: &MetaView, shards: u16) -> Result<Scope, Fault> {
    if selector.jobs.len() + selector.tasks.len() > IDS_MAX {
        return Err(Fault::new(Code::TooLarge, format!("at most {IDS_MAX} IDs are allowed in one selector")));
    }
    if selector.states.len() > STATES_MAX {
        return Err(Fault::new(Code::TooLarge, format!("at most {STATES_MAX} states are allowed in one selector")));
    }
    let base = base(selector, of, meta)?;
    let mut filters = BTreeMap::new();
    let by_id = base.by_id;
    let known = |shard: Option<moso_proto::ShardId>, id: u64, what: &str| match shard.filter(|s| s.0 <= shards) {
        Some(shard) => Ok(shard.0),
        None => {
            Err(Fault::new(Code::NotFound, format!("there is no {what} {id}: the ID does not belong to any shard")))
        }
    };
    for &id in &selector.jobs {
        let shard = known(JobId(id).shard(), id, "job")?;
        filters.entry(shard).or_insert_with(|| base.clone()).jobs.push(JobId(id).seq());
    }
    for &id in &selector.tasks {
        let shard = known(TaskId(id).shard(), id, "task")?;
        filters.entry(shard).or_insert_with(|| base.clone()).tasks.push(TaskId(id).seq());
    }
    for filter in filters.values_mut() {
        for ids in [&mut filter.jobs, &mut filter.tasks] {
            ids.sort_unstable();
            ids.dedup();
        }
    }
    if !by_id {
        filters = (1..=shards).map(|shard| (shard, base.clone())).collect();
    }
    Ok(Scope { filters, by_id })
}

impl Scope {
    /// Adds the conditions that the classes of jobs do not show.
    pub fn narrow(&mut self, selector: &v1::Selector, of: Of, who: &Principal) -> Result<(), Fault> {
        let v1::Selector { kind, failure, error, .. } = selector;
        if of == Of::Tasks && (error.is_some() || !selector.jobs.is_empty()) {
            return Err(invalid(
                "tasks cannot be selected by an error code, by job IDs or by a batch job: list jobs instead",
            ));
        }
        check::name("kind", kind)?;
        if failure.len() > TEXT_BYTES_MAX {
            return Err(Fault::new(Code::TooLarge, format!("the failure is longer than {TEXT_BYTES_MAX} bytes")));
        }
        for filter in self.filters.values_mut() {
            filter.kind.clone_from(kind);
            filter.ending = selector.has_ending().then(|| Ending { error: *error, ended_ms: selector.ended_ms() });
            if failure.is_empty() {
                continue;
            }
            if of == Of::Tasks || !filter.state(JobState::Failed) {
                return Err(invalid("a failure selects only failed jobs, not tasks or jobs in other states"));
            }
            (filter.states, filter.failure) =
                (vec![JobState::Failed], Some(Box::new((failure.clone(), Caller(who.clone())))));
        }
        Ok(())
    }
}

fn base(selector: &v1::Selector, of: Of, meta: &MetaView) -> Result<Filter, Fault> {
    let unknown = |what: &str, name: &str| Fault::new(Code::NotFound, format!("there is no {what} {name:?}"));
    let queue = match selector.queue.as_str() {
        "" => None,
        name => Some(meta.queue(name).ok_or_else(|| unknown("queue", name))?.id),
    };
    let share = match selector.share.as_str() {
        "" => None,
        name => Some(meta.share(name).ok_or_else(|| unknown("share", name))?.id),
    };
    let mut filter = Filter {
        by_id: !selector.jobs.is_empty() || !selector.tasks.is_empty(),
        queue,
        share,
        owner: check::name("owner", &selector.owner)?.into(),
        group: check::name("group", &selector.group)?.into(),
        label: check::name("label", &selector.label)?.into(),
        ..Filter::default()
    };
    for state in &selector.states {
        let word = check::name("a state", state)?;
        if of == Of::Tasks {
            let state: moso_proto::TaskState = word.parse().map_err(|error| invalid(format!("{error}")))?;
            filter.task_states.push(state.name().into());
        }
    }
    if of == Of::Jobs {
        filter.select_states(moso_proto::StateSet::parse(&selector.states).map_err(|e| invalid(e.to_string()))?);
    }
    Ok(filter)
}

/// Writes a cursor: the shard, and the position in it.
pub fn write_cursor(shard: u16, from: From) -> String {
    match from {
        From::Start => format!("{shard}.s"),
        From::Live(seq) => format!("{shard}.l.{seq}"),
        From::InTask(nth, at) => format!("{shard}.t.{nth}.{at}"),
        From::Indexed(ended_ms, seq) => format!("{shard}.u.{ended_ms}.{seq}"),
        From::Ended(None) => format!("{shard}.f"),
        From::Ended(Some((day, seq))) => format!("{shard}.e.{day}.{seq}"),
        From::Attempts { first_day, day, seq } => format!("{shard}.a.{first_day}.{day}.{seq}"),
    }
}

/// Reads a cursor. An empty one is the start.
pub fn read_cursor(text: &str) -> Result<(u16, From), Fault> {
    if text.is_empty() {
        return Ok((1, From::Start));
    }
    let bad = || invalid(format!("{text:?} is not a cursor returned by a previous request"));
    let mut parts = text.split('.');
    let mut number = || parts.next().ok_or_else(bad);
    let shard = number()?.parse().map_err(|_| bad())?;
    let from = match number()? {
        "s" => From::Start,
        "l" => From::Live(number()?.parse().map_err(|_| bad())?),
        "t" => From::InTask(number()?.parse().map_err(|_| bad())?, number()?.parse().map_err(|_| bad())?),
        "u" => From::Indexed(number()?.parse().map_err(|_| bad())?, number()?.parse().map_err(|_| bad())?),
        "f" => From::Ended(None),
        "e" => {
            let day = number()?.parse().map_err(|_| bad())?;
            From::Ended(Some((day, number()?.parse().map_err(|_| bad())?)))
        }
        "a" => {
            let (first_day, day) = (number()?.parse().map_err(|_| bad())?, number()?.parse().map_err(|_| bad())?);
            From::Attempts { first_day, day, seq: number()?.parse().map_err(|_| bad())? }
        }
        _ => return Err(bad()),
    };
    Ok((shard, from))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_selectors_are_refused_before_they_are_copied_for_every_shard() {
        let refused = |selector: v1::Selector| {
            let fault = scope(&selector, Of::Tasks, &MetaView::default(), 64).err().unwrap();
            assert_eq!(fault.code, Code::TooLarge, "{}", fault.message);
        };
        refused(v1::Selector { states: vec!["ready".into(); STATES_MAX + 1], ..Default::default() });
        refused(v1::Selector { states: vec!["x".repeat(1 << 20)], ..Default::default() });
        refused(v1::Selector { jobs: vec![1; IDS_MAX + 1], ..Default::default() });
    }

    #[test]
    fn cursors_are_read_back_and_other_texts_refused() {
        for from in [
            From::Start,
            From::Live(7),
            From::InTask(2, 5),
            From::Ended(None),
            From::Ended(Some((3, 9))),
            From::attempts_since(1 << 40),
        ] {
            assert_eq!(read_cursor(&write_cursor(12, from)).unwrap(), (12, from));
        }
        for text in ["x", "1", "1.q", "1.l", "1.l.x", "1.e.99999999.1"] {
            assert!(read_cursor(text).is_err(), "{text}");
        }
    }
}
