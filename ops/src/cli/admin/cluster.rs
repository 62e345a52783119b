//! `moso cluster`.

use crate::cli::output::{Output, Table};
use crate::cli::survey::status_with_homes;
use crate::format::{health, text};
use anyhow::Result;
use moso_client::Client;
use moso_proto::health::Status;
use moso_proto::homes::Range;
use moso_proto::view::Cluster;

pub async fn run(client: &Client, out: &Output) -> Result<()> {
    out.show(&status_with_homes(client).await?, show)
}

fn show(status: &Status) -> String {
    let cluster = &status.cluster;
    // Last, where the many rows of shards do not push them out of sight.
    let problems = health::problems(status).into_iter().map(|problem| format!("\n{} {}", problem.text, problem.advice));
    format!(
        "cluster {}, feature level {}, as node {} sees it\n\n{}\n{}\n{}{}{}{}",
        cluster.cluster,
        cluster.feature_level,
        cluster.node,
        nodes(status),
        shards(status),
        queues(cluster),
        rejected(cluster),
        moves(status),
        problems.collect::<String>()
    )
}

fn nodes(status: &Status) -> String {
    let mut table = Table::new([
        "NODE",
        "UP",
        "API",
        "HTTP",
        "VERSION",
        "LEADS",
        "REPLICAS",
        "WORKERS",
        "MEMORY",
        "DISK FREE",
        "UPTIME",
        "CERTIFICATE",
        "CLOCK",
        "NOTE",
    ]);
    for node in &status.cluster.nodes {
        table.row([
            &node.id,
            &if node.up { "yes" } else { "NO" },
            &node.api,
            &node.http,
            &node.version,
            &node.leaders,
            &node.replicas,
            &node.sessions,
            &text::bytes(node.rss_bytes),
            &text::bytes(node.disk_free_bytes),
            &text::span_ms(node.uptime_s.saturating_mul(1_000)),
            &health::certificate(status, node),
            &health::clock_of(status, node),
            &if status.of(node.id).draining { "draining" } else { "" },
        ]);
    }
    table.without_empty("CERTIFICATE").without_empty("CLOCK").without_empty("NOTE").render()
}

fn shards(status: &Status) -> String {
    let homes = status.homes.shards_in(Range::ALL);
    let mut table =
        Table::new(["SHARD", "LEADER", "REPLICAS", "TERM", "COMMIT", "LAG", "LIVE", "READY", "LEASED", "ENDED"]);
    for shard in &status.cluster.shards {
        let replicas: Vec<_> = shard.replicas.iter().map(u32::to_string).collect();
        table.row([
            &match shard.shard {
                0 => "0 meta".into(),
                shard if homes.contains(&shard) => format!("{shard} home"),
                shard => shard.to_string(),
            },
            &match shard.leader {
                0 => "none".into(),
                leader => leader.to_string(),
            },
            &replicas.join(" "),
            &shard.term,
            &shard.commit,
            &shard.lag,
            &shard.live,
            &shard.ready,
            &shard.leased,
            &shard.ended,
        ]);
    }
    table.render()
}

fn moves(status: &Status) -> String {
    let mut table = Table::new(["MOVING SHARD", "FROM", "TO", "AGE", "WAITS BECAUSE"]);
    let nodes = |nodes: &[u32]| nodes.iter().map(u32::to_string).collect::<Vec<_>>().join(" ");
    for one in &status.moves {
        table.row([
            &one.shard,
            &nodes(&one.from),
            &nodes(&one.to),
            &text::span_ms(one.age_s.saturating_mul(1_000)),
            &one.waits_for,
        ]);
    }
    if status.moves.is_empty() { String::new() } else { format!("\n{}", table.render()) }
}

fn queues(cluster: &Cluster) -> String {
    let mut table = Table::new(["QUEUE", "READY", "LEASED", "WAITING WORKERS"]);
    for queue in &cluster.queues {
        table.row([&queue.queue, &queue.ready, &queue.leased, &queue.waiting_workers]);
    }
    table.render()
}

/// The rejected calls, if there are any.
fn rejected(cluster: &Cluster) -> String {
    if cluster.rejected.is_empty() {
        return String::new();
    }
    let mut table = Table::new(["REJECTED CALLS", "USER", "NODE", "REASON"]);
    for row in &cluster.rejected {
        let user = if row.user.is_empty() { "(unknown)" } else { &row.user };
        table.row([&row.count, &user, &row.node, &row.reason]);
    }
    format!("\n{}", table.render())
}

#[cfg(test)]
mod tests {
    use super::*;
    use moso_proto::view::{NodeView, QueueView, Rejected, ShardView};

    #[test]
    fn problems_are_visible() {
        let cluster = Cluster {
            feature_level: 2,
            cluster: "local".into(),
            node: 1,
            nodes: vec![NodeView { id: 2, ..NodeView::default() }],
            shards: vec![ShardView { shard: 3, lag: 17, ..ShardView::default() }],
            queues: vec![QueueView { queue: "CERN".into(), ready: 5, ..QueueView::default() }],
            rejected: vec![Rejected { node: 2, reason: "expired".into(), user: "anna".into(), count: 9 }],
            ..Cluster::default()
        };
        let text = show(&Status::new(cluster, 1, Vec::new()));
        let row = |start: &str| text.lines().find(|line| line.trim_start().starts_with(start));
        assert!(row("2 ").unwrap().contains("NO"));
        assert!(row("3 ").unwrap().contains("none") && row("3 ").unwrap().contains("17"));
        assert!(row("CERN").unwrap().contains('5'));
        assert!(text.lines().any(|line| line.contains("expired") && line.contains("anna") && line.contains('9')));
    }

    #[test]
    fn homes_are_marked() {
        let mut status = Status::default();
        status.cluster.shards = (0..4).map(|shard| ShardView { shard, ..ShardView::default() }).collect();
        status.homes.ranges = vec![(0, 3), (10, 1), (20, 3)];
        let text = shards(&status);
        let first_cells: Vec<_> = text.lines().filter_map(|line| line.trim_start().split("  ").next()).collect();
        assert_eq!(first_cells, ["SHARD", "0 meta", "1 home", "2", "3 home"]);
    }
}
