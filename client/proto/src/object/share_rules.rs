//! Which share a task gets, and which shares need a right.

use serde::{Deserialize, Serialize};

/// The share that always comes first, and is therefore always restricted.
pub const TEST: &str = "Test";
/// The name of the only object with [`ShareRules`].
pub const NAME: &str = "default";

/// The rules for all shares.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct ShareRules {
    /// Shares that need a right, as do their parts.
    pub restricted: Vec<String>,
    /// A task that names no share gets that of the first matching row that it may use.
    pub rows: Vec<ShareRule>,
}

/// Gives a share to the tasks that match all its patterns. These are written like [pools](crate::pool), such as
/// `mc23*,!mc23x`. An empty one matches everything.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct ShareRule {
    /// The share that they get.
    pub share: String,
    /// Pattern for the task's owner.
    pub owner: String,
    /// Pattern for its group.
    pub group: String,
    /// Pattern for its label.
    pub label: String,
    /// Pattern for its name.
    pub name: String,
    /// Pattern for its campaign.
    pub campaign: String,
    /// Pattern for its processing type.
    pub processing_type: String,
}

impl ShareRule {
    /// The patterns, each after its field's name.
    pub fn patterns(&self) -> [(&'static str, &str); 6] {
        [
            ("owner", &self.owner),
            ("group", &self.group),
            ("label", &self.label),
            ("name", &self.name),
            ("campaign", &self.campaign),
            ("processing_type", &self.processing_type),
        ]
    }
}

impl ShareRules {
    /// The restricted share that this one is or is part of. Of several, the innermost.
    pub fn restriction<'a>(&'a self, share: &str) -> Option<&'a str> {
        let restricted = self.restricted.iter().map(String::as_str).chain([TEST]);
        restricted.filter(|whole| is_within(share, whole)).max_by_key(|whole| whole.len())
    }
}

/// Whether a share is `whole` or a part of it.
pub fn is_within(share: &str, whole: &str) -> bool {
    share.strip_prefix(whole).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}
