//! Tests of replicas in a group, without threads, disk or clock.

mod cluster;
mod core;
mod damage;
mod elections;
mod hostile;
mod hung_disk;
mod replication;
mod restart;
mod slow_disks;
mod snapshots;
mod spare;
mod wire;
