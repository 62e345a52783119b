//! Reads `MOSO_LOG`.

use moso_base::LOG_TARGET as BASE;
use moso_store::LOG_TARGET as STORE;
use tracing_subscriber::EnvFilter;

const NODE: &str = env!("CARGO_CRATE_NAME");

pub fn from_env() -> EnvFilter {
    let directives = std::env::var("MOSO_LOG").ok();
    directives.and_then(|directives| EnvFilter::try_new(expand(&directives)).ok()).unwrap_or_else(|| "info".into())
}

/// Makes the directives for `moso_node` apply to all of its parts.
fn expand(directives: &str) -> String {
    // The target by which operators select each part, and its real target.
    let parts =
        [("store", STORE.to_owned()), ("model", BASE.to_owned()), ("supervisor", format!("{BASE}::supervisor"))]
            .map(|(module, target)| (format!("{NODE}::{module}"), target));
    let (mut general, mut specific) = (Vec::new(), Vec::new());
    for directive in directives.split(',') {
        let name = directive.split('=').next().unwrap_or_default();
        for (alias, target) in &parts {
            if name.starts_with(alias) {
                specific.push(directive.replacen(alias, target, 1));
            } else if name.starts_with(NODE) && alias.starts_with(name) {
                general.push(directive.replacen(name, target, 1));
            }
        }
    }
    // The last directive for a target wins.
    [general, specific, vec![directives.to_owned()]].concat().join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn directives_for_the_node_reach_its_other_crates() {
        assert_eq!(expand("warn,raft=info"), "warn,raft=info");
        let given = "warn,moso_node::store=off,moso_node=debug";
        let added = format!("{STORE}=debug,{BASE}=debug,{BASE}::supervisor=debug,{STORE}=off");
        assert_eq!(expand(given), format!("{added},{given}"));
    }
}
