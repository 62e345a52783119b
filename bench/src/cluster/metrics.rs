//! Reads a node's metrics from its HTTP port.

use crate::cluster::http::Connector;
use anyhow::{Context, Result};
use http::Method;
use std::collections::BTreeMap;
use std::time::Duration;

const PAGE: Duration = Duration::from_secs(20);

/// A node's metrics, by name and labels.
#[derive(Clone, Debug, Default)]
pub struct Metrics(BTreeMap<String, f64>);

impl Metrics {
    pub async fn read(connector: &Connector, address: &str) -> Result<Metrics> {
        let page = async {
            let mut connection = connector.open(address).await?;
            connection.bearer = connector.bearer()?;
            connection.call(Method::GET, "/metrics", Vec::new()).await
        };
        let page =
            tokio::time::timeout(PAGE, page).await.with_context(|| format!("cannot read metrics from {address}"))??;
        Ok(Metrics::parse(&page))
    }

    pub fn parse(page: &[u8]) -> Metrics {
        let page = String::from_utf8_lossy(page);
        let figure = |line: &str| {
            let (name, value) = line.rsplit_once(' ')?;
            Some((name.to_owned(), value.parse().ok()?))
        };
        Metrics(page.lines().filter(|line| !line.starts_with('#')).filter_map(figure).collect())
    }

    /// 0 if there is no such metric.
    pub fn get(&self, name: &str) -> f64 {
        self.0.get(name).copied().unwrap_or(0.0)
    }

    /// The sum of those series of a metric that have this label, such as `state="failed"`.
    pub fn sum(&self, name: &str, label: &str) -> f64 {
        let matches =
            |key: &str| key.split_once('{').is_some_and(|(own, labels)| own == name && labels.contains(label));
        self.0.iter().filter(|(key, _)| matches(key)).map(|(_, value)| value).sum()
    }
}
