//! Reads the configuration file and the files that it names again, on SIGHUP. Also reports when they would keep the node
//! from starting again.

use crate::check::{Severity, problems_with};
use crate::config::{Cli, Config};
use crate::net::notifier::Notifier;
use crate::net::tls::{LOOK_EVERY, Watched};
use crate::serve::identity::Security;
use crate::shared_state::NodeState;
use moso_base::error::{Error, Result};
use moso_base::supervisor::{Supervisor, propagate_panic};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tokio::signal::unix::Signal;
use tokio::sync::Mutex;

/// The keys that can change while a node runs.
const LIVE: [&str; 3] = ["notify", "mail_server", "mail_from"];

/// How often files are checked although they seem unchanged.
const CHECK_EVERY: Duration = Duration::from_secs(600);

/// When to reload, and from where.
pub struct Reloads {
    pub signal: Signal,
    pub cli: Cli,
}

struct Reloader {
    cli: Cli,
    /// The configuration in force.
    config: Config,
    rucio_file: Watched,
    is_rucio_outdated: bool,
    node_state: Arc<NodeState>,
    security: Option<Arc<Security>>,
}

impl Reloads {
    pub fn start(
        self,
        config: Config,
        node_state: Arc<NodeState>,
        security: Option<Arc<Security>>,
        tasks: &mut Supervisor,
    ) {
        let Reloads { signal, cli } = self;
        // A pipe cannot be read twice.
        if cli.config.as_ref().is_none_or(|file| file.is_file()) {
            let parts = (cli.clone(), config.clone(), node_state.clone());
            tasks.restarting("configuration check", &parts, |(cli, config, state)| watch(cli, config, state));
        }
        let rucio_file = Watched::new([&config.rucio]);
        let reloader = Reloader { cli, config, rucio_file, is_rucio_outdated: false, node_state, security };
        tasks.restarting("configuration reload", &Arc::new(Mutex::new((signal, reloader))), |state| async move {
            while state.lock().await.0.recv().await.is_some() {
                let mut state = state.clone().lock_owned().await;
                propagate_panic(tokio::task::spawn_blocking(move || state.1.reload()).await);
            }
        });
    }
}

impl Reloader {
    fn reload(&mut self) {
        self.security.iter().for_each(|security| security.refresh());
        if let Err(error) = self.take_config() {
            let error = error.to_string().replace('\n', "; ");
            tracing::error!(%error, "cannot reload the configuration; the old one stays in use");
        }
    }

    fn take_config(&mut self) -> Result<()> {
        let new = Config::read(&self.cli, std::env::vars())?;
        new.check_secured()?;
        check(&self.cli)?;
        let notifier = Notifier::new(&new).map_err(|why| Error::Config(vec![why]))?;
        // Only keys are logged, because a value may be a password.
        let (changed, mut waiting): (Vec<_>, Vec<_>) =
            self.config.differences(&new).into_iter().partition(|key| LIVE.contains(key));
        if !changed.is_empty() {
            self.node_state.setup().notifier.replace(notifier);
            (self.config.notify, self.config.mail_server) = (new.notify, new.mail_server);
            self.config.mail_from = new.mail_from;
        }
        self.is_rucio_outdated |= self.rucio_file.changed();
        if self.is_rucio_outdated && !waiting.contains(&"rucio") {
            waiting.push("rucio");
        }
        if !waiting.is_empty() {
            tracing::warn!(keys = %waiting.join(","), "these changes take effect only when the node is restarted");
        }
        let changed = if changed.is_empty() { "nothing".to_owned() } else { changed.join(",") };
        tracing::info!(%changed, "reloaded the configuration");
        Ok(())
    }
}

fn check(cli: &Cli) -> Result<()> {
    let mistakes = problems_with(cli).into_iter().filter(|problem| problem.severity == Severity::Mistake);
    let texts: Vec<String> = mistakes.map(|problem| problem.text).collect();
    if texts.is_empty() { Ok(()) } else { Err(Error::Config(texts)) }
}

async fn watch(cli: Cli, config: Config, state: Arc<NodeState>) {
    let named = [
        &config.tls_ca,
        &config.tls_cert,
        &config.tls_key,
        &config.session_keys,
        &config.token_keys,
        &config.token_issuers,
        &config.rucio,
    ];
    let files =
        Arc::new(Watched::new(named.into_iter().chain(&cli.config).filter(|path| !path.as_os_str().is_empty())));
    let period = if config.scrub_s == 0 { CHECK_EVERY } else { CHECK_EVERY.min(Duration::from_secs(config.scrub_s)) };
    for look in (0..(period.as_secs() / LOOK_EVERY.as_secs()).max(1)).rev().cycle() {
        tokio::time::sleep_until(state.clock.beat_after(LOOK_EVERY)).await;
        let (cli, files, failed) = (cli.clone(), files.clone(), state.health.config_fails.load(Relaxed));
        let checked =
            tokio::task::spawn_blocking(
                move || if files.changed() || failed || look == 0 { check(&cli) } else { Ok(()) },
            );
        let error = propagate_panic(checked.await).and_then(Result::err);
        state.health.config_fails.store(error.is_some(), Relaxed);
        if let Some(error) = error.filter(|_| !failed) {
            tracing::warn!(error = %error.to_string().replace('\n', "; "), "the node may not start again with its present files");
        }
    }
}
