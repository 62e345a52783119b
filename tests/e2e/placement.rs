//! Where jobs run, and what is kept of their attempts.

mod attempts;
mod fairness;
mod harvester;
mod near;
mod needs;
mod sites;
