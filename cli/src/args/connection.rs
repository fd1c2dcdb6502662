//! Arguments of `tidewire connection`.

use std::path::PathBuf;

use clap::{Args as ClapArgs, Subcommand};
use tidewire_shared::ConnectionName;

#[derive(Debug, Subcommand)]
pub(crate) enum ConnectionCommand {
    /// Create or update a connection; running tasks that use it switch to the new settings.
    #[command(after_help = CONNECTION_EXAMPLE)]
    Apply {
        /// Connection document; `-` reads stdin.
        #[arg(short, long, value_name = "FILE")]
        file: PathBuf,
    },
    /// Test a connection from a node: each host, authentication, encryption and privileges.
    #[command(after_help = "Examples:
  tidewire connection test shop-db
  tidewire connection test -f shop-db.yaml -o json")]
    Test(TestArgs),
    /// List a connection's databases and tables, or its topics.
    #[command(after_help = "Examples:
  tidewire connection discover shop-db --database billing
  tidewire connection discover bus -o json")]
    Discover {
        /// Connection name.
        name: ConnectionName,
        /// Database whose tables to list; defaults to the connection's database.
        #[arg(long)]
        database: Option<String>,
    },
    /// List all connections.
    #[command(after_help = "Example:
  tidewire connection list -o wide")]
    List,
    /// Show a connection, with secrets redacted.
    #[command(after_help = "Example:
  tidewire connection get shop-db -o yaml")]
    #[command(visible_alias = "describe")]
    Get {
        /// Connection names.
        #[arg(required = true, value_name = "NAME")]
        names: Vec<ConnectionName>,
    },
    /// Delete a connection that no task uses.
    #[command(after_help = "Example:
  tidewire connection delete shop-db")]
    Delete {
        /// Connection names.
        #[arg(required = true, value_name = "NAME")]
        names: Vec<ConnectionName>,
    },
}

const CONNECTION_EXAMPLE: &str = "Example:
  tidewire connection apply -f shop-db.yaml

A PostgreSQL connection, which tasks reference with `source: {connection: shop-db}`:
  apiVersion: tidewire/v2
  kind: postgres_connection
  name: shop-db
  hosts: [db1:5432, db2:5432]
  database: shop
  user: tidewire
  password: {env: PGPASSWORD}
  tls:
    mode: verify-full
    ca: {file: /etc/ssl/shop.pem}

A Kafka connection, for `target: {connection: bus}`:
  apiVersion: tidewire/v2
  kind: kafka_connection
  name: bus
  brokers: [k1:9092, k2:9092]";

#[derive(Debug, ClapArgs)]
#[group(required = true, multiple = false)]
pub(crate) struct TestArgs {
    /// Name of a registered connection.
    pub(crate) name: Option<ConnectionName>,
    /// Connection document; `-` reads stdin.
    #[arg(short, long, value_name = "FILE")]
    pub(crate) file: Option<PathBuf>,
}
