//! End to end: real processes, started from the programs of this build.

#![allow(clippy::unwrap_used)]

mod common;
mod manual;

mod bad_input;
mod bench;
mod browser;
mod calls;
mod cli;
mod cluster;
mod data;
mod history;
mod libraries;
mod login;
mod panda;
mod placement;
mod queue;
mod scripts;
mod security;
mod steps;
mod tutorial;
mod typed;
mod web;
mod workers;
mod workloads;
