//! The conditions of a write, which not every server supports.

#[derive(Debug, PartialEq)]
pub enum Condition {
    None,
    /// There is no such object.
    Absent,
    /// The object has this entity tag.
    Matches(String),
}

impl Condition {
    pub fn header(&self) -> Option<(String, String)> {
        match self {
            Condition::None => None,
            Condition::Absent => Some(("if-none-match".into(), "*".into())),
            Condition::Matches(tag) => Some(("if-match".into(), tag.clone())),
        }
    }

    /// Whether an error may mean that the condition does not hold, or that the server does not support it.
    pub fn may_cause(&self, status: u16, code: &str) -> bool {
        let is_unknown =
            status == 501 || status == 400 && ["NotImplemented", "InvalidArgument", "InvalidRequest"].contains(&code);
        match self {
            Condition::None => false,
            Condition::Absent => is_unknown || status == 412,
            Condition::Matches(_) => is_unknown || status == 412 || code == "NoSuchKey",
        }
    }

    /// The condition for the next try, given one that `holds` now. A server that has refused a true one gets none.
    pub fn after_refusal(self, holds: Condition) -> Condition {
        match (&self, &holds) {
            // Some versions of Ceph compare the tag without its quotes.
            (Condition::Matches(tag), _) if self == holds && tag.starts_with('"') => {
                Condition::Matches(tag.trim_matches('"').into())
            }
            (Condition::Matches(bare), Condition::Matches(tag)) if bare == tag.trim_matches('"') => Condition::None,
            _ if self == holds => Condition::None,
            _ => holds,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_condition_is_dropped_only_if_the_server_refuses_it_although_it_holds() {
        let tag = || Condition::Matches("\"1\"".into());
        assert_eq!(Condition::Absent.after_refusal(tag()), tag());
        assert!(tag().may_cause(404, "NoSuchKey") && !tag().may_cause(404, "NoSuchUpload"));
        assert_eq!(tag().after_refusal(Condition::Absent), Condition::Absent);
        assert_eq!(tag().after_refusal(tag()), Condition::Matches("1".into()));
        assert_eq!(tag().after_refusal(tag()).after_refusal(tag()).header(), None);
        assert!(!Condition::None.may_cause(412, "PreconditionFailed"));
    }
}
