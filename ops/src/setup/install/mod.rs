//! Puts the files of a node, a worker or the web UI in place on this machine.

mod data;
mod etc;
mod isolation;
mod node;
mod system;

pub use system::check_as_node;

use super::files::{ETC, Files, Service, WORKER_TOKEN};
use anyhow::{Result, bail};
use std::path::Path;

/// As the options of `moso cluster install`.
pub struct Options {
    pub start: bool,
    pub overwrite: bool,
    pub has_run: bool,
    pub no_isolate: bool,
}

pub struct Installed {
    /// The name of the systemd service.
    pub name: &'static str,
    /// The files that were written.
    pub changed: Vec<String>,
    pub is_update: bool,
    pub started: bool,
    pub needs_restart: bool,
    /// Says whether a worker will isolate its jobs.
    pub isolation: Option<&'static str>,
}

pub fn install(files: &Files, options: &Options) -> Result<Installed> {
    if !nix::unistd::geteuid().is_root() {
        bail!("only root can write to {ETC} and create accounts: run this with sudo");
    }
    let service = files.service;
    let (config, text) = (Path::new(ETC).join(service.config()), &files.texts[service.config()]);
    if options.no_isolate && service != Service::Worker {
        bail!("--no-isolate applies only to the files of a worker");
    }
    if service == Service::Node {
        node::check(text, options.has_run, options.overwrite)?;
    }
    let plan = etc::Plan::new(Path::new(ETC), files, options.overwrite)?;
    let (mut isolation, mut settled) = (None, None);
    if service == Service::Worker {
        let planned =
            plan.text(service.config()).map_or_else(|| moso_fs::text::read(&config), |text| Ok(text.into()))?;
        let (settings, token) = (isolation::settle(&planned, options.no_isolate), Path::new(ETC).join(WORKER_TOKEN));
        if settings.contains(&*token.to_string_lossy()) && plan.text(WORKER_TOKEN).is_none() && !token.exists() {
            bail!(
                "the worker has no token: create one for its queues with `moso token create --ca-dir CLUSTER/ca --user \
                 worker --role worker:QUEUE --days 365 --file CLUSTER/worker/{WORKER_TOKEN}`"
            );
        }
        isolation = Some(isolation::check(&settings)?);
        settled = Some(settings).filter(|settings| *settings != planned);
    }
    let unit = system::unit(files)?;
    let account = system::account(service)?;
    let is_new_node = service == Service::Node
        && (options.overwrite || !node::is_installed(text) || data::is_unused(&config, &account));
    plan.apply(account.gid.as_raw(), || match service {
        Service::Node => data::prepare(&config, &account, is_new_node, || system::check_node(&account)),
        _ => Ok(()),
    })?;
    // This counts as a change on this machine, which later installations keep.
    if let Some(settings) = &settled {
        etc::write(&config.canonicalize()?, settings, 0o640, Some(account.gid.as_raw()))?;
    }
    let new_unit = unit.map(system::write_unit).transpose()?.unwrap_or(false);
    let name = service.unit().0.trim_end_matches(".service");
    let started = options.start && service != Service::Worker;
    if started {
        system::start(name)?;
    }
    let mut changed: Vec<_> = plan.changed().iter().map(ToString::to_string).collect();
    if settled.is_some() && !plan.changed().contains(&service.config()) {
        changed.push(service.config().to_owned());
    }
    let needs_restart = plan.replaces(service.config()) || (new_unit || settled.is_some()) && plan.is_update();
    Ok(Installed { name, changed, is_update: plan.is_update(), started, needs_restart, isolation })
}
