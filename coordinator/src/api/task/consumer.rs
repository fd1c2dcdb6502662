//! Has a node write the definitions with which a consumer reads a task's topics.

use tidewire_proto::consumer::v1::{
    Consumer, GetConsumerDefinitionsRequest, GetConsumerDefinitionsResponse,
};
use tidewire_proto::node::v1::DefineConsumer;
use tidewire_shared::{DriftCause, Remedy};
use tonic::Status;

use super::snapshot::reported_tables;
use super::table_lookup::find_published;
use crate::api::context::{find_task, with_term, work_failed};
use crate::error;
use crate::leader::{LeaderHandle, other_topics};

/// Maximum number of tables in one request, which bounds the queries at the source and the size of
/// the response.
const TABLES_MAX: usize = 200;

pub(crate) async fn definitions(
    leader: LeaderHandle,
    request: GetConsumerDefinitionsRequest,
) -> Result<GetConsumerDefinitionsResponse, Status> {
    let state = leader.handle().state();
    let (task, object) = find_task(&state, &request.name)?;
    if request.consumer() == Consumer::Unspecified {
        let remedy = "choose Flink, Spark, ClickHouse or Kafka Connect";
        return Err(error::invalid("consumer", "is missing or unknown", remedy));
    }
    if task.spec().as_copy().is_some() {
        let remedy =
            "read the target topics like their sources, with isolation.level=read_committed";
        return Err(error::refused(&object, "copies topics, so it has no tables", remedy));
    }
    if !task.may_run() {
        let message = "is not running, so its tables are not known";
        return Err(error::refused(&object, message, "start or resume the task"));
    }

    let reported = with_term(&leader, |term| reported_tables(&term.observed, task))??;
    let mut tables = Vec::new();
    for name in &request.tables {
        tables.push(find_published(&reported, name, task.name())?);
    }
    if tables.is_empty() {
        tables.extend(reported.iter().filter(|table| table.published));
    }
    tables.sort_by_key(|table| &table.name);
    tables.dedup_by_key(|table| table.oid);
    if tables.is_empty() {
        let remedy = Remedy::run("see its tables", format!("tidewire task get {}", task.name()));
        return Err(error::refused(&object, "has no published table", remedy));
    }
    if tables.len() > TABLES_MAX {
        let message = format!("{} tables exceed the limit of {TABLES_MAX}", tables.len());
        return Err(error::invalid(&object, &message, "select fewer tables with --table"));
    }

    let invalid_changelogs = tables.iter().filter(|table| {
        table.incomplete
            || table.has_broken_changelog
            || table.drift.iter().any(|warning| warning.cause == DriftCause::ChangelogBroken)
    });
    let order = DefineConsumer {
        spec: Some(leader.resolve_spec(task.spec()).map_err(|error| work_failed(&object, error))?),
        task_id: task.id().to_string(),
        consumer: request.consumer,
        tables: tables.iter().map(|table| table.oid).collect(),
        invalid_changelogs: invalid_changelogs.map(|table| table.oid).collect(),
        table_topics: reported.iter().map(|table| table.topic.clone()).collect(),
        other_topics: other_topics(&state, task),
    };
    leader.run_order(order).await.map_err(|error| work_failed(&object, error))
}
