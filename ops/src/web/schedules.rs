//! The list of schedules, and the form that pauses or resumes one.

use super::filter::address;
use super::{PageError, PageRequest, Visit, see_other, show};
use crate::format::schedule::{has_expired, next_ms, rights, state};
use askama::Template;
use axum::response::Response;
use moso_client::schedules::ScheduleInfo;
use serde::Serialize;

/// Rows on a page.
const ROWS: u32 = 100;

#[derive(Template, Serialize)]
#[template(path = "schedules.html")]
pub struct Schedules {
    owner: String,
    /// Where this page starts.
    #[serde(skip)]
    from: String,
    schedules: Vec<ScheduleInfo>,
    /// Where the next page starts.
    next: Option<String>,
}

pub async fn list(visit: &Visit<'_>, ask: &PageRequest) -> Result<Schedules, PageError> {
    let owner = ask.field("owner").trim();
    let (schedules, next) = visit.schedules(owner, ROWS, ask.field("from")).await?;
    Ok(Schedules { owner: owner.to_owned(), from: ask.field("from").to_owned(), schedules, next })
}

/// Pauses or resumes a schedule, and returns to the page of the list that had it.
pub async fn change(visit: &Visit<'_>, ask: &PageRequest) -> Result<Response, PageError> {
    let schedule = visit.client.schedule(ask.field("name")).owner(ask.field("of"));
    match ask.field("action") {
        "pause" => schedule.pause().await?,
        "resume" => schedule.resume().await?,
        _ => return Err(PageError::bad_request("the action must be pause or resume")),
    };
    Ok(see_other(address("/schedules", ["owner", "from"].map(|name| (name, ask.field(name))))))
}
