//! The part of a site's `fairsharepolicy` that dispatch obeys: the work for which it has a share of 0%.

use crate::ClassKey;

/// Entries such as `type=evgen:group=any:0%`, of which the first that matches decides.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Policy(Vec<Entry>);

#[derive(Clone, Debug, PartialEq)]
struct Entry {
    work: String,
    group: String,
    /// `None`: any share.
    shares: Option<Vec<u32>>,
    is_zero: bool,
}

/// A pattern is `any`, a name with `*`, or several such names as in `(a|b*)`.
fn matches(pattern: &str, name: &str) -> bool {
    let is_match = |pattern: &str| {
        let mut parts = pattern.split('*');
        let rest = name.strip_prefix(parts.next()?)?;
        let Some(end) = parts.next_back() else { return rest.is_empty().then_some(()) };
        parts.try_fold(rest.strip_suffix(end)?, |rest, part| Some(rest.split_once(part)?.1)).map(drop)
    };
    pattern == "any" || pattern.trim_matches(['(', ')']).split('|').any(|one| is_match(one).is_some())
}

impl Policy {
    /// `shares` has the number and the name of each share.
    pub fn new(text: &str, shares: &[(u32, &str)]) -> Policy {
        let entry = |text: &str| {
            let fields = || text.split(':').map(str::trim);
            let pattern = |key: &str| fields().find_map(|field| field.strip_prefix(key)).unwrap_or("any");
            let (is_zero, share) = (matches!(fields().next_back(), Some("0" | "0%")), pattern("gshare="));
            let is_named =
                |name: &str| matches(share, name) || name.rsplit_once('/').is_some_and(|(_, own)| matches(share, own));
            let shares =
                (share != "any").then(|| shares.iter().filter(|(_, name)| is_named(name)).map(|(id, _)| *id).collect());
            // Jobs of all priorities are matched together, so a condition on it is resolved in the job's favour.
            let is_obeyed = !(text.trim().is_empty() || is_zero && fields().any(|field| field.starts_with("priority")));
            is_obeyed.then(|| Entry { work: pattern("type=").into(), group: pattern("group=").into(), shares, is_zero })
        };
        Policy(text.split(',').filter_map(entry).collect())
    }

    pub fn names_shares(&self) -> bool {
        self.0.iter().any(|entry| entry.shares.is_some())
    }

    /// As in PanDA, tests may run anywhere.
    pub fn forbids(&self, class: &ClassKey) -> bool {
        let Some(work) = class.kind_of_work().filter(|work| *work != "test") else { return false };
        let is_match = |entry: &&Entry| {
            matches(&entry.work, work)
                && matches(&entry.group, &class.group)
                && entry.shares.as_ref().is_none_or(|shares| shares.contains(&class.share))
        };
        self.0.iter().find(is_match).is_some_and(|entry| entry.is_zero)
    }
}
