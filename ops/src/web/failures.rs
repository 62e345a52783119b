//! The failed jobs that the cluster still has, grouped by their error.

use crate::web::filter::Filter;
use crate::web::{PageError, PageRequest, Visit, show};
use askama::Template;
use moso_proto::v1::{FailureGroup, FailureGroups};
use serde::Serialize;

#[derive(Template, Serialize)]
#[template(path = "failures.html")]
pub struct Failures {
    line: String,
    #[serde(skip)]
    filter: Filter,
    #[serde(flatten)]
    all: FailureGroups,
}

impl Failures {
    fn line_of(&self, group: &FailureGroup) -> String {
        Filter { failure: group.failure.clone(), ..self.filter.clone() }.to_string()
    }
}

pub async fn page(visit: &Visit<'_>, ask: &PageRequest) -> Result<Failures, PageError> {
    let mut filter = visit.filter(ask).await?;
    if filter.needs_search() {
        return Err(PageError::bad_request("the error, worker and since filters apply only on the Jobs page"));
    }
    let all = visit.failure_groups(filter.selection()).await?;
    filter.selector.states = vec!["failed".into()];
    Ok(Failures { line: filter.to_string(), filter, all })
}
