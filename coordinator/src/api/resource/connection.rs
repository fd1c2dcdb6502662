//! Admin API handlers for registered connections.

use std::sync::Arc;

use tidewire_coordinator_core::{ClusterState, CommandKind, RegisteredResource};
use tidewire_proto::admin::v1 as pb;
use tidewire_proto::convert::{ConvertError, parsed};
use tidewire_proto::node::v1::ConnectionWork;
use tidewire_shared::documents::connection::Endpoint;
use tidewire_shared::documents::spec::TableName;
use tidewire_shared::{Connection, ConnectionName, Remedy, RetryClass, TaskName};
use tonic::Status;

use crate::api::context::{propose, request_id, work_failed};
use crate::api::validate;
use crate::api::view::apply_outcome;
use crate::error;
use crate::leader::order::{DiscoverColumns, DiscoveryOrder, TestConnection, TypedOrder};
use crate::leader::{LeaderHandle, WorkError};

pub(crate) async fn apply(
    leader: LeaderHandle,
    request: pb::ApplyConnectionRequest,
) -> Result<pb::ApplyConnectionResponse, Status> {
    let request_id = request_id(request.request_id)?;
    let connection = validate::connection(&leader, request.connection).await?;
    let name = connection.name.clone();
    let object = format!("connection {}", connection.name);
    let kind = CommandKind::ApplyConnection { connection: Arc::new(connection) };
    let outcome = propose(&leader, request_id, kind, &object).await?;
    let state = leader.handle().state();
    let registered = state.connection(&name).ok_or_else(|| connection_not_found(&name))?;
    Ok(pb::ApplyConnectionResponse {
        connection: Some(view(&state, registered)),
        outcome: apply_outcome(&outcome, registered.revision()).to_owned(),
    })
}

pub(crate) async fn delete(
    leader: LeaderHandle,
    request: pb::ConnectionRequest,
) -> Result<pb::DeleteConnectionResponse, Status> {
    let request_id = request_id(request.request_id)?;
    let name: ConnectionName = parsed("name", &request.name)?;
    let object = format!("connection {name}");
    propose(&leader, request_id, CommandKind::DeleteConnection { name }, &object).await?;
    Ok(pb::DeleteConnectionResponse {})
}

pub(crate) async fn get(
    leader: LeaderHandle,
    request: pb::GetConnectionRequest,
) -> Result<pb::ConnectionResponse, Status> {
    let name: ConnectionName = parsed("name", &request.name)?;
    let state = leader.handle().state();
    let registered = state.connection(&name).ok_or_else(|| connection_not_found(&name))?;
    Ok(pb::ConnectionResponse { connection: Some(view(&state, registered)) })
}

pub(crate) async fn list(
    leader: LeaderHandle,
    _: pb::ListConnectionsRequest,
) -> Result<pb::ListConnectionsResponse, Status> {
    let state = leader.handle().state();
    let connections = state.connections().map(|registered| view(&state, registered)).collect();
    Ok(pb::ListConnectionsResponse { connections })
}

pub(crate) async fn test(
    leader: LeaderHandle,
    request: pb::TestConnectionRequest,
) -> Result<pb::TestConnectionResponse, Status> {
    use pb::test_connection_request::Subject;
    let subject = request.subject.ok_or_else(|| ConvertError::new("subject", "is missing"))?;
    let connection = match subject {
        Subject::Connection(connection) => {
            let mut provided = validate::connection(&leader, Some(connection)).await?;
            validate::unredacted(
                &format!("connection {}", provided.name),
                &provided.secrets_mut(),
            )?;
            provided
        }
        Subject::Name(name) => find_connection(&leader, &name)?,
    };
    let test = run_on_node(&leader, connection, TestConnection).await?;
    Ok(pb::TestConnectionResponse { test: Some(test) })
}

