//! Finds what a visitor names: a job or task by its number, a queue, task or user by its name, or jobs by a filter line.

use super::filter::{self, Filter, address};
use super::{PageError, PageRequest, Visit, see_other, show};
use axum::response::Response;
use moso_client::Code;
use moso_proto::object::{Queue, User, kind};
use moso_proto::v1::Selector;

pub async fn find(visit: &Visit<'_>, ask: &PageRequest) -> Result<Response, PageError> {
    let words = ask.field("what").trim();
    let of_user = Selector { owner: words.to_owned(), ..Selector::default() };
    let of_name = Filter { name: words.to_owned(), ..Filter::default() };
    // A name may have a colon too.
    let is_filter = match filter::parse(words) {
        Ok(filter) => Filter { name: String::new(), ..filter } != Filter::default() || words.starts_with("name:"),
        Err(_) => words.contains(':'),
    };
    let to = match words.parse::<u64>() {
        // No job has the number of a task.
        Ok(id) => match visit.task(id).await {
            Ok(_) => format!("/task/{id}"),
            Err(error) if error.code() == Some(Code::NotFound) => match visit.job(id).await {
                Err(_) if !visit.tasks_named(Selector::default(), words).await?.0.is_empty() => of_name.at("/tasks"),
                _ => format!("/job/{id}"),
            },
            Err(error) => return Err(error.into()),
        },
        Err(_) if words.is_empty() || is_filter => address("/jobs", [("q", words)]),
        Err(_)
            if let name = visit.queue_name(words).await?
                && visit.object::<Queue>(kind::QUEUE, &name).await?.is_some() =>
        {
            show::queue(&name)
        }
        Err(_) if !visit.newest_tasks(of_user, 1).await?.0.is_empty() => show::user(words),
        Err(_) => match &visit.tasks_named(Selector::default(), words).await?.0[..] {
            [] if visit.object::<User>(kind::USER, words).await?.is_some() => show::user(words),
            [task] => format!("/task/{}", task.task_id),
            _ => of_name.at("/tasks"),
        },
    };
    Ok(see_other(to))
}
