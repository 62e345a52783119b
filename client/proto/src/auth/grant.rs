//! Identities, and the rights that certificates and tokens grant them.
//!
//! A certificate lists them as URIs in its subject alternative names, all for the same cluster:
//!
//! ```text
//! moso://CLUSTER/node/3                                  a node, and nothing else
//! moso://CLUSTER/user/anna                               a user, and optionally
//! moso://CLUSTER/group/higgs                             groups for which they may submit
//! moso://CLUSTER/role/worker:CERN,BNL                    roles
//! ```

use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::fmt;
use std::str::FromStr;

/// Scheme of the URIs.
const SCHEME: &str = "moso://";
/// Maximum number of URIs in one certificate: the groups and roles of one person.
pub const URIS_MAX: usize = 64;
/// Maximum length of a user's or group's name in bytes, as for the owner of a job.
pub const NAME_BYTES_MAX: usize = 256;

/// What a caller may do besides reading.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Role {
    /// Submit jobs under their own name.
    Submitter,
    /// Lease jobs from these queues; `*` means all queues.
    Worker(Vec<String>),
    /// Manage all jobs of this group (PanDA's production role).
    Production(String),
    /// Do all of the above for everybody, change the cluster, and back it up.
    Operator,
}

/// An unknown role.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("unknown role {0:?}: use submitter, worker:QUEUE,… (or worker:*), production:GROUP or operator")]
pub struct BadRole(String);

impl FromStr for Role {
    type Err = BadRole;

    fn from_str(text: &str) -> Result<Self, BadRole> {
        let bad = || BadRole(text.to_owned());
        match text.split_once(':') {
            None if text == "submitter" => Ok(Role::Submitter),
            None if text == "operator" => Ok(Role::Operator),
            Some(("worker", queues)) => {
                let queues: Vec<String> = queues.split(',').map(str::to_owned).collect();
                if queues.iter().all(|queue| is_name(queue)) { Ok(Role::Worker(queues)) } else { Err(bad()) }
            }
            Some(("production", group)) if is_name(group) => Ok(Role::Production(group.to_owned())),
            _ => Err(bad()),
        }
    }
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Role::Submitter => f.write_str("submitter"),
            Role::Worker(queues) => write!(f, "worker:{}", queues.join(",")),
            Role::Production(group) => write!(f, "production:{group}"),
            Role::Operator => f.write_str("operator"),
        }
    }
}

impl Serialize for Role {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for Role {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        text.parse().map_err(serde::de::Error::custom)
    }
}

/// Whether this is a valid name for a user or group: printable ASCII without spaces, which needs no escaping in URIs
/// and logs.
pub fn is_name(text: &str) -> bool {
    (1..=NAME_BYTES_MAX).contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_graphic())
}

/// Finds a token's claim by its name, such as `wlcg.groups`, or else by a path into nested objects, such as
/// `realm_access.roles`.
pub fn claim<'a>(claims: &'a serde_json::Map<String, serde_json::Value>, name: &str) -> Option<&'a serde_json::Value> {
    // Each part of the path may itself contain dots.
    let nested = |at: usize| claim(claims.get(&name[..at])?.as_object()?, &name[at + 1..]);
    claims.get(name).or_else(|| name.match_indices('.').find_map(|(at, _)| nested(at)))
}

/// A user and their rights.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Grants {
    /// The user's name.
    pub user: String,
    /// Groups for which the user may submit.
    pub groups: Vec<String>,
    /// The user's roles.
    pub roles: Vec<Role>,
}

/// The owner of a certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Subject {
    /// A node, by its number.
    Node(u32),
    /// A user or a worker.
    User(Grants),
}

/// A subject and its cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Named {
    /// Name of the cluster.
    pub cluster: String,
    /// The certificate's owner in that cluster.
    pub subject: Subject,
}

/// Why a certificate's names are invalid.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct BadNames(String);

