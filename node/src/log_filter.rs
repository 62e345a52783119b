//! Reads `MOSO_LOG`.

use tracing_subscriber::EnvFilter;

/// Parts of the node that are crates of their own: the target by which operators select them, and their real target.
const PARTS: [(&str, &str); 3] = [
    ("moso_node::store", "moso_store"),
    ("moso_node::model", "moso_base"),
    ("moso_node::supervisor", "moso_base::supervisor"),
];

pub fn from_env() -> EnvFilter {
    let directives = std::env::var("MOSO_LOG").ok();
    directives.and_then(|directives| EnvFilter::try_new(expand(&directives)).ok()).unwrap_or_else(|| "info".into())
}

/// Makes the directives for `moso_node` apply to all of its parts.
fn expand(directives: &str) -> String {
    let (mut general, mut specific) = (Vec::new(), Vec::new());
    for directive in directives.split(',') {
        let name = directive.split('=').next().unwrap_or_default();
        for (alias, target) in PARTS {
            if name.starts_with(alias) {
                specific.push(directive.replacen(alias, target, 1));
            } else if name.starts_with("moso_node") && alias.starts_with(name) {
                general.push(directive.replacen(name, target, 1));
            }
        }
    }
    // The last directive for a target wins.
    [general, specific, vec![directives.to_owned()]].concat().join(",")
}

#[cfg(test)]
mod tests {
    use super::expand;

    #[test]
    fn directives_for_the_node_reach_its_other_crates() {
        assert_eq!(expand("warn,raft=info"), "warn,raft=info");
        assert_eq!(
            expand("moso_node::store=off,moso_node=debug"),
            "moso_store=debug,moso_base=debug,moso_base::supervisor=debug,moso_store=off,\
             moso_node::store=off,moso_node=debug"
        );
    }
}
