//! Certificates, tokens and secrets.

mod allow_list;
mod enrollment;
mod leaks;
mod secrets;
mod tls_and_sasl;
mod tls_migration;
mod tokens;