impl Named {
    /// Parses the URIs of a certificate.
    ///
    /// # Errors
    /// [`BadNames`] unless they name exactly one node or user, of one cluster.
    pub fn from_uris<'a>(uris: impl Iterator<Item = &'a str>) -> Result<Named, BadNames> {
        let bad = |text: String| Err(BadNames(text));
        let mut cluster: Option<&str> = None;
        let (mut nodes, mut users, mut grants) = (Vec::new(), Vec::new(), Grants::default());
        for (count, uri) in uris.filter(|uri| uri.starts_with(SCHEME)).enumerate() {
            if count >= URIS_MAX {
                return bad(format!("the certificate has more than {URIS_MAX} names"));
            }
            let mut parts = uri[SCHEME.len()..].splitn(3, '/');
            let (Some(of), Some(what), Some(name)) = (parts.next(), parts.next(), parts.next()) else {
                return bad(format!("the certificate contains the unrecognized URI {uri:?}"));
            };
            if *cluster.get_or_insert(of) != of {
                return bad("the certificate names more than one cluster".to_owned());
            }
            match (what, name.parse::<Role>()) {
                ("node", _) => nodes.push(name),
                ("user", _) if is_name(name) => users.push(name),
                ("group", _) if is_name(name) => grants.groups.push(name.to_owned()),
                ("role", Ok(role)) => grants.roles.push(role),
                _ => return bad(format!("the certificate contains the unrecognized URI {uri:?}")),
            }
        }
        let Some(cluster) = cluster.map(str::to_owned) else {
            return bad(format!(
                "the certificate does not identify a user or node: it has no URI that begins with {SCHEME}"
            ));
        };
        let subject = match (nodes.as_slice(), users.as_slice()) {
            ([node], []) if grants == Grants::default() => match node.parse() {
                Ok(number) if number > 0 => Subject::Node(number),
                _ => return bad(format!("the certificate contains the invalid node number {node:?}")),
            },
            ([], [user]) => Subject::User(Grants { user: (*user).to_owned(), ..grants }),
            _ => return bad("the certificate must identify exactly one node or one user".to_owned()),
        };
        Ok(Named { cluster, subject })
    }

    /// The URIs for a certificate.
    pub fn uris(&self) -> Vec<String> {
        let uri = |what: &str, name: &dyn fmt::Display| format!("{SCHEME}{}/{what}/{name}", self.cluster);
        match &self.subject {
            Subject::Node(number) => vec![uri("node", number)],
            Subject::User(Grants { user, groups, roles }) => {
                let groups = groups.iter().map(|group| uri("group", group));
                let roles = roles.iter().map(|role| uri("role", role));
                std::iter::once(uri("user", user)).chain(groups).chain(roles).collect()
            }
        }
    }
}

/// The audience of tokens for this cluster, and the issuer of its own tokens.
pub fn audience(cluster: &str) -> String {
    format!("{SCHEME}{cluster}")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(uris: &[&str]) -> Result<Named, BadNames> {
        Named::from_uris(uris.iter().copied())
    }

    #[test]
    fn names_come_back() {
        let roles = ["submitter", "worker:CERN,BNL", "worker:*", "production:/atlas/production", "operator"];
        let roles: Vec<Role> = roles.iter().map(|role| role.parse().unwrap()).collect();
        let grants = Grants { user: "anna@cern.ch".into(), groups: vec!["/atlas".into()], roles };
        for subject in [Subject::Node(3), Subject::User(grants)] {
            let named = Named { cluster: "prod".into(), subject };
            let uris = named.uris();
            assert_eq!(Named::from_uris(uris.iter().map(String::as_str)).unwrap(), named);
        }
        assert_eq!(read(&["https://else.where/", "moso://c/node/7"]).unwrap().subject, Subject::Node(7));
    }

    #[test]
    fn who_is_two_or_nobody_is_refused() {
        for uris in [
            &[][..],
            &["https://else.where/"],
            &["moso://c/node/3", "moso://c/user/anna"],
            &["moso://c/node/3", "moso://c/role/operator"],
            &["moso://c/user/anna", "moso://c/user/bob"],
            &["moso://c/user/anna", "moso://d/group/g"],
            &["moso://c/node/0"],
            &["moso://c/node/x"],
            &["moso://c/user/"],
            &["moso://c/role/operator"],
            &["moso://c/user/a", "moso://c/role/root"],
            &["moso://c"],
        ] {
            assert!(read(uris).is_err(), "{uris:?}");
        }
        let many: Vec<String> = (0..=URIS_MAX).map(|n| format!("moso://c/group/{n}")).collect();
        assert!(Named::from_uris(many.iter().map(String::as_str)).is_err());
    }

    #[test]
    fn roles_are_as_written() {
        assert_eq!("worker:A,B".parse(), Ok(Role::Worker(vec!["A".into(), "B".into()])));
        for bad in ["", "worker", "worker:", "worker:A,,B", "production:", "operator:x", "admin"] {
            assert!(bad.parse::<Role>().is_err(), "{bad:?}");
        }
    }
}
