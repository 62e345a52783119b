//! Where jobs run, and what is kept of their attempts.

mod attempts;
mod exclusions;
mod fairness;
mod harvester;
mod near;
mod needs;
mod sites;
mod workers;
