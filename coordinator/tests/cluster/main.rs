//! Black-box tests of coordinators, using real gRPC on loopback and real files.

mod alerts;
mod audit;
mod channels;
mod connections;
mod documents;
mod formation;
mod group;
mod lifecycle;
mod node_client;
mod nodes;
mod receiver;
mod secrets;
mod tasks;
