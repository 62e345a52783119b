//! A caller's identity and roles, in the form sent between nodes.

use crate::leader::rights::Principal;
use crate::records::failure::Cause;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::sync::Arc;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(from = "Roles", into = "Roles")]
pub struct Caller(pub Principal);

impl Caller {
    /// Error texts are private, so neither a group of failures nor a filter may reveal those of other users.
    pub fn sees<'a>(&self, cause: &'a Cause, owner: &str, group: &str) -> &'a str {
        if self.0.may_read(owner, group) { &cause.private } else { &cause.public }
    }
}

#[derive(Serialize, Deserialize)]
struct Roles {
    user: Arc<str>,
    groups: BTreeSet<Arc<str>>,
    production: BTreeSet<Arc<str>>,
    submitter: bool,
    operator: bool,
}

impl From<Caller> for Roles {
    fn from(Caller(Principal { user, groups, production, submitter, operator, .. }): Caller) -> Self {
        Roles { user, groups, production, submitter, operator }
    }
}

impl From<Roles> for Caller {
    fn from(Roles { user, groups, production, submitter, operator }: Roles) -> Self {
        Caller(Principal { user, groups, production, submitter, operator, ..Principal::default() })
    }
}
