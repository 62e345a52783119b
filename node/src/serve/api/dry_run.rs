//! Tells operators what a change of the configuration would mean for the jobs that exist.

use super::check;
use crate::coordination::router::Router;
use crate::serve::identity::Guard;
use crate::serve::status::invalid;
use moso_proto::Code;
use moso_proto::object::kind;
use moso_proto::v1;
use moso_queue::Fault;
use moso_queue::leader::rights::Principal;
use moso_queue::meta::limits::JSON_BYTES_MAX;

const KINDS: [&str; 3] = [kind::QUEUE, kind::PANDA_QUEUE, kind::TIMEOUTS];

pub(super) async fn consequences(
    router: &Router,
    guard: &Guard,
    who: &Principal,
    changes: Vec<v1::PutObjectRequest>,
) -> Result<v1::DryRunReply, Fault> {
    if !who.operator {
        let text = format!("user {} may not dry-run configuration changes: only operators may", who.user);
        return Err(guard.forbid(who, "not an operator", text));
    }
    for v1::PutObjectRequest { kind, name, json, .. } in &changes {
        check::name("name", name)?;
        if !KINDS.contains(&check::name("kind", kind)?) {
            return Err(invalid(format!("a dry run is not supported for {kind:?}, only for {}", KINDS.join(", "))));
        }
        if json.len() > JSON_BYTES_MAX {
            let text = format!("{kind} {name} is {} bytes, but at most {JSON_BYTES_MAX} are allowed", json.len());
            return Err(Fault::new(Code::TooLarge, text));
        }
    }
    let before = router.node_state.meta.load_full();
    let after = before.changed(changes.iter().map(|put| (&*put.kind, &*put.name, &*put.json))).map_err(invalid)?;
    Ok(v1::DryRunReply { consequences: router.dry_run(&before, &after).await? })
}
