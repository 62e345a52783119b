//! Harvester's workers are followed.
