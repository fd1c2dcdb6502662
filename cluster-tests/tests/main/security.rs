//! Certificates, tokens and secrets.

mod allow_list;
mod enrollment;
mod kerberos;
mod leaks;
mod login_tokens;
mod renewal;
mod revocation;
mod secrets;
mod tls_and_sasl;
mod tls_migration;
mod tokens;
mod without_tokens;
