//! A site's `fairsharepolicy`. As in PanDA, all that counts is the work for which it has a share of 0%.

use crate::ClassKey;
use regex::Regex;

/// Entries such as `type=evgen:group=any:0%`, of which the first that matches decides.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Policy(Vec<Entry>);

#[derive(Clone, Debug, PartialEq)]
struct Entry {
    work: Pattern,
    group: Pattern,
    /// `None`: any share.
    shares: Option<Vec<u32>>,
    is_zero: bool,
}

/// `any`, or a regular expression in which `*` stands for any text.
#[derive(Clone, Debug)]
enum Pattern {
    Any,
    Name(String),
    Regex(Regex),
}

impl Pattern {
    fn new(text: &str) -> Option<Pattern> {
        Some(match text {
            "any" => Pattern::Any,
            _ if regex::escape(text) == text => Pattern::Name(text.to_owned()),
            _ => Pattern::Regex(Regex::new(&format!("^{}$", text.replace('*', ".*"))).ok()?),
        })
    }

    fn matches(&self, name: &str) -> bool {
        match self {
            Pattern::Any => true,
            Pattern::Name(own) => own == name,
            Pattern::Regex(regex) => regex.is_match(name),
        }
    }
}

impl PartialEq for Pattern {
    fn eq(&self, other: &Self) -> bool {
        match (self, other) {
            (Pattern::Any, Pattern::Any) => true,
            (Pattern::Name(one), Pattern::Name(other)) => one == other,
            (Pattern::Regex(one), Pattern::Regex(other)) => one.as_str() == other.as_str(),
            _ => false,
        }
    }
}

impl Policy {
    /// `shares` has the number and the name of each share. As in PanDA, an invalid pattern ends the policy.
    pub fn new(text: &str, shares: &[(u32, &str)]) -> Policy {
        let is_zero = |entry: &str| matches!(entry.rsplit(':').next().map(str::trim), Some("0" | "0%"));
        let entry = |text: &str| {
            let field = |key: &str| text.rsplit(':').find_map(|field| field.trim().strip_prefix(key)).unwrap_or("any");
            let share = Pattern::new(field("gshare="))?;
            let is_named =
                |name: &str| share.matches(name) || name.rsplit_once('/').is_some_and(|(_, own)| share.matches(own));
            let shares = (share != Pattern::Any)
                .then(|| shares.iter().filter(|(_, name)| is_named(name)).map(|(id, _)| *id).collect());
            let (work, group) = (Pattern::new(field("type="))?, Pattern::new(field("group="))?);
            Some(Entry { work, group, shares, is_zero: is_zero(text) })
        };
        // Jobs of all priorities are matched together, so a condition on it is resolved in the job's favour.
        let has_priority = |entry: &str| entry.split(':').any(|field| field.trim().starts_with("priority"));
        let is_obeyed = |entry: &&str| !(entry.trim().is_empty() || is_zero(entry) && has_priority(entry));
        Policy(text.split(',').filter(is_obeyed).map_while(entry).collect())
    }

    pub fn names_shares(&self) -> bool {
        self.0.iter().any(|entry| entry.shares.is_some())
    }

    /// As in PanDA, tests may run anywhere, and all but production at a site that `is_named` by the task.
    pub fn forbids(&self, class: &ClassKey, is_named: bool) -> bool {
        if self.0.is_empty() || is_named && &*class.label != "managed" {
            return false;
        }
        let Some(work) = class.kind_of_work().filter(|work| *work != "test") else { return false };
        let is_match = |entry: &&Entry| {
            entry.work.matches(work)
                && entry.group.matches(&class.group)
                && entry.shares.as_ref().is_none_or(|shares| shares.contains(&class.share))
        };
        self.0.iter().find(is_match).is_some_and(|entry| entry.is_zero)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn class(label: &str) -> ClassKey {
        let (tags, body_type) = (vec!["panda:work=evgen".into()], "panda".into());
        ClassKey { group: "AP_Susy".into(), label: label.into(), tags, body_type, ..ClassKey::default() }
    }

    #[test]
    fn patterns_are_regular_expressions() {
        for (text, forbids) in [
            ("group=AP_(Higgs|Susy):0%", true),
            ("group=AP_(Higgs|Susy):100%,group=any:0%", false),
            ("group=AP_(Higgs|Top):100%,group=any:0%", true),
            ("type=ev*:group=[AG]P_.+:0", true),
            ("group=Susy:0%", false),
            ("group=AP_(:0%,type=any:0%", false),
        ] {
            assert_eq!(Policy::new(text, &[]).forbids(&class("user"), false), forbids, "{text}");
        }
    }

    #[test]
    fn only_production_obeys_the_policy_of_a_site_that_it_names() {
        let policy = Policy::new("type=evgen:0%", &[]);
        assert_eq!(["managed", "user"].map(|label| policy.forbids(&class(label), true)), [true, false]);
    }
}
