//! The tasks before and after a task, laid out from left to right.

use super::{PageError, Visit, show};
use console::truncate_str;
use moso_proto::v1::TaskView;
use serde::Serialize;
use std::collections::BTreeMap;
use std::time::Duration;

/// Maximum number of tasks in a graph.
const TASKS_MAX: usize = 24;
/// A task does not know those that follow it, so they are looked for among so many of its owner's newest.
const SEARCHED: u32 = 500;
/// The others are in any shard, and one without a leader must not hold up the page.
const TIMEOUT: Duration = Duration::from_secs(2);
/// The size of a box and the gaps between boxes, in pixels, and the characters that fit into one.
pub const BOX: (usize, usize) = (200, 52);
const GAP: (usize, usize) = (56, 14);
const NAME_CHARS: usize = 22;

#[derive(Serialize)]
pub struct Graph {
    pub tasks: Vec<Node>,
    pub edges: Vec<Edge>,
    /// There are further tasks.
    pub is_cut: bool,
    #[serde(skip)]
    pub size: (usize, usize),
}

#[derive(Serialize)]
pub struct Node {
    pub task_id: u64,
    pub name: String,
    /// Its state and percentage.
    pub status: String,
    #[serde(skip)]
    pub class: String,
    #[serde(skip)]
    pub at: (usize, usize),
}

impl Node {
    pub fn short_name(&self) -> String {
        truncate_str(&self.name, NAME_CHARS, "…").into_owned()
    }
}

#[derive(Serialize)]
pub struct Edge {
    pub from: u64,
    pub to: u64,
    /// The later task reads the outputs of the earlier one, and does not only wait for it.
    pub reads: bool,
    #[serde(skip)]
    pub path: String,
}

fn before(task: &TaskView) -> impl Iterator<Item = u64> {
    task.after.iter().copied().filter(|id| *id != task.parent).chain((task.parent > 0).then_some(task.parent))
}

/// `None`: the task stands alone, or the others cannot be read now.
pub async fn around(visit: &Visit<'_>, task: &TaskView) -> Option<Graph> {
    tokio::time::timeout(TIMEOUT, find(visit, task)).await.ok()?.ok()?
}

async fn find(visit: &Visit<'_>, task: &TaskView) -> Result<Option<Graph>, PageError> {
    let mut found = vec![task.clone()];
    let dependent = visit.dependent_tasks(&task.owner, SEARCHED).await?;
    let is_new = |found: &[TaskView], id: u64| found.iter().all(|task| task.task_id != id);
    let (mut earlier, mut later, mut is_cut) = (before(task).collect::<Vec<_>>(), vec![task.task_id], false);
    // In turns, so that neither side crowds out the other.
    while !is_cut && earlier.len() + later.len() > 0 {
        for id in std::mem::take(&mut earlier).into_iter().take(TASKS_MAX) {
            // The cluster may have forgotten it.
            if is_new(&found, id)
                && let Ok(task) = visit.task(id).await
            {
                earlier.extend(before(&task));
                found.push(task);
            }
        }
        let ids = std::mem::take(&mut later);
        for task in dependent.iter().rev().filter(|task| before(task).any(|id| ids.contains(&id))) {
            if is_new(&found, task.task_id) {
                later.push(task.task_id);
                found.push(task.clone());
            }
        }
        is_cut = found.len() > TASKS_MAX;
    }
    found.truncate(TASKS_MAX);
    Ok((found.len() > 1).then(|| lay_out(found, is_cut)))
}

fn lay_out(mut tasks: Vec<TaskView>, is_cut: bool) -> Graph {
    tasks.sort_by_key(|task| (task.created_ms, task.task_id));
    // Clocks may differ, so the order of submission does not tell who comes first.
    let mut columns: BTreeMap<u64, usize> = tasks.iter().map(|task| (task.task_id, 0)).collect();
    for task in tasks.iter().cycle().take(tasks.len().pow(2)) {
        let column = before(task).filter_map(|id| Some(columns.get(&id)? + 1)).max().unwrap_or(0);
        columns.insert(task.task_id, column.min(tasks.len()));
    }
    let (mut rows, mut places) = (BTreeMap::<usize, usize>::new(), BTreeMap::new());
    for task in &tasks {
        let (column, row) = (columns[&task.task_id], rows.entry(columns[&task.task_id]).or_default());
        places.insert(task.task_id, (1 + column * (BOX.0 + GAP.0), 1 + *row * (BOX.1 + GAP.1)));
        *row += 1;
    }
    let edge = |from: u64, task: &TaskView| {
        let ((x0, y0), (x1, y1)) = (*places.get(&from)?, places[&task.task_id]);
        let (x0, y0, y1, bend) = (x0 + BOX.0, y0 + BOX.1 / 2, y1 + BOX.1 / 2, GAP.0 / 2);
        let path = format!("M{x0} {y0}C{} {y0} {} {y1} {x1} {y1}m-7 -5l7 5l-7 5", x0 + bend, x1.saturating_sub(bend));
        Some(Edge { from, to: task.task_id, reads: from == task.parent, path })
    };
    let edges = tasks.iter().flat_map(|task| before(task).filter_map(|from| edge(from, task))).collect();
    let node = |task: &TaskView| {
        let (class, words) = show::task_state(task);
        let status = if task.ended_ms > 0 { words.into() } else { format!("{words}, {}", show::part_ended(task)) };
        Node {
            task_id: task.task_id,
            name: show::task_name(task),
            status,
            class: class.into(),
            at: places[&task.task_id],
        }
    };
    let size = places
        .values()
        .fold((0, 0), |(width, height), (x, y)| ((x + BOX.0 + 1).max(width), (y + BOX.1 + 1).max(height)));
    Graph { tasks: tasks.iter().map(node).collect(), edges, is_cut, size }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_task_stands_to_the_right_of_all_that_it_waits_for() {
        let task =
            |task_id, parent, after: &[u64]| TaskView { task_id, parent, after: after.into(), ..TaskView::default() };
        let graph = lay_out(vec![task(1, 0, &[2, 4, 99]), task(2, 4, &[4]), task(3, 4, &[]), task(4, 0, &[])], false);
        let places: Vec<_> = graph.tasks.iter().map(|node| (node.at.0 / 256, node.at.1 / 66)).collect();
        assert_eq!(places, [(2, 0), (1, 0), (1, 1), (0, 0)]);
        let edges: Vec<_> = graph.edges.iter().map(|edge| (edge.from, edge.to, edge.reads)).collect();
        assert_eq!(edges, [(2, 1, false), (4, 1, false), (4, 2, true), (4, 3, true)]);
    }
}
