//! Watches a run: a progress bar, the jobs queued, running and ended over time, and what the nodes use.

use crate::args::Common;
use crate::harness::measure::meter::{Meter, Used};
use crate::harness::measure::rate::own_cpu_us;
use crate::harness::run::Run;
use indicatif::{ProgressBar, ProgressStyle};
use moso_client::Client;
use moso_proto::view::Cluster;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::task::JoinHandle;

const SAMPLE: Duration = Duration::from_millis(250);
const OBSERVE: Duration = Duration::from_secs(1);

/// A server whose counters can be read.
pub trait Counted: Send + Sync + 'static {
    /// `Ok(None)`: the server has no counters.
    fn counters(&self) -> impl Future<Output = moso_client::Result<Option<Cluster>>> + Send;
}

impl Counted for Client {
    async fn counters(&self) -> moso_client::Result<Option<Cluster>> {
        self.cluster().await.map(Some)
    }
}

pub struct Monitor<C = Client> {
    run: Arc<Run<C>>,
    meter: Arc<Mutex<Meter>>,
    samples: Arc<Mutex<Vec<Sample>>>,
    bar: ProgressBar,
    watchers: Vec<JoinHandle<()>>,
    cpu_us: u64,
    started: Instant,
    settle: Duration,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Sample {
    pub seconds: f64,
    /// Jobs that were submitted, but neither leased nor ended.
    pub queued: u64,
    pub running: u64,
    pub ended: u64,
}

#[derive(Debug)]
pub struct Seen {
    pub seconds: f64,
    /// `None` if no counters could be read.
    pub used: Option<Used>,
    pub rss_peak_bytes: u64,
    pub generator_cpu_us: u64,
    pub samples: Vec<Sample>,
}

impl<C: Counted> Monitor<C> {
    /// `jobs`: the length of the progress bar.
    pub async fn start(common: &Common, run: &Arc<Run<C>>, title: &str, jobs: u64) -> Self {
        let style =
            ProgressStyle::with_template("{prefix:>10} {wide_bar} {pos}/{len} ended, {msg} {per_sec} {elapsed}");
        let bar = ProgressBar::new(jobs).with_prefix(title.to_owned());
        bar.set_style(style.expect("the template is well formed"));
        let mut monitor = Self {
            run: run.clone(),
            meter: Arc::default(),
            samples: Arc::default(),
            bar,
            watchers: Vec::new(),
            cpu_us: 0,
            started: Instant::now(),
            settle: common.settle,
        };
        monitor.settle().await;
        monitor.cpu_us = own_cpu_us();
        monitor.started = Instant::now();
        let sampler = monitor.sampler();
        monitor.watchers.push(tokio::spawn(sampler));
        let observer = monitor.observer();
        monitor.watchers.push(tokio::spawn(observer));
        monitor
    }

    /// Reads the counters after the nodes have reported them to each other.
    pub async fn settle(&self) -> Used {
        tokio::time::sleep(self.settle).await;
        self.observe().await;
        self.meter.lock().used()
    }

    pub fn read<T>(&self, figure: impl FnOnce(&Meter) -> T) -> T {
        figure(&self.meter.lock())
    }

    pub fn say(&self, line: String) {
        if self.bar.is_hidden() {
            eprintln!("{line}");
        } else {
            self.bar.println(line);
        }
    }

    pub async fn finish(self) -> Seen {
        let seconds = self.started.elapsed().as_secs_f64();
        let generator_cpu_us = own_cpu_us().saturating_sub(self.cpu_us);
        self.watchers.iter().for_each(JoinHandle::abort);
        self.samples.lock().push(sample(&self.run, self.started));
        let used = self.settle().await;
        self.bar.finish_and_clear();
        let meter = self.meter.lock();
        Seen {
            seconds,
            used: (meter.nodes() > 0).then_some(used),
            rss_peak_bytes: meter.rss_peak_bytes(),
            generator_cpu_us,
            samples: std::mem::take(&mut self.samples.lock()),
        }
    }

    async fn observe(&self) {
        match self.run.client.counters().await {
            Ok(Some(cluster)) => self.meter.lock().observe(&cluster),
            Ok(None) => {}
            Err(error) => tracing::warn!(%error, "cannot read the nodes' counters"),
        }
    }

    fn sampler(&self) -> impl Future<Output = ()> + Send + use<C> + 'static {
        let (run, samples) = (self.run.clone(), self.samples.clone());
        let (bar, started) = (self.bar.clone(), self.started);
        async move {
            loop {
                let now = sample(&run, started);
                bar.set_position(now.ended);
                bar.set_message(format!("{} queued, {} running,", now.queued, now.running));
                samples.lock().push(now);
                tokio::time::sleep(SAMPLE).await;
            }
        }
    }

    fn observer(&self) -> impl Future<Output = ()> + Send + use<C> + 'static {
        let (run, meter) = (self.run.clone(), self.meter.clone());
        async move {
            loop {
                tokio::time::sleep(OBSERVE).await;
                // If a node does not answer, the next reading makes up for it.
                if let Ok(Some(cluster)) = run.client.counters().await {
                    meter.lock().observe(&cluster);
                }
            }
        }
    }
}

impl<C> Drop for Monitor<C> {
    fn drop(&mut self) {
        self.watchers.iter().for_each(JoinHandle::abort);
    }
}

fn sample<C>(run: &Run<C>, started: Instant) -> Sample {
    let (submitted, ended, running) = (run.ledger.submitted.get(), run.ledger.ended.get(), run.running());
    Sample {
        seconds: started.elapsed().as_secs_f64(),
        // Jobs whose report is under way are neither running nor ended, and count as queued for a moment.
        queued: submitted.saturating_sub(ended + running),
        running,
        ended,
    }
}
