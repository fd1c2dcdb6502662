//! Black-box tests of coordinators, using real gRPC on loopback and real files.

mod access;
mod alerts;
mod audit;
mod channels;
mod connections;
mod documents;
mod formation;
mod group;
mod leadership;
mod lifecycle;
mod membership;
mod node_client;
mod nodes;
mod receiver;
mod recovery;
mod request_ids;
mod secrets;
mod snapshots;
mod tasks;
mod tokens;
mod transport;
