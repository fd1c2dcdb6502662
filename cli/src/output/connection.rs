//! JSON and table output for connections, connection tests and discovery.

use serde::Serialize;
use tidewire_document::ExplainedConnection;
use tidewire_proto::admin::v1 as pb;
use tidewire_proto::convert::{ConvertError, required};
use tidewire_shared::documents::connection::{
    AccountPrivilege, Connection, ConnectionTest, DatabaseRow, Discovery, Endpoint, HostTest,
    TableRow, TopicRow, Verdict,
};
use tidewire_shared::documents::spec::Sasl;

use super::{TextTable, duration, size, time};

/// JSON view of a connection.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct ConnectionView {
    name: String,
    kind: &'static str,
    revision: u64,
    created_at: Option<String>,
    updated_at: Option<String>,
    tasks: Vec<String>,
    pub(crate) document: ExplainedConnection,
    #[serde(skip)]
    connection: Connection,
}

impl TryFrom<pb::RegisteredConnection> for ConnectionView {
    type Error = ConvertError;

    fn try_from(registered: pb::RegisteredConnection) -> Result<Self, ConvertError> {
        let connection: Connection = required("connection", registered.connection)?;
        Ok(Self {
            name: connection.name.to_string(),
            kind: connection.kind(),
            revision: registered.revision,
            created_at: time(registered.created_at_ms),
            updated_at: time(registered.updated_at_ms),
            tasks: registered.tasks,
            document: ExplainedConnection::new(&connection),
            connection,
        })
    }
}

pub(crate) fn connection_list(views: &[ConnectionView], wide: bool) -> String {
    TextTable::of(views)
        .column("CONNECTION", |view| &view.name)
        .column("KIND", |view| &view.kind)
        .column("ADDRESS", |view| view.connection.addresses().join(","))
        .column("USER", |view| match &view.connection.endpoint {
            Endpoint::Postgres(to) => to.user.as_str(),
            Endpoint::Kafka(to) => {
                to.security.sasl.as_ref().and_then(Sasl::account).unwrap_or_default()
            }
        })
        .column("DATABASE", |view| match &view.connection.endpoint {
            Endpoint::Postgres(to) => to.database.as_deref().unwrap_or_default(),
            Endpoint::Kafka(_) => "",
        })
        .column(
            "TASKS",
            |view| if wide { view.tasks.join(",") } else { view.tasks.len().to_string() },
        )
        .column_if(wide, "REVISION", |view| &view.revision)
        .column_if(wide, "UPDATED", |view| view.updated_at.as_deref().unwrap_or_default())
        .render_or("no connections")
}

/// JSON view of a connection test.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct TestView {
    result: &'static str,
    node: String,
    at: Option<String>,
    hosts: Vec<HostTest>,
    rights: Vec<AccountPrivilege>,
}

impl From<ConnectionTest> for TestView {
    fn from(test: ConnectionTest) -> Self {
        Self {
            result: if test.passed() { "passed" } else { "failed" },
            node: test.node,
            at: time(test.at_ms),
            hosts: test.hosts,
            rights: test.rights,
        }
    }
}

pub(crate) fn test_table(view: &TestView) -> String {
    let mut text = TextTable::of(&view.hosts)
        .column("HOST", |host| &host.address)
        .column("RESULT", |host| match host.verdict {
            Verdict::Usable => "usable",
            Verdict::Standby => "standby",
            Verdict::Failed => "FAILED",
        })
        .column("VERSION", |host| &host.version)
        .column("ENCRYPTED", |host| if_reached(host, if host.encrypted { "yes" } else { "no" }))
        .column("TOOK", |host| if_reached(host, &duration(host.took_ms)))
        .render();

    for HostTest { address, fault, .. } in &view.hosts {
        if let Some(fault) = fault {
            let advice = super::why_and_do(&fault.to_string(), &fault.remedy);
            text.push_str(&format!("\n\n{address}\n{advice}"));
        }
    }

    if !view.rights.is_empty() {
        let privileges = TextTable::of(&view.rights)
            .column("PRIVILEGE", |right| &right.name)
            .column("GRANTED", |right| yes_or_capital_no(right.granted))
            .column("NEEDED BY", |right| &right.remark)
            .render();
        text = format!("{text}\n\n{privileges}");
    }

    let missing =
        view.rights.iter().filter(|right| !right.granted).map(|right| right.name.as_str());
    let missing = missing.collect::<Vec<_>>().join(", ");
    let caveat = if missing.is_empty() {
        String::new()
    } else {
        format!(" (missing privileges: {missing})")
    };
    format!("{text}\ntest {}{caveat}, run on {}", view.result, view.node)
}

/// Returns `text`, or nothing for a host that failed the test.
fn if_reached(host: &HostTest, text: &str) -> String {
    if host.verdict == Verdict::Failed { String::new() } else { text.to_owned() }
}

