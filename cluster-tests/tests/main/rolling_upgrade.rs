//! Upgrades a cluster from the previous release.
