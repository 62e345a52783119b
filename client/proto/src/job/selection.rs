//! Conversions between the messages that select jobs.

use crate::v1::bulk_request::Action;
use crate::v1::{ActReply, AgainReply, BulkRequest, ListRequest, Selection, SelectionPage, Selector};

impl Selection {
    /// Whether its selector alone selects the same jobs.
    pub fn is_plain(&self) -> bool {
        self.kind.is_empty() && self.failure.is_empty()
    }

    /// Whether it has no condition at all.
    pub fn is_empty(&self) -> bool {
        self.is_plain() && self.selector.as_ref().is_none_or(|selector| *selector == Selector::default())
    }

    /// The request for an action on these jobs. The action's own selector is replaced.
    pub fn bulk(self, mut action: Action) -> BulkRequest {
        match &mut action {
            Action::Act(request) => request.selector = self.selector,
            Action::Again(request) => request.selector = self.selector,
            Action::Delete(request) => request.selector = self.selector,
        }
        BulkRequest { action: Some(action), kind: self.kind, failure: self.failure, ..BulkRequest::default() }
    }
}

impl From<Selector> for Selection {
    fn from(selector: Selector) -> Self {
        Selection { selector: Some(selector), ..Selection::default() }
    }
}

impl From<ListRequest> for SelectionPage {
    fn from(ListRequest { selector, limit, cursor }: ListRequest) -> Self {
        SelectionPage { selection: selector.map(Selection::from), limit, cursor }
    }
}

impl From<AgainReply> for ActReply {
    fn from(AgainReply { matched, changed, refused, interrupted, waiting, .. }: AgainReply) -> Self {
        ActReply { matched, changed, refused, interrupted, waiting }
    }
}

impl From<ActReply> for AgainReply {
    fn from(ActReply { matched, changed, refused, interrupted, waiting }: ActReply) -> Self {
        AgainReply { matched, changed, refused, interrupted, waiting, jobs: Vec::new() }
    }
}
