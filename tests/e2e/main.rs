//! End to end: real processes, started from the programs of this build.

#![allow(clippy::unwrap_used)]

mod common;

mod actions;
mod backup;
mod bad_input;
mod bench;
mod browser;
mod calls;
mod cli;
mod clocks;
mod config;
mod data;
mod disk;
mod dispatch;
mod failover;
mod following;
mod history;
mod jobs;
mod libraries;
mod login;
mod machine;
mod membership;
mod messages;
mod panda;
mod placement;
mod plans;
mod pools;
mod security;
mod setup;
mod steps;
mod tutorial;
mod web;
mod wishes;
mod workers;
