//! Implements `tidewire connection`.

use std::path::Path;
use std::time::Duration;

use tidewire_proto::admin::v1 as pb;
use tidewire_proto::admin::v1::test_connection_request::Subject;
use tidewire_proto::convert::required;
use tidewire_shared::connection::{ConnectionTest, Discovery};
use tidewire_shared::{Connection, ConnectionName};

use super::task::read_text;
use crate::args::Format;
use crate::args::connection::{ConnectionArgs, ConnectionCommand, TestArgs};
use crate::client::{CALL_TIMEOUT, Client, request_id};
use crate::failure::{Exit, Failure, document_failure};
use crate::output::connection::{
    ConnectionView, DiscoveryView, TestView, connection_list, discovery_table, test_table,
};
use crate::output::{note, print, warn, write};
use tidewire_document::ConnectionDocument;

/// Timeout for `test` and `discover`, which contact servers that may be slow or unreachable.
const PROBE_TIMEOUT: Duration = Duration::from_secs(60);

pub(super) async fn run(args: ConnectionArgs) -> Result<(), Failure> {
    let format = args.common.output;
    let client = |default| Client::new(&args.common, default);
    match args.command {
        ConnectionCommand::Apply { file } => apply(&client(CALL_TIMEOUT)?, &file, format).await,
        ConnectionCommand::Test(subject) => test(&client(PROBE_TIMEOUT)?, subject, format).await,
        ConnectionCommand::Discover { name, database } => {
            discover(&client(PROBE_TIMEOUT)?, &name, database, format).await
        }
        ConnectionCommand::List => list(&client(CALL_TIMEOUT)?, format).await,
        ConnectionCommand::Get { name } => show(get(&client(CALL_TIMEOUT)?, &name).await?, format),
        ConnectionCommand::Delete { name } => delete(&client(CALL_TIMEOUT)?, &name, format).await,
    }
}

async fn apply(client: &Client, file: &Path, format: Format) -> Result<(), Failure> {
    let connection = read_document(file, format)?;
    let object = object_name(&connection.name);
    let name = connection.name.clone();
    let request = pb::ApplyConnectionRequest {
        request_id: request_id(),
        connection: Some(connection.into()),
    };
    let response = client
        .call(&object, request, |mut service, request| async move {
            service.apply_connection(request).await
        })
        .await?;
    if format != Format::Json {
        note(&format!("connection {name} {}", response.outcome));
    }
    show(response.connection.unwrap_or_default(), format)
}

/// Fetches a registered connection, with inline secrets redacted.
pub(super) async fn get(
    client: &Client,
    name: &ConnectionName,
) -> Result<pb::RegisteredConnection, Failure> {
    let request = pb::GetConnectionRequest { name: name.to_string() };
    let response = client
        .call(&object_name(name), request, |mut service, request| async move {
            service.get_connection(request).await
        })
        .await?;
    Ok(response.connection.unwrap_or_default())
}

async fn list(client: &Client, format: Format) -> Result<(), Failure> {
    let response = client
        .call("connections", pb::ListConnectionsRequest {}, |mut service, request| async move {
            service.list_connections(request).await
        })
        .await?;
    let views = response.connections.into_iter().map(ConnectionView::try_from);
    let views = views.collect::<Result<Vec<_>, _>>()?;
    print(format, &views, |wide| connection_list(&views, wide))
}

async fn delete(client: &Client, name: &ConnectionName, format: Format) -> Result<(), Failure> {
    let request = pb::ConnectionRequest { request_id: request_id(), name: name.to_string() };
    client
        .call(&object_name(name), request, |mut service, request| async move {
            service.delete_connection(request).await
        })
        .await?;
    let view = serde_json::json!({"name": name.as_str()});
    print(format, &view, |_| format!("connection {name} deleted"))
}

async fn test(client: &Client, args: TestArgs, format: Format) -> Result<(), Failure> {
    let (object, subject) = match (args.name, &args.file) {
        (Some(name), _) => (object_name(&name), Subject::Name(name.to_string())),
        (None, Some(file)) => {
            let connection = read_document(file, format)?;
            (object_name(&connection.name), Subject::Connection(connection.into()))
        }
        (None, None) => {
            return Err(Failure::new(Exit::Usage, "invalid", "test", "no connection specified")
                .remedy("specify a name or -f FILE"));
        }
    };
    let request = pb::TestConnectionRequest { subject: Some(subject) };
    let response = client
        .call(&object, request, |mut service, request| async move {
            service.test_connection(request).await
        })
        .await?;
    let test: ConnectionTest = required("test", response.test)?;
    let passed = test.passed();
    let fault = test.hosts.iter().find_map(|host| host.fault.clone());
    let view = TestView::from(test);
    print(format, &view, |_| test_table(&view))?;
    if passed {
        return Ok(());
    }
    let failure = match fault {
        Some(fault) => Failure::new(Exit::PrecheckFailed, "test_failed", object, fault.to_string())
            .remedy(fault.remedy),
        None => Failure::new(Exit::PrecheckFailed, "test_failed", object, "no host accepts writes")
            .remedy("add the primary to hosts, or promote a standby"),
    };
    Err(failure)
}

async fn discover(
    client: &Client,
    name: &ConnectionName,
    database: Option<String>,
    format: Format,
) -> Result<(), Failure> {
    let request = pb::DiscoverConnectionRequest {
        name: name.to_string(),
        database: database.unwrap_or_default(),
    };
    let response = client
        .call(&object_name(name), request, |mut service, request| async move {
            service.discover_connection(request).await
        })
        .await?;
    let found = Discovery::from(response.discovery.unwrap_or_default());
    if found.truncated {
        warn(format, "the list is truncated to 10,000 rows of each kind");
    }
    let view = DiscoveryView::from(found);
    print(format, &view, |_| discovery_table(&view))
}

/// Prints a connection. The YAML form is a document that can be edited and reapplied.
fn show(connection: pb::RegisteredConnection, format: Format) -> Result<(), Failure> {
    let view = ConnectionView::try_from(connection)?;
    match format {
        Format::Json => print(format, &view, |_| String::new()),
        Format::Yaml => write(&view.yaml()?),
        Format::Table | Format::Wide => {
            print(format, &view, |wide| connection_list(std::slice::from_ref(&view), wide))
        }
    }
}

fn object_name(name: &ConnectionName) -> String {
    format!("connection {name}")
}

/// Reads a connection document from `file` (`-` for stdin) and prints its warnings.
fn read_document(file: &Path, format: Format) -> Result<Connection, Failure> {
    let text = read_text(file)?;
    let document =
        ConnectionDocument::parse(&text).map_err(|error| document_failure(file, error))?;
    for warning in &document.warnings {
        warn(format, warning);
    }
    Ok(document.connection)
}
