//! Work orders that test a registered connection or discover its tables and topics.

use std::time::Duration;

use tidewire_postgres::SourceConnector;
use tidewire_proto::convert::required;
use tidewire_proto::node::v1 as pb;
use tidewire_proto::node::v1::work_done::Outcome;
use tidewire_shared::documents::connection::{
    AccountPrivilege, ConnectionTest, Endpoint, HostTest, KafkaEndpoint, PostgresEndpoint, Verdict,
};
use tidewire_shared::documents::spec::PostgresSource;
use tidewire_shared::{Connection, Fault, NodeName};

use crate::addresses;
use crate::clock::wall_now;
use crate::runtime::blocking::blocking;
use crate::runtime::work_order::invalid;

/// Timeout of one broker request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// The `application_name` of these PostgreSQL sessions.
pub(crate) const APPLICATION_NAME: &str = "tidewire-connection";

/// Used if the connection specifies no database.
const DEFAULT_DATABASE: &str = "postgres";

/// Tests each host of the connection separately, then checks the account's privileges.
pub(super) async fn test(
    node: &NodeName,
    work: pb::ConnectionWork,
) -> Result<ConnectionTest, Fault> {
    let (mut hosts, privileges) = match parse(work)?.endpoint {
        Endpoint::Postgres(endpoint) => {
            let source = source(&endpoint)?;
            let hosts = tidewire_postgres::discover::try_hosts(&source).await;
            let usable = hosts.iter().any(|host| host.verdict == Verdict::Usable);
            let privileges = if usable {
                tidewire_postgres::discover::privileges(&source).await?
            } else {
                Vec::new()
            };
            (hosts, privileges)
        }
        Endpoint::Kafka(endpoint) => blocking(move || test_kafka(&endpoint)).await?,
    };
    for host in &mut hosts {
        host.fault = host.fault.take().map(addresses::add_to_fault);
    }
    Ok(ConnectionTest {
        node: node.to_string(),
        at_ms: wall_now().as_millis(),
        hosts,
        rights: privileges,
    })
}

fn test_kafka(endpoint: &KafkaEndpoint) -> Result<(Vec<HostTest>, Vec<AccountPrivilege>), Fault> {
    let hosts = tidewire_kafka::discover::try_brokers(endpoint);
    let usable = hosts.iter().any(|host| host.verdict == Verdict::Usable);
    let privileges =
        if usable { tidewire_kafka::discover::permissions(endpoint)? } else { Vec::new() };
    Ok((hosts, privileges))
}

/// Lists databases and tables, the columns of one table, or topics.
pub(super) async fn discover(mut work: pb::ConnectionWork) -> Result<Outcome, Fault> {
    let table = work.table.take();
    let found = match (parse(work)?.endpoint, table) {
        (Endpoint::Postgres(endpoint), Some(table)) => {
            let source = source(&endpoint)?;
            let found = tidewire_postgres::discover::columns(&source, &table.schema, &table.table);
            let columns = found.await?.into_iter().map(Into::into).collect();
            return Ok(Outcome::Columns(pb::DiscoveredColumns { columns }));
        }
        (Endpoint::Postgres(endpoint), None) => {
            tidewire_postgres::discover::discover(&source(&endpoint)?).await?
        }
        (Endpoint::Kafka(endpoint), _) => {
            blocking(move || tidewire_kafka::discover::discover(&endpoint, REQUEST_TIMEOUT)).await?
        }
    };
    Ok(Outcome::Discovered(found.into()))
}

fn source(endpoint: &PostgresEndpoint) -> Result<SourceConnector, Fault> {
    let mut source = PostgresSource::default();
    endpoint.fill(&mut source);
    if source.database.is_empty() {
        DEFAULT_DATABASE.clone_into(&mut source.database);
    }
    SourceConnector::new(&source, APPLICATION_NAME)
}

fn parse(work: pb::ConnectionWork) -> Result<Connection, Fault> {
    required("connection", work.connection).map_err(invalid)
}
