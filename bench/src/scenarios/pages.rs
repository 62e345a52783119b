//! Times the pages of a running `moso web`, and finds out what many readers cost the nodes.

use crate::args::{Common, Pages};
use crate::harness::http::{Connection, Connector};
use anyhow::{Context, Result};
use futures::future::try_join_all;
use http::Method;
use moso_client::{ClientOptions, TlsOptions};
use serde_json::Value;
use std::path::Path;
use std::time::{Duration, Instant};
use tokio::time::{sleep, sleep_until};

/// How often each page is loaded alone.
const LOADS: usize = 5;
/// Pages refresh themselves this often.
const REFRESH: Duration = Duration::from_secs(2);

struct Site<'a> {
    address: String,
    key: &'a str,
    connector: Connector,
}

impl<'a> Site<'a> {
    fn new(url: &'a str, ca: Option<&Path>) -> Result<Self> {
        let (origin, key) = url
            .split_once("/?key=")
            .context("invalid address: specify the full URL printed by `moso web`, including ?key=")?;
        let (host, default_port, tls) = match origin.strip_prefix("https://") {
            Some(host) => {
                let ca = ca.context("an https address requires --ca with the CA of the web UI's certificate")?;
                (host, 443, Some(TlsOptions { ca: ca.to_owned(), ..TlsOptions::default() }))
            }
            None => (origin.trim_start_matches("http://"), 80, None),
        };
        let has_port = host.contains(':') && !host.ends_with(']');
        let address = if has_port { host.to_owned() } else { format!("{host}:{default_port}") };
        Ok(Site { address, key, connector: Connector::new(&ClientOptions { tls, ..ClientOptions::default() })? })
    }

    async fn open(&self) -> Result<Connection> {
        let mut connection = self.connector.open(&self.address).await?;
        connection.bearer = Some(self.key.to_owned());
        Ok(connection)
    }

    /// Opens a connection that accepts compressed pages, as a browser does.
    async fn browser(&self) -> Result<Connection> {
        let mut connection = self.open().await?;
        connection.gzip = true;
        Ok(connection)
    }

    async fn json(&self, path: &str) -> Result<Value> {
        Ok(serde_json::from_slice(&self.open().await?.call(Method::GET, path, Vec::new()).await?)?)
    }

    /// CPU time that all nodes have used, s.
    async fn cpu_s(&self) -> Result<f64> {
        let nodes = &self.json("/cluster?json").await?["cluster"]["nodes"];
        Ok(nodes.as_array().into_iter().flatten().filter_map(|node| node["cpu_us"].as_f64()).sum::<f64>() / 1e6)
    }

    /// Every kind of page.
    async fn paths(&self) -> Result<Vec<String>> {
        let fixed =
            ["/", "/tasks", "/jobs", "/errors", "/queues", "/workers", "/users", "/shares", "/history", "/cluster"];
        let mut paths = fixed.map(str::to_owned).to_vec();
        for (list, rows, id, page) in [
            ("/queues?json", "queues", "name", "/queue?name="),
            ("/tasks?json", "tasks", "task_id", "/task/"),
            ("/jobs?json", "jobs", "job_id", "/job/"),
        ] {
            match &self.json(list).await?[rows][0][id] {
                Value::Null => {}
                id => paths.push(format!("{page}{}", id.to_string().trim_matches('"'))),
            }
        }
        Ok(paths)
    }
}

pub async fn run(common: &Common, args: &Pages) -> Result<bool> {
    let site = Site::new(&args.address, common.ca.as_deref())?;
    let (paths, mut connection) = (site.paths().await?, site.browser().await?);
    println!("{:<40}{:>8}{:>8}", "page", "ms", "KiB");
    for path in &paths {
        let (mut times, mut bytes) = (Vec::new(), 0);
        for _ in 0..LOADS {
            let start = Instant::now();
            bytes = connection.call(Method::GET, path, Vec::new()).await?.len();
            times.push(start.elapsed());
        }
        times.sort_unstable();
        println!("{path:<40.39}{:>8.1}{:>8.1}", times[LOADS / 2].as_secs_f64() * 1e3, bytes as f64 / 1024.0);
    }
    let (length, start) = (Duration::from_secs(args.seconds), site.cpu_s().await?);
    sleep(length).await;
    let idle = site.cpu_s().await? - start;
    let end = tokio::time::Instant::now() + length;
    let readers = (0..args.readers).map(async |number| {
        let mut connection = site.browser().await?;
        let mut next = end - length + REFRESH * number / args.readers;
        while next < end {
            sleep_until(next).await;
            connection.call(Method::GET, &paths[number as usize % paths.len()], Vec::new()).await?;
            next += REFRESH;
        }
        anyhow::Ok(())
    });
    let start = site.cpu_s().await?;
    try_join_all(readers).await?;
    let busy = site.cpu_s().await? - start;
    let percent = |used: f64| used / length.as_secs_f64() * 100.0;
    println!(
        "{} readers cost the nodes {:.1} % of a core (with them {:.1} %, without {:.1} %)",
        args.readers,
        percent(busy - idle),
        percent(busy),
        percent(idle)
    );
    Ok(true)
}
