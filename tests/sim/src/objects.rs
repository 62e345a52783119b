//! The queues, shares and users that admission and the leaders' duties see.

use moso_proto::object::{Node, ShardTable, kind};
use moso_proto::setting;
use moso_queue::meta::{MetaCommand, MetaMachine, MetaReply, MetaView};
use std::sync::LazyLock;

/// Number of queues.
pub const QUEUES: u32 = 2;

/// The pool of all queues.
pub const POOL: u32 = QUEUES + 1;

/// What an owner may keep in a shard. Low enough to be reached.
pub const WORKFLOWS_MAX: u64 = 6;
pub const BLOB_BYTES_MAX: u64 = 1 << 20;

/// In the order of their numbers. Workers of the first two also take the jobs of the third.
pub const QUEUE_NAMES: [&str; 3] = ["first", "second", "both"];
pub const SHARE_NAMES: [&str; 2] = ["", "other"];

/// Ann has a limit on live jobs.
pub static USUAL: LazyLock<MetaView> = LazyLock::new(|| view(r#"{"max_live":20}"#));
/// Ann is banned.
pub static WITH_BAN: LazyLock<MetaView> = LazyLock::new(|| view(r#"{"banned":true}"#));

fn view(ann: &str) -> MetaView {
    let put = |kind: &str, name: &str, json: &str| {
        let (kind, name, json) = (kind.into(), name.into(), json.into());
        MetaCommand::Put { kind, name, json, expected_version: None, author: "operator".into() }
    };
    let set = |name: &str, value: u64| put(kind::SETTING, name, &format!(r#"{{"value":{value}}}"#));
    let node = Node { api: "h:1".into(), peer: "h:2".into(), http: "h:3".into(), zone: String::new(), drain: false };
    let shards = ShardTable { replicas: vec![vec![1]], ..ShardTable::default() };
    let commands = [
        MetaCommand::found("sim".into(), vec![(1, node)], shards),
        set(setting::BODY_BYTES_MAX.name, setting::BODY_BYTES_MAX.max),
        put(kind::SHARE, SHARE_NAMES[1], "{}"),
        put(kind::USER, "ann", ann),
    ];
    let mut machine = MetaMachine::new();
    for command in commands.into_iter().chain(QUEUE_NAMES.map(|name| put(kind::QUEUE, name, "{}"))) {
        let reply = machine.apply(1, &command.encode());
        assert!(matches!(reply, Ok(MetaReply::Ok(_))), "{reply:?}");
    }
    let view = MetaView::new(&machine).expect("all objects were accepted");
    assert!((1..).zip(QUEUE_NAMES).all(|(id, name)| view.queue(name).is_some_and(|queue| queue.id == id)));
    view
}
