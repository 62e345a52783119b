//! The text of a node's `node.toml`.

use super::files::{ETC, Service};
use super::host;
use anyhow::Result;
use moso_node::config::Member;

/// What the first nodes of a cluster have in common.
pub struct Founding<'a> {
    pub members: &'a [Member],
    pub shards: u16,
    pub replicas: u32,
    pub history: Option<&'a str>,
}

/// The configuration file of one of a cluster's first nodes.
pub fn founding(cluster: &str, own: &Member, listen: &str, founding: &Founding<'_>) -> String {
    let Founding { members, shards, replicas, history } = founding;
    let listen = |address: &str| host::address(listen, host::split(address).map_or(0, |(_, port)| port));
    let history = history.map(|folder| format!("history = \"{folder}\"\n")).unwrap_or_default();
    format!(
        "# The reference lists all keys, and `moso doctor` checks this file.\n\
         cluster = \"{cluster}\"\nnode = {}\ndata = \"{}\"\n{history}shards = {shards}\nreplicas = {replicas}\n\
         api = \"{}\"\npeer = \"{}\"\nhttp = \"{}\"\n\
         tls_ca = \"{ETC}/ca.pem\"\ntls_cert = \"{ETC}/node.pem\"\ntls_key = \"{ETC}/node.key\"\n\
         token_keys = \"{ETC}/token-keys.json\"\nsession_keys = \"{ETC}/session-keys.json\"\n{}",
        own.node,
        Service::Node.account().1,
        listen(&own.api),
        listen(&own.peer),
        listen(&own.http),
        members.iter().map(member_table).collect::<String>()
    )
}

fn member_table(Member { node, api, peer, http, zone }: &Member) -> String {
    let zone = if zone.is_empty() { String::new() } else { format!("zone = \"{zone}\"\n") };
    format!("\n[[members]]\nnode = {node}\napi = \"{api}\"\npeer = \"{peer}\"\nhttp = \"{http}\"\n{zone}")
}

/// The configuration file of a further node: that of another node, with all the keys that the operator has added.
pub fn joining(other: &str, own: &Member, members: &[Member]) -> Result<String> {
    let mut table: toml::Table = other.parse()?;
    moso_node::config::retired::migrate(&mut table);
    table.insert("node".into(), i64::from(own.node).into());
    table.insert("join".into(), true.into());
    table.insert("members".into(), toml::Value::try_from(members)?);
    let host = host::split(&own.api).map_or("", |(host, _)| host);
    for key in ["api", "peer", "http", "panda"] {
        let Some((listen, port)) = table.get(key).and_then(|address| host::split(address.as_str()?)) else { continue };
        let listen = if listen == "::" { listen.to_owned() } else { host::listen(host) };
        table.insert(key.into(), host::address(&listen, port).into());
    }
    Ok(toml::to_string(&table)?)
}

/// A text that can stand between quotes in `node.toml` and in systemd's files.
pub fn plain(text: &str) -> Result<String, String> {
    match text.chars().find(|c| c.is_control() || "\"\\$`".contains(*c)) {
        Some(c) => Err(format!("the character {c:?} is not allowed in this value")),
        None => Ok(text.trim().to_owned()),
    }
}

/// Why a node cannot write to this folder under its systemd unit, if it cannot.
pub fn unwritable(folder: &str) -> Option<String> {
    let tops = ["/home", "/root", "/run/user", "/tmp", "/var/tmp", "/usr", "/etc", "/boot", "/efi"];
    let top = tops.into_iter().find(|top| std::path::Path::new(folder).starts_with(top))?;
    Some(format!(
        "the node's systemd unit prevents it from writing to {top}: choose a directory elsewhere, such as in /srv"
    ))
}

pub fn member(node: u32, host: &str, [api, peer, http]: [u16; 3], zone: &str) -> Member {
    let [api, peer, http] = [api, peer, http].map(|port| host::address(host, port));
    Member { node, api, peer, http, zone: zone.to_owned() }
}
