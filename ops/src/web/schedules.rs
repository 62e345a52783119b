//! The list of schedules.

use super::{PageError, PageRequest, Visit, show};
use crate::format::schedule::{has_expired, next_ms, rights, state};
use askama::Template;
use moso_client::schedules::ScheduleInfo;
use serde::Serialize;

/// Rows on a page.
const ROWS: u32 = 100;

#[derive(Template, Serialize)]
#[template(path = "schedules.html")]
pub struct Schedules {
    owner: String,
    schedules: Vec<ScheduleInfo>,
    /// Where the next page starts.
    next: Option<String>,
}

pub async fn list(visit: &Visit<'_>, ask: &PageRequest) -> Result<Schedules, PageError> {
    let owner = ask.field("owner").trim();
    let (schedules, next) = visit.schedules(owner, ROWS, ask.field("from")).await?;
    Ok(Schedules { owner: owner.to_owned(), schedules, next })
}
