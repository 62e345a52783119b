//! Reads the configuration file and the files that it names again, on SIGHUP.

use crate::config::{Cli, Config};
use crate::net::notifier::Notifier;
use crate::net::tls::Watched;
use crate::node_state::NodeState;
use crate::serve::identity::Security;
use moso_base::error::{Error, Result};
use moso_base::supervisor::{Supervisor, propagate_panic};
use std::sync::Arc;
use tokio::signal::unix::Signal;
use tokio::sync::Mutex;

/// The keys that can change while a node runs.
const LIVE: [&str; 3] = ["notify", "mail_server", "mail_from"];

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
