//! The cluster itself: its nodes, shards, settings, feature levels and backups.

pub mod backup;
pub mod health;
pub mod homes;
pub mod level;
pub mod setting;
pub mod shards;
pub mod view;
