//! Looks up what a filter names, and searches for the jobs that the cluster cannot select.

use super::{Filter, KEYS, rows};
use crate::web::{PageError, PageRequest, Visit};
use moso_proto::ListOrder;
use moso_proto::v1::{JobList, JobView, ListRequest, Selector, TaskView};

/// Maximum number of jobs that are read to find those with a certain error, worker or age.
const READ: usize = 1_000;
/// What a page says if that was not all.
pub const SEARCHED: &str = "Only 1,000 jobs were searched for this error, worker or time. To search others, add a \
                            task, queue, owner or state to the filter.";

impl Filter {
    /// The jobs of a task are listed by their numbers, because an old task's are not among the newest.
    pub fn first_order(&self) -> ListOrder {
        if self.tasks().is_empty() && self.selector.jobs.is_empty() { ListOrder::Newest } else { ListOrder::ByShard }
    }

    /// Says that no task has the wanted name, which may be a mistyped key.
    pub fn no_such_task(&self) -> String {
        let among = if self.has_older_tasks { " among the newest" } else { "" };
        let text = match &*self.name {
            "" => format!("no task{among} is named {:?}", self.task),
            name => format!("no task{among} has {name:?} in its name"),
        };
        match self.name.split_once(':') {
            Some((key, _)) => {
                format!("{text}, and {key:?} is not a filter key: use {KEYS}, {}", rows::COLUMNS.join(", "))
            }
            None => text,
        }
    }
}

impl Visit<'_> {
    /// The filter line `q`, with the words for states as they were typed.
    pub async fn typed_filter(&self, ask: &PageRequest) -> Result<Filter, PageError> {
        let mut filter = super::parse(ask.field("q")).map_err(PageError::bad_request)?;
        filter.selector.queue = self.queue_name(&filter.selector.queue).await?;
        Ok(filter)
    }

    /// The filter line `q` of a page about jobs.
    pub async fn filter(&self, ask: &PageRequest) -> Result<Filter, PageError> {
        let mut filter = self.typed_filter(ask).await?.of_jobs().map_err(PageError::bad_request)?;
        if filter.names_task() {
            // Jobs can be in other queues and states than their task.
            let Selector { tasks, owner, .. } = filter.selector.clone();
            let (found, has_older) = self.named(&filter, Selector { tasks, owner, ..Selector::default() }).await?;
            (filter.named, filter.has_older_tasks) = (found.iter().map(|task| task.task_id).collect(), has_older);
            if found.is_empty() {
                return Err(PageError::bad_request(filter.no_such_task()));
            }
        }
        Ok(filter)
    }

    /// Those of the newest selected tasks that have the filter's name, and whether older ones were not searched.
    pub async fn named(&self, filter: &Filter, among: Selector) -> Result<(Vec<TaskView>, bool), PageError> {
        let part = if filter.name.is_empty() { &filter.task } else { &filter.name };
        let (mut tasks, has_older) = self.tasks_named(among, part).await?;
        tasks.retain(|task| filter.task.is_empty() || task.name.to_lowercase() == filter.task.to_lowercase());
        Ok((tasks, has_older))
    }

    /// Those of the newest jobs that meet all conditions, and whether older ones were not searched.
    pub async fn search(&self, filter: &Filter) -> Result<(Vec<JobView>, bool), PageError> {
        let JobList { mut jobs, cursor, .. } =
            self.list_jobs(ListRequest::first_page(filter.selection(), filter.first_order(), READ as u32)).await?;
        // A shard lists only half as many of its live jobs.
        let has_older =
            !cursor.is_empty() || jobs.len() == READ || jobs.iter().filter(|job| job.ended_ms == 0).count() >= READ / 2;
        jobs.retain(|job| filter.finds(job));
        Ok((jobs, has_older))
    }
}