/// JSON view of discovered databases and tables, or topics.
#[derive(Clone, Debug, Serialize)]
#[serde(untagged)]
pub(crate) enum DiscoveryView {
    Postgres {
        databases: Vec<DatabaseRow>,
        database: String,
        tables: Vec<TableRow>,
        truncated: bool,
    },
    Kafka {
        topics: Vec<TopicRow>,
        truncated: bool,
    },
}

impl From<Discovery> for DiscoveryView {
    fn from(found: Discovery) -> Self {
        let Discovery { databases, database, tables, topics, truncated } = found;
        if database.is_empty() {
            Self::Kafka { topics, truncated }
        } else {
            Self::Postgres { databases, database, tables, truncated }
        }
    }
}

pub(crate) fn discovery_table(view: &DiscoveryView) -> String {
    match view {
        DiscoveryView::Postgres { databases, database, tables, .. } => {
            format!("{}\n\n{}", database_table(databases), table_table(database, tables))
        }
        DiscoveryView::Kafka { topics, .. } => topic_table(topics),
    }
}

/// Writes `NO` in capitals, so that a missing privilege or capability stands out in a table.
fn yes_or_capital_no(value: bool) -> &'static str {
    if value { "yes" } else { "NO" }
}

fn database_table(databases: &[DatabaseRow]) -> String {
    TextTable::of(databases)
        .column("DATABASE", |database| &database.name)
        .column("SIZE", |database| database.bytes.map_or_else(String::new, size))
        .column("MAY CONNECT", |database| yes_or_capital_no(database.may_connect))
        .render()
}

fn table_table(database: &str, tables: &[TableRow]) -> String {
    if tables.is_empty() {
        return format!("no tables in database {database}");
    }
    let table = TextTable::of(tables)
        .column("TABLE", |table| format!("{}.{}", table.schema, table.name))
        .column("KIND", |table| &table.kind)
        .column("KEY", |table| table.key.join(","))
        .column("IDENTITY", |table| &table.identity)
        .column("UPDATE AND DELETE", |table| yes_or_capital_no(table.keyed))
        .column("SIZE", |table| size(table.bytes))
        .column("ROWS", |table| table.rows.map_or_else(String::new, |rows| format!("~{rows}")))
        .column("MAY SELECT", |table| yes_or_capital_no(table.may_select))
        .render();
    format!("tables of database {database}\n{table}")
}

fn topic_table(topics: &[TopicRow]) -> String {
    TextTable::of(topics)
        .column("TOPIC", |topic| &topic.name)
        .column("PARTITIONS", |topic| &topic.partitions)
        .column("REPLICAS", |topic| &topic.replicas)
        .column("INTERNAL", |topic| if topic.internal { "yes" } else { "" })
        .column("PERMISSIONS", |topic| {
            topic.rights.as_ref().map_or_else(|| "unknown".to_owned(), |rights| rights.join(","))
        })
        .render_or("no topics")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_rounded() {
        let sizes = [0, 8_192, 81_920, 1_500_000, 30_000_000_000].map(size);
        assert_eq!(sizes, ["0B", "8.0KiB", "80.0KiB", "1.4MiB", "27.9GiB"]);
    }

    #[test]
    fn passed_test_lists_missing_privileges() {
        let right = |name: &str, granted| AccountPrivilege {
            name: name.to_owned(),
            granted,
            remark: "exactly_once tasks".to_owned(),
        };
        let summary = |granted| {
            let view = TestView {
                result: "passed",
                node: "node-1".to_owned(),
                at: None,
                hosts: Vec::new(),
                rights: vec![right("transactions", granted)],
            };
            test_table(&view).lines().last().unwrap_or_default().to_owned()
        };
        assert_eq!(summary(true), "test passed, run on node-1");
        assert_eq!(summary(false), "test passed (missing privileges: transactions), run on node-1");
    }

    #[test]
    fn failed_host_shows_its_error() {
        let fault = tidewire_shared::Fault::new(
            tidewire_shared::FaultKind::SourceUnreachable,
            "db2:5432",
            "connection refused",
        )
        .remedy("check that the server runs");
        let host = |address: &str, verdict, fault| HostTest {
            address: address.to_owned(),
            verdict,
            version: String::new(),
            encrypted: false,
            took_ms: 3,
            fault,
        };
        let view = TestView::from(ConnectionTest {
            node: "node-1".to_owned(),
            at_ms: 1_000,
            hosts: vec![
                host("db1:5432", Verdict::Standby, None),
                host("db2:5432", Verdict::Failed, Some(fault)),
            ],
            rights: Vec::new(),
        });
        let text = test_table(&view);
        assert!(
            text.contains("db2:5432: connection refused\n  do:  check that the server runs"),
            "{text}"
        );
        assert!(text.ends_with("test failed, run on node-1"), "{text}");
        let json = serde_json::to_value(&view).expect("JSON");
        assert_eq!(json["hosts"][0]["verdict"], "standby");
        assert_eq!(json["hosts"][1]["fault"]["remedy"], "check that the server runs");
    }
}
