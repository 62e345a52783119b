//! Who or what has limits. All kinds of subject are stored as user objects, and a prefix of the name tells them apart.

use std::borrow::Cow;
use std::fmt;

/// The prefix of the key of a [`Subject::Group`].
pub const GROUP: &str = "group:";
/// The prefix of the key of a [`Subject::Label`].
pub const LABEL: &str = "label:";
/// The prefix of the key of a [`Subject::Limit`]. The key is also a tag of the jobs that use the limit.
pub const LIMIT: &str = "limit:";
/// The name of the user whose limits apply to all users without their own.
pub const EVERYBODY: &str = "*";
/// The key of the group whose limits apply to all groups without their own.
pub const EVERY_GROUP: &str = "group:*";

/// Who or what a set of limits applies to. It is displayed as in `group higgs`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Subject<'a> {
    /// The jobs of a user. The name [`EVERYBODY`] holds the defaults for users.
    User(&'a str),
    /// All jobs of a group together. The name [`EVERYBODY`] holds the defaults for groups.
    Group(&'a str),
    /// The jobs with a label, which can be assigned a share.
    Label(&'a str),
    /// The jobs that use a named limit, such as the seats of a licence.
    Limit(&'a str),
}

impl<'a> Subject<'a> {
    /// The subject with this [key](Self::key).
    pub fn of_key(key: &'a str) -> Self {
        key.strip_prefix(GROUP)
            .map(Subject::Group)
            .or_else(|| key.strip_prefix(LABEL).map(Subject::Label))
            .or_else(|| key.strip_prefix(LIMIT).map(Subject::Limit))
            .unwrap_or(Subject::User(key))
    }

    /// The name under which its object is stored and its usage is reported, such as `group:higgs`.
    pub fn key(self) -> Cow<'a, str> {
        match self {
            Subject::User(name) => name.into(),
            Subject::Group(name) => [GROUP, name].concat().into(),
            Subject::Label(name) => [LABEL, name].concat().into(),
            Subject::Limit(name) => [LIMIT, name].concat().into(),
        }
    }

    /// Its name without the kind, such as `higgs`.
    pub fn name(self) -> &'a str {
        let (Subject::User(name) | Subject::Group(name) | Subject::Label(name) | Subject::Limit(name)) = self;
        name
    }

    /// Whether it is a user who can own jobs, which [`EVERYBODY`] is not.
    pub fn is_single_user(self) -> bool {
        matches!(self, Subject::User(name) if name != EVERYBODY)
    }

    /// Whether it is a group.
    pub fn is_group(self) -> bool {
        matches!(self, Subject::Group(_))
    }

    /// Whether it is a named limit.
    pub fn is_limit(self) -> bool {
        matches!(self, Subject::Limit(_))
    }
}

impl fmt::Display for Subject<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Subject::User(name) => write!(f, "user {name}"),
            Subject::Group(name) => write!(f, "group {name}"),
            Subject::Label(name) => write!(f, "label {name}"),
            Subject::Limit(name) => write!(f, "limit {name}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn subjects_keep_their_released_keys() {
        for (key, subject, is_single_user) in [
            ("ann", Subject::User("ann"), true),
            ("iam:ann", Subject::User("iam:ann"), true),
            ("*", Subject::User(EVERYBODY), false),
            (EVERY_GROUP, Subject::Group(EVERYBODY), false),
            ("group:limit:x", Subject::Group("limit:x"), false),
            ("label:test", Subject::Label("test"), false),
            ("limit:seats", Subject::Limit("seats"), false),
        ] {
            assert_eq!((Subject::of_key(key), &*subject.key()), (subject, key));
            assert_eq!(subject.is_single_user(), is_single_user, "{key}");
        }
    }
}
