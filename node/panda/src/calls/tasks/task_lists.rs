//! The calls that list tasks.

use super::filter::{Filter, text};
use super::full_row;
use crate::http::reply::{Done, Reply};
use crate::http::time;
use crate::service::{Call, PandaService};
use crate::task::ClientTask;
use crate::task::files::ListCounter;
use moso_proto::v1;
use serde_json::{Map, Value};

/// Maximum number of tasks in a list.
const ROWS_MAX: i64 = 2_000;

/// `task/get_tasks_modified_since`.
pub async fn modified_since(service: &PandaService, call: &Call) -> Reply {
    let mut done = list_since(service, call).await?;
    // PanDA requires `since`, so a caller that omits it was written for moso, whose earlier versions return a list.
    if call.args.get("since").is_some()
        && let Value::Array(rows) = done.data
    {
        done.data = by_request(rows).into();
    }
    Ok(done)
}

/// Tasks in different shards can share a `reqID`. The older one then has its task ID as its key.
fn by_request(newest_first: Vec<Value>) -> Map<String, Value> {
    let mut tasks = Map::new();
    for row in newest_first {
        let key = if tasks.contains_key(&text(&row["reqID"])) { "jediTaskID" } else { "reqID" };
        tasks.insert(text(&row[key]), row);
    }
    tasks
}

/// `task/get_tasks_detailed_info_since`.
pub async fn list_since(service: &PandaService, call: &Call) -> Reply {
    let args = &call.args;
    let since = args.get("since").and_then(time::read).unwrap_or(0);
    let asked = args.opt_int("n_tasks")?.unwrap_or(500);
    let max = asked.clamp(0, ROWS_MAX) as usize;
    let filters = call.args.opt_json_object("filters")?;
    if let Some(id) = filters.get("jediTaskID").and_then(crate::http::args::whole) {
        let task = ClientTask::load(service, id.unsigned_abs()).await?.filter(|task| task.is_visible(call));
        let Some(task) = task else { return Ok(Done::with(Vec::<Value>::new())) };
        return Ok(Done::with(vec![full_row(service, call, &task).await?.0]));
    }
    let named = filters.get("userName").and_then(Value::as_str).or(args.opt_text("dn")?);
    let user = named.unwrap_or(&call.caller.user).to_owned();
    let first = args.opt_int("min_task_id")?.map_or(0, i64::unsigned_abs);
    let label = args.opt_text("prod_source_label")?;
    let is_wanted = |task: &ClientTask| task.id >= first && label.is_none_or(|label| task.label == label);
    let mut foreign: Vec<ClientTask> = service.foreign_tasks().await?.into_iter().map(ClientTask::from).collect();
    foreign.retain(|task| (user.is_empty() || task.user == user) && task.changed_ms >= since);
    foreign.sort_by_key(|task| std::cmp::Reverse(task.created_ms));
    let limit = max as u32;
    let selector = v1::Selector { owner: user, ..Default::default() };
    let mut next = Some(v1::ListRequest::first_page(selector, v1::ListOrder::WithSteps, limit));
    let (late, early): (Vec<_>, Vec<_>) = Filter::all(&filters).into_iter().partition(Filter::needs_counts);
    let (mut rows, mut counter) = (Vec::new(), ListCounter::start());
    while rows.len() < max && (next.is_some() || !foreign.is_empty()) {
        let tasks = match next.take() {
            Some(request) => {
                let v1::TaskList { mut tasks, cursor, .. } = service.node.find_tasks(request.clone()).await?;
                let too_old = tasks.iter().position(|task| (1..since).contains(&task.ended_ms));
                tasks.truncate(too_old.unwrap_or(tasks.len()));
                next = (too_old.is_none() && !cursor.is_empty()).then_some(v1::ListRequest { cursor, ..request });
                tasks.into_iter().map(ClientTask::from).collect()
            }
            None => foreign.drain(..foreign.len().min(max)).collect::<Vec<_>>(),
        };
        for task in tasks.into_iter().filter(is_wanted) {
            if rows.len() == max {
                break;
            }
            let progress = task.progress(service).await?;
            if !early.is_empty() && !matches(&task.row(&progress, task.job_counts(&progress), None), &early) {
                continue;
            }
            let row = task.row(&progress, counter.count(service, &task, &progress).await, None);
            rows.extend(matches(&row, &late).then_some((std::cmp::Reverse(task.created_ms), row)));
        }
    }
    rows.sort_by_key(|(newest, _)| *newest);
    let is_cut = asked > ROWS_MAX && rows.len() == max;
    let message = is_cut.then(|| format!("only {ROWS_MAX} tasks are listed, which is the limit: narrow the search"));
    let warnings = early.iter().chain(&late).filter_map(Filter::warning).chain(counter.warning());
    let message = message.into_iter().chain(warnings).reduce(|first, second| format!("{first}; {second}"));
    Ok(Done { message: message.unwrap_or_default(), data: rows.into_iter().map(|(_, row)| row).collect() })
}

fn matches(row: &Value, filters: &[Filter<'_>]) -> bool {
    filters.iter().all(|filter| filter.matches(row))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn tasks_that_share_a_request_id_are_all_listed() {
        let rows = [20_000_007, 10_000_007].map(|id| json!({"jediTaskID": id, "reqID": 7}));
        assert_eq!(Value::from(by_request(rows.to_vec())), json!({"7": rows[0], "10000007": rows[1]}));
    }

    #[tokio::test]
    async fn only_a_request_that_panda_would_accept_gets_an_object() {
        let api =
            crate::fake::Api::of(moso_queue::leader::rights::Principal { user: "ann".into(), ..Default::default() });
        for (query, data) in [("dn=ann", json!([])), ("since=2020-01-01%2000:00:00", json!({}))] {
            let request = axum::http::Request::get(format!("/api/v1/task/get_tasks_modified_since?{query}"));
            let (_, reply) = api.send(request.body(axum::body::Body::empty()).unwrap()).await;
            assert_eq!(serde_json::from_str::<Value>(&reply).unwrap()["data"], data, "{reply}");
        }
    }
}
