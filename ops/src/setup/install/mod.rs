//! Puts the files of a node, a worker or the web UI in place on this machine.

mod data;
mod etc;
mod isolation;
mod node;
mod system;

pub use system::check_as_node;

use super::files::{ETC, Files, Service};
use anyhow::{Result, bail};
use std::path::Path;

/// As the options of `moso cluster install`.
pub struct Options {
    pub start: bool,
    pub overwrite: bool,
    pub has_run: bool,
}

pub struct Installed {
    /// The name of the systemd service.
    pub name: &'static str,
    /// The files that were written.
    pub changed: Vec<String>,
    pub is_update: bool,
    pub started: bool,
    pub needs_restart: bool,
    /// Says whether a worker will isolate its jobs, if that was decided now.
    pub isolation: Option<String>,
}

pub fn install(files: &Files, options: &Options) -> Result<Installed> {
    if !nix::unistd::geteuid().is_root() {
        bail!("only root can write to {ETC} and create accounts: run this with sudo");
    }
    let service = files.service;
    let (config, text) = (Path::new(ETC).join(service.config()), &files.texts[service.config()]);
    if service == Service::Node {
        node::check(text, options.has_run, options.overwrite)?;
    }
    let plan = etc::Plan::new(Path::new(ETC), files, options.overwrite)?;
    let unit = system::unit(files)?;
    let account = system::account(service)?;
    let is_new_node = service == Service::Node
        && (options.overwrite || !node::is_installed(text) || data::is_unused(&config, &account));
    plan.apply(account.gid.as_raw(), || match service {
        Service::Node => data::prepare(&config, &account, is_new_node, || system::check_node(&account)),
        _ => Ok(()),
    })?;
    let isolation = match service {
        Service::Worker => isolation::decide(&config, &account)?,
        _ => None,
    };
    let new_unit = unit.map(system::write_unit).transpose()?.unwrap_or(false);
    let name = service.unit().0.trim_end_matches(".service");
    let started = options.start && service != Service::Worker;
    if started {
        system::start(name)?;
    }
    let changed = plan.changed().iter().map(ToString::to_string).collect();
    let needs_restart = plan.replaces(service.config()) || new_unit && plan.is_update();
    Ok(Installed { name, changed, is_update: plan.is_update(), started, needs_restart, isolation })
}