pub(crate) async fn discover(
    leader: LeaderHandle,
    request: pb::DiscoverConnectionRequest,
) -> Result<pb::DiscoverConnectionResponse, Status> {
    let connection = with_database(&leader, &request.name, request.database)?;
    let discovery = run_on_node(&leader, connection, DiscoveryOrder).await?;
    Ok(pb::DiscoverConnectionResponse { discovery: Some(discovery) })
}

pub(crate) async fn discover_columns(
    leader: LeaderHandle,
    request: pb::DiscoverColumnsRequest,
) -> Result<pb::DiscoverColumnsResponse, Status> {
    let mut table = request.table.ok_or_else(|| ConvertError::new("table", "is missing"))?;
    if table.schema.is_empty() {
        TableName::DEFAULT_SCHEMA.clone_into(&mut table.schema);
    }
    let connection = with_database(&leader, &request.name, request.database)?;
    let object = format!("connection {}", connection.name);
    if let Endpoint::Kafka(_) = connection.endpoint {
        let remedy = "name a PostgreSQL connection";
        return Err(error::invalid(&object, "a Kafka connection has no tables", remedy));
    }
    let discovered = run_on_node(&leader, connection, |work| {
        DiscoverColumns(ConnectionWork { table: Some(table), ..work })
    })
    .await?;
    Ok(pb::DiscoverColumnsResponse { columns: discovered.columns })
}

/// Returns a registered connection. A `database` that is not empty replaces the connection's
/// database.
fn with_database(
    leader: &LeaderHandle,
    name: &str,
    database: String,
) -> Result<Connection, Status> {
    let mut connection = find_connection(leader, name)?;
    match &mut connection.endpoint {
        _ if database.is_empty() => {}
        Endpoint::Postgres(to) => to.database = Some(database),
        Endpoint::Kafka(_) => {
            let object = format!("connection {name}");
            let message = "a Kafka connection has no databases";
            return Err(error::invalid(&object, message, "omit the database"));
        }
    }
    Ok(connection)
}

fn find_connection(leader: &LeaderHandle, name: &str) -> Result<Connection, Status> {
    let name: ConnectionName = parsed("name", name)?;
    let state = leader.handle().state();
    let registered = state.connection(&name).ok_or_else(|| connection_not_found(&name))?;
    Ok(registered.document().as_ref().clone())
}

async fn run_on_node<O: TypedOrder>(
    leader: &LeaderHandle,
    mut connection: Connection,
    order: impl FnOnce(ConnectionWork) -> O,
) -> Result<O::Response, Status> {
    let object = format!("connection {}", connection.name);
    let state = leader.handle().state();
    state
        .check_secrets_exist(connection.stored_secrets())
        .map_err(|rejection| error::rejected(&rejection))?;
    let filled = leader.vault().fill(&state, connection.secrets_mut());
    filled.map_err(|fault| work_failed(&object, fault.into()))?;
    let order = order(ConnectionWork { connection: Some(connection.into()), table: None });
    leader.run_order(order).await.map_err(|error| match error {
        // Use a status that clients do not retry, so that the operator sees the connection error
        // immediately.
        WorkError::Failed(fault) if fault.retry_class() == RetryClass::Connection => {
            error::unreachable(&object, &fault.to_string(), &fault.remedy)
        }
        error => work_failed(&object, error),
    })
}

fn connection_not_found(name: &ConnectionName) -> Status {
    error::not_found(
        &format!("connection {name}"),
        Remedy::run("register it", "tidewire connection apply -f FILE")
            .or(Remedy::run("check the name", "tidewire connection list")),
    )
}

fn view(state: &ClusterState, registered: &RegisteredResource) -> pb::RegisteredConnection {
    let connection = registered.document().as_ref().clone().redacted();
    let tasks = state.users_of(&connection.name);
    pb::RegisteredConnection {
        connection: Some(connection.into()),
        revision: registered.revision(),
        created_at_ms: registered.created_at_ms(),
        updated_at_ms: registered.updated_at_ms(),
        tasks: tasks.iter().map(TaskName::to_string).collect(),
    }
}
