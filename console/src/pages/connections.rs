//! Lists, tests and deletes connections. `editor` creates and changes them.

use std::sync::Arc;

use askama::Template;
use askama::filters::HtmlSafe;
use tidewire_client::{Admin, CommandError, request_id};
use tidewire_proto::admin::v1 as pb;
use tidewire_proto::admin::v1::test_connection_request::Subject;
use tidewire_proto::convert::required;
use tidewire_shared::Connection;
use tidewire_shared::documents::connection::{ConnectionTest, HostTest, Verdict};

use super::confirm::Confirmation;
use crate::context::{PageResult, RequestContext, redirect};
use crate::format::{FormatNumber, FormatText, FormatTime};
use crate::remedy::RenderRemedy;
use crate::sorting::{Headings, SortableColumns};

/// A registered connection.
pub(super) struct RegisteredConnection {
    pub(super) connection: Connection,
    tasks: Vec<String>,
    updated_at_ms: i64,
}

impl TryFrom<pb::RegisteredConnection> for RegisteredConnection {
    type Error = CommandError;

    fn try_from(registered: pb::RegisteredConnection) -> Result<Self, Self::Error> {
        Ok(Self {
            connection: required("connection", registered.connection)?,
            tasks: registered.tasks,
            updated_at_ms: registered.updated_at_ms,
        })
    }
}

pub(super) async fn fetch(cx: &RequestContext) -> Result<Vec<RegisteredConnection>, CommandError> {
    let request = pb::ListConnectionsRequest {};
    let listed = cx.reader().call("connections", request, Admin::list_connections).await?;
    listed.connections.into_iter().map(RegisteredConnection::try_from).collect()
}

/// The result of a connection test.
#[derive(Clone, Debug, Template)]
#[template(path = "connection_test.html")]
pub(super) struct TestResult {
    name: String,
    result: Result<ConnectionTest, CommandError>,
}

impl HtmlSafe for TestResult {}

impl TestResult {
    pub(super) async fn of(cx: &RequestContext, name: &str, subject: Subject) -> Self {
        let object = format!("connection {name}");
        let request = pb::TestConnectionRequest { subject: Some(subject) };
        let response = cx.worker().call(&object, request, Admin::test_connection).await;
        Self {
            name: name.to_owned(),
            result: response.and_then(|response| Ok(required("test", response.test)?)),
        }
    }

    pub(super) fn passed(&self) -> bool {
        self.result.as_ref().is_ok_and(ConnectionTest::passed)
    }

    fn is_missing_privileges(&self) -> bool {
        self.result.iter().flat_map(|test| &test.rights).any(|right| !right.granted)
    }

    fn verdict(host: &HostTest) -> &'static str {
        match host.verdict {
            Verdict::Usable => "usable",
            Verdict::Standby => "standby",
            Verdict::Failed => "failed",
        }
    }
}

#[derive(Template)]
#[template(path = "connections.html")]
struct List<'a> {
    cx: &'a RequestContext,
    connections: Vec<RegisteredConnection>,
    headings: Headings,
    test: Option<TestResult>,
}

pub(crate) async fn list(cx: Arc<RequestContext>) -> PageResult {
    let mut test = None;
    if cx.is_post {
        cx.require("TestConnection")?;
        let name = cx.params.get("test");
        test = Some(TestResult::of(&cx, name, Subject::Name(name.to_owned())).await);
    }

    let mut connections = fetch(&cx).await?;
    let headings = SortableColumns::new(&cx.uri, &mut connections)
        .text("Connection", |row| row.connection.name.as_str())
        .plain("Addresses")
        .plain("Tasks")
        .time("Changed", |row| row.updated_at_ms)
        .unseen("Actions")
        .headings();
    cx.render("Connections", &List { cx: &cx, connections, headings, test })
}

pub(crate) async fn delete(cx: Arc<RequestContext>) -> PageResult {
    cx.require("DeleteConnection")?;
    let confirmation = Confirmation::new(&cx, "Delete connection", "/connections");
    if !confirmation.is_given() {
        return confirmation.ask([
            "Its addresses and settings are lost. Stored secrets are kept.",
            "A connection that a task uses cannot be deleted.",
        ]);
    }
    let request = pb::ConnectionRequest { request_id: request_id(), name: cx.name() };
    cx.worker().call("connection", request, Admin::delete_connection).await?;
    redirect("/connections?done=deleted")
}
