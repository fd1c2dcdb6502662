//! Implements `tidewire connection`.

use std::time::Duration;

use serde_json::json;
use tidewire_client::{Admin, AdminClient, CommandError, ExitStatus, request_id};
use tidewire_proto::admin::v1 as pb;
use tidewire_proto::admin::v1::test_connection_request::Subject;
use tidewire_proto::convert::required;
use tidewire_shared::documents::connection::{ConnectionTest, Discovery};
use tidewire_shared::{Connection, ConnectionName};

use super::for_each;
use crate::args::connection::{ConnectionCommand, TestArgs};
use crate::input;
use crate::output::connection::{
    ConnectionView, DiscoveryView, TestView, connection_list, discovery_table, test_table,
};
use crate::output::{OutputFormat, print, print_yaml, progress, warn};

/// Timeout for `test` and `discover`, which contact servers that may be slow or unreachable.
const PROBE_TIMEOUT: Duration = Duration::from_secs(60);

pub(super) async fn run(
    client: &AdminClient,
    command: ConnectionCommand,
    format: OutputFormat,
) -> Result<(), CommandError> {
    match command {
        ConnectionCommand::Apply { file } => {
            let connection = input::connection(&file, format)?;
            let object = object_name(&connection.name);
            let response = apply(client, connection).await?;
            progress(format, &format!("{object} {}", response.outcome));
            show(response.connection.unwrap_or_default(), format)
        }
        ConnectionCommand::Test(subject) => {
            test(&client.with_default_timeout(PROBE_TIMEOUT), subject, format).await
        }
        ConnectionCommand::Discover { name, database } => {
            discover(&client.with_default_timeout(PROBE_TIMEOUT), &name, database, format).await
        }
        ConnectionCommand::List => list(client, format).await,
        ConnectionCommand::Get { names } => {
            for_each(&names, format, async |name| show(get(client, name).await?, format)).await
        }
        ConnectionCommand::Delete { names } => {
            for_each(&names, format, async |name| delete(client, name, format).await).await
        }
    }
}

pub(super) async fn apply(
    client: &AdminClient,
    connection: Connection,
) -> Result<pb::ApplyConnectionResponse, CommandError> {
    let object = object_name(&connection.name);
    let request = pb::ApplyConnectionRequest {
        request_id: request_id(),
        connection: Some(connection.into()),
    };
    client.call(&object, request, Admin::apply_connection).await
}

/// Fetches a registered connection, with inline secrets redacted.
pub(super) async fn get(
    client: &AdminClient,
    name: &ConnectionName,
) -> Result<pb::RegisteredConnection, CommandError> {
    let request = pb::GetConnectionRequest { name: name.to_string() };
    let response = client.call(&object_name(name), request, Admin::get_connection).await?;
    Ok(response.connection.unwrap_or_default())
}

async fn list(client: &AdminClient, format: OutputFormat) -> Result<(), CommandError> {
    let response =
        client.call("connections", pb::ListConnectionsRequest {}, Admin::list_connections).await?;
    let views = response.connections.into_iter().map(ConnectionView::try_from);
    let views = views.collect::<Result<Vec<_>, _>>()?;
    print(format, &views, |wide| connection_list(&views, wide))
}

pub(super) async fn delete(
    client: &AdminClient,
    name: &ConnectionName,
    format: OutputFormat,
) -> Result<(), CommandError> {
    let request = pb::ConnectionRequest { request_id: request_id(), name: name.to_string() };
    client.call(&object_name(name), request, Admin::delete_connection).await?;
    print(format, &json!({"name": name}), |_| format!("connection {name} deleted"))
}

async fn test(
    client: &AdminClient,
    args: TestArgs,
    format: OutputFormat,
) -> Result<(), CommandError> {
    let (object, subject) = match (args.name, &args.file) {
        (Some(name), _) => (object_name(&name), Subject::Name(name.to_string())),
        (None, Some(file)) => {
            let connection = input::connection(file, format)?;
            (object_name(&connection.name), Subject::Connection(connection.into()))
        }
        (None, None) => unreachable!("clap requires a name or a file"),
    };
    let request = pb::TestConnectionRequest { subject: Some(subject) };
    let response = client.call(&object, request, Admin::test_connection).await?;
    let test: ConnectionTest = required("test", response.test)?;
    let passed = test.passed();
    let fault = test.hosts.iter().find_map(|host| host.fault.clone());
    let view = TestView::from(test);
    print(format, &view, |_| test_table(&view))?;
    if passed {
        return Ok(());
    }
    let failure = match fault {
        Some(fault) => {
            CommandError::new(ExitStatus::PrecheckFailed, "test_failed", object, fault.to_string())
                .remedy(fault.remedy)
        }
        None => CommandError::new(
            ExitStatus::PrecheckFailed,
            "test_failed",
            object,
            "no host accepts writes",
        )
        .remedy("add the primary to hosts, or promote a standby"),
    };
    Err(failure)
}

async fn discover(
    client: &AdminClient,
    name: &ConnectionName,
    database: Option<String>,
    format: OutputFormat,
) -> Result<(), CommandError> {
    let request = pb::DiscoverConnectionRequest {
        name: name.to_string(),
        database: database.unwrap_or_default(),
    };
    let response = client.call(&object_name(name), request, Admin::discover_connection).await?;
    let found = Discovery::try_from(response.discovery.unwrap_or_default())?;
    if found.truncated {
        warn(format, "the list is truncated to 10,000 rows of each kind");
    }
    let view = DiscoveryView::from(found);
    print(format, &view, |_| discovery_table(&view))
}

/// Prints a connection. The YAML form is a document that can be edited and reapplied.
fn show(connection: pb::RegisteredConnection, format: OutputFormat) -> Result<(), CommandError> {
    let view = ConnectionView::try_from(connection)?;
    match format {
        OutputFormat::Yaml => print_yaml(&view.document),
        _ => print(format, &view, |wide| connection_list(std::slice::from_ref(&view), wide)),
    }
}

fn object_name(name: &ConnectionName) -> String {
    format!("connection {name}")
}
