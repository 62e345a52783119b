//! Users' recent usage, for fair share: a user who has used little gets more turns than others of the same share and
//! priority.
//!
//! The node that leads the meta group averages each user's cores in use; after some hours (`past_use_hours`) a core
//! counts half as much. It keeps the averages in an object of this group, from which all nodes read them.

use super::router::Router;
use crate::local_shards::calls::MetaQueryCall;
use moso_proto::object::kind::PAST_USE;
use moso_proto::{Code, setting};
use moso_queue::Fault;
use moso_queue::dispatch::past_usage::{DecayedUsage, EVERY, Weights};
use moso_queue::meta::MetaCommand;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

/// Pause after a failure, such as an election.
const RETRY_PAUSE: Duration = Duration::from_secs(5);
const NAME: &str = "default";
/// Runs until the node stops.
pub async fn run(router: Arc<Router>) {
    loop {
        let done = look(&router).await;
        sleep(if done.is_ok() { EVERY } else { RETRY_PAUSE }).await;
    }
}

async fn look(router: &Router) -> Result<(), Fault> {
    let node_state = &router.node_state;
    let meta = node_state.meta.load_full();
    let hours = meta.setting(&setting::PAST_USE_HOURS);
    if hours == 0 || meta.version() == 0 {
        node_state.accounting.set_weights(Weights::new(BTreeMap::new(), &meta));
        return Ok(());
    }
    let found = router.meta_query(&MetaQueryCall::Get { kind: PAST_USE.into(), name: NAME.into() }).await?;
    let read = |json: &str| serde_json::from_str(json).map_err(|error| Fault::new(Code::Internal, error.to_string()));
    let mut decayed: DecayedUsage = found.first().map_or(Ok(DecayedUsage::default()), |object| read(&object.json))?;
    if node_state.meta.leader() == node_state.node {
        let running = &*node_state.accounting.usage().clone();
        let is_idle = decayed.users.is_empty() && running.subjects.is_empty();
        decayed = decayed.advanced(node_state.clock.wall_ms(), running, &meta, Duration::from_secs(hours * 3_600));
        if !is_idle {
            let json = serde_json::to_string(&decayed).expect("texts and numbers are JSON");
            let (kind, name, author) = (PAST_USE.into(), NAME.into(), "moso".into());
            let command = MetaCommand::Put { kind, name, json, expected_version: None, author };
            router.meta_command(command.encode().into()).await?;
        }
    }
    node_state.accounting.set_weights(Weights::new(decayed.users, &meta));
    Ok(())
}
