//! Tests of the I/O-free control plane: random command sequences, a simulated cluster and
//! individual scenarios.

mod acknowledgements;
mod alerts;
mod balance;
mod checkpoints;
mod commands;
mod connections;
mod convergence;
mod drills;
mod dying_owners;
mod files;
mod isolation;
mod leases;
mod lifecycle;
mod live_updates;
mod missing_secret;
mod reshard;
mod restore;
mod sample;
mod scenarios;
mod secrets;
mod simulation;
mod snapshots;
mod tokens;
mod topic_holds;
mod upgrade;
