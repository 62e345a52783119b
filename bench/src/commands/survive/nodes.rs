//! What a run does to the nodes, and what it reads from them.

use super::throttle::Throttle;
use super::workers::Workers;
use crate::args::{Disruption, Survive};
use crate::cluster::access::{operator_command, timed};
use crate::cluster::links::{LinkState, Links};
use crate::cluster::{cpu_time, pids};
use anyhow::{Context, Result, ensure};
use moso_client::Client;
use moso_local::LocalCluster;
use moso_proto::object::kind;
use moso_proto::view::NodeView;
use std::time::Duration;
use tokio::time::sleep;

const STARVED_CORES: f64 = 0.1;

pub struct Nodes<'a> {
    pub cluster: &'a mut LocalCluster,
    pub links: &'a Links,
    pub operator: &'a Client,
}

impl Nodes<'_> {
    fn running(&self) -> Vec<u32> {
        (1..=self.cluster.nodes()).filter(|node| self.cluster.pid(*node).is_some()).collect()
    }

    pub async fn views(&self) -> Result<Vec<NodeView>> {
        Ok(self.operator.cluster().await?.nodes)
    }

    /// Causes a fault and ends it. Nodes that were down may still be starting when this returns.
    pub async fn disrupt(
        &mut self,
        fault: Disruption,
        args: &Survive,
        workers: &mut Workers,
        say: impl Fn(&str),
    ) -> Result<()> {
        let busiest = self.views().await?.into_iter().max_by_key(|node| node.sessions);
        let NodeView { id: node, sessions, .. } = busiest.context("the cluster lists no nodes")?;
        let (victim, hold) = (format!("node {node}, which serves {sessions} workers,"), args.hold);
        match fault {
            Disruption::None => say("the nodes are left alone"),
            // Clients cause that one.
            Disruption::Overload => {}
            Disruption::Kill => {
                say(&format!("{victim} is killed for {hold:?}"));
                self.kill_for(&[node], hold).await?;
            }
            Disruption::Hang => {
                say(&format!("{victim} hangs for {hold:?}"));
                self.cluster.pause(node)?;
                sleep(hold).await;
                self.cluster.resume(node)?;
            }
            Disruption::Starve => {
                say(&format!("each node is limited to {STARVED_CORES} cores for {hold:?}"));
                let limit =
                    |cluster: &LocalCluster, node| cluster.pid(node).map(|pid| Throttle::start(pid, STARVED_CORES));
                let _others: Vec<_> = self
                    .running()
                    .into_iter()
                    .filter(|other| *other != node)
                    .map(|other| limit(self.cluster, other))
                    .collect();
                let (own, before) = (limit(self.cluster, node), self.cpu_time()?);
                sleep(hold / 5).await;
                drop(own);
                say(&format!(
                    "{victim} hangs for {:?}, and {} workers are killed",
                    hold * 3 / 5,
                    workers.kill_doomed()
                ));
                self.cluster.pause(node)?;
                sleep(hold * 3 / 5).await;
                self.cluster.resume(node)?;
                let _own = limit(self.cluster, node);
                sleep(hold / 5).await;
                say(&format!(
                    "the limit ends; the nodes used {:.2} cores together",
                    (self.cpu_time()? - before).div_duration_f64(hold)
                ));
            }
            Disruption::Partition | Disruption::Link => {
                let others: Vec<_> =
                    self.links.others(node).take(if fault == Disruption::Link { 1 } else { usize::MAX }).collect();
                say(&format!("{victim} is cut off from nodes {others:?} for {hold:?}"));
                for (from, to) in others.into_iter().flat_map(|other| [(node, other), (other, node)]) {
                    self.links.set(from, to, LinkState { cut: true, ..LinkState::default() });
                }
                sleep(hold).await;
                self.links.mend();
            }
            Disruption::RemoveNode => {
                say(&format!("{victim} is replaced"));
                self.replace(node, hold).await?;
            }
            Disruption::Outage => {
                say(&format!("all nodes are killed for {:?}", args.outage));
                self.kill_for(&self.running(), args.outage).await?;
            }
            Disruption::Restart => {
                say("the nodes are restarted one by one");
                self.restart().await?;
            }
        }
        Ok(())
    }

    async fn kill_for(&mut self, nodes: &[u32], time: Duration) -> Result<()> {
        nodes.iter().try_for_each(|node| self.cluster.kill(*node))?;
        sleep(time).await;
        Ok(nodes.iter().try_for_each(|node| self.cluster.start_node(*node))?)
    }

    pub async fn restart(&mut self) -> Result<()> {
        for node in self.running() {
            ensure!(self.cluster.stop_node(node).await?, "node {node} did not exit on SIGTERM");
            self.cluster.restart(node).await?;
        }
        Ok(())
    }

    /// The removed node lingers, as it does until an operator gets round to stopping it.
    async fn replace(&mut self, old: u32, lingers: Duration) -> Result<()> {
        let new = self.cluster.add_node()?;
        self.operator.put_object(kind::NODE, &new.to_string(), &self.cluster.object(new)?, None).await?;
        self.cluster.wait_ready().await?;
        timed(operator_command(self.cluster)?.args(["cluster", "remove-node", &old.to_string()])).await?;
        sleep(lingers).await;
        if self.cluster.take_ended(old)?.is_none() {
            self.cluster.kill(old)?;
        }
        Ok(())
    }

    fn cpu_time(&self) -> Result<Duration> {
        pids(self.cluster).into_iter().map(cpu_time).sum()
    }
}
