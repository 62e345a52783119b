//! `cleanup`: removes what runs have left on a cluster because they were killed or lost their connection.

use crate::args::{Cleanup, Common};
use crate::cluster::namespace::Namespace;
use crate::cluster::{Target, on_target, reach};
use anyhow::{Result, ensure};
use moso_client::Client;
use moso_proto::object::kind;
use moso_proto::v1::Object;
use std::collections::BTreeMap;
use std::time::{Duration, UNIX_EPOCH};

pub async fn run(common: &Common, args: &Cleanup) -> Result<bool> {
    ensure!(
        !common.connect.is_empty() || common.data.is_some(),
        "specify the cluster to clean up with --login, --connect or --data"
    );
    reach::announce(common);
    let mut target = Target::open(common).await?;
    // This command creates nothing, so it is not a run itself.
    target.namespace = Namespace::default();
    on_target(common, target, async |target| clean(&target.client().await?, args).await.map(|()| true)).await
}

async fn clean(client: &Client, args: &Cleanup) -> Result<()> {
    let mut runs: BTreeMap<String, (Namespace, Vec<Object>)> = BTreeMap::new();
    for object in client.list_objects(kind::QUEUE).await?.into_iter().filter(|object| !object.json.is_empty()) {
        if let Some(namespace) = Namespace::of(&object.name) {
            runs.entry(namespace.run().to_owned()).or_insert((namespace, Vec::new())).1.push(object);
        }
    }
    let named: Vec<&str> = args.runs.iter().map(|run| run.trim_end_matches(['-', '*'])).collect();
    for run in &named {
        ensure!(runs.contains_key(*run), "the cluster has no run {run:?}: `moso-bench cleanup` lists the runs");
    }
    for (run, (namespace, objects)) in &runs {
        if named.contains(&run.as_str()) {
            namespace.remove(client).await?;
            println!("removed {run}");
        } else if named.is_empty() {
            let Object { author, time_ms, .. } = &objects[0];
            let time = humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_millis(*time_ms));
            println!("{run}  {time}  by {author:?}, queues: {}", objects.len());
        }
    }
    if runs.is_empty() {
        eprintln!("no run has left anything on this cluster");
    } else if named.is_empty() {
        eprintln!("some of these runs may still be in progress; remove one with `moso-bench cleanup RUN`");
    }
    Ok(())
}
