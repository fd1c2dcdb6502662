//! Reads the topics of truncated tables, and limits how long the stream waits for that. No error
//! here stops the pipeline.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tidewire_cdc::compare::Caveat;
use tidewire_cdc::decode::{TruncateOutcome, TruncatedTable};
use tidewire_cdc::stream::table_set::TableSet;
use tidewire_shared::{Fault, RetryClass, TableOid, TablePositions};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::cdc::compare::{TopicRows, TruncateReader};
use crate::cdc::state::OtherTasks;
use crate::runtime::blocking::blocking;
use crate::runtime::telemetry::ShardTelemetry;
use crate::timing::TIMING;

const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// How long the stream waits for the end offsets after the deletes.
const OFFSETS_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a topic is not read again after it took too long, so that a series of truncates waits
/// only once.
const TIMEOUT_PAUSE: Duration = Duration::from_secs(300);

/// What the decode stage needs at a truncate.
pub(crate) struct TruncateHandler {
    pub(crate) reader: Arc<TruncateReader>,
    pub(crate) other_tasks: OtherTasks,
    /// Notified when an awaited batch is durable.
    pub(crate) awaited_commit: Arc<Notify>,
    /// When reading each topic last took too long, by its index.
    pub(crate) timed_out_at: BTreeMap<u16, Instant>,
}

impl TruncateHandler {
    /// Sets the tables under which the next rows are read.
    pub(super) fn use_tables(&mut self, set: Arc<TableSet>) {
        Arc::make_mut(&mut self.reader).set = set;
    }

    /// Returns the rows that `tables` have in their topics, or the reason why the topics could not
    /// be read.
    pub(super) async fn read_rows(
        &mut self,
        tables: &[TruncatedTable],
        state: Arc<TablePositions>,
        telemetry: &ShardTelemetry,
    ) -> Result<TopicRows, String> {
        let limit = TIMING.truncate_read;
        let too_slow = || Err(format!("its topic was not read within {limit:?}"));
        self.timed_out_at.retain(|_, at| at.elapsed() < TIMEOUT_PAUSE);
        if tables.iter().all(|table| self.timed_out_at.contains_key(&table.relation.topic)) {
            return too_slow();
        }

        let read = async {
            loop {
                let fault = match self.try_to_read(tables.to_vec(), Arc::clone(&state)).await {
                    Ok(rows) => return Ok(rows),
                    Err(fault) => fault,
                };
                telemetry.log.warn(&fault, "could not read the rows that a truncate deletes");
                if fault.retry_class() == RetryClass::Permanent {
                    return Err(format!("its topic could not be read: {fault}"));
                }
                sleep(RETRY_INTERVAL).await;
            }
        };
        let result = timeout(limit, read).await;
        result.unwrap_or_else(|_| {
            self.timed_out_at
                .extend(tables.iter().map(|table| (table.relation.topic, Instant::now())));
            too_slow()
        })
    }

    async fn try_to_read(
        &self,
        tables: Vec<TruncatedTable>,
        state: Arc<TablePositions>,
    ) -> Result<TopicRows, Fault> {
        // An earlier list lacks the tasks that have started since. That is harmless only if each
        // delete is also checked against the topic's writers.
        let other_topics = if self.reader.task.snapshot.delete_foreign_rows {
            self.other_tasks.topics().await?
        } else {
            self.other_tasks.last_known_topics().await?
        };
        let reader = Arc::clone(&self.reader);
        let abandoned = CancellationToken::new();
        let _guard = abandoned.clone().drop_guard();
        blocking(move || reader.rows(&tables, &state, &other_topics, &abandoned)).await
    }

    /// Returns the outcome for each table, once the deletes of the rows that were `found` are
    /// durable.
    pub(super) async fn outcomes(
        &self,
        tables: Vec<TruncatedTable>,
        found: Result<TopicRows, String>,
    ) -> Vec<(TableOid, TruncateOutcome)> {
        let reader = Arc::clone(&self.reader);
        let wanted = tables.clone();
        // An error is ignored: without the end offsets, the next truncate only has to read more of
        // the topic.
        let ends = timeout(OFFSETS_TIMEOUT, blocking(move || reader.end_offsets(&wanted))).await;
        let ends = ends.ok().and_then(Result::ok).unwrap_or_default();

        let mut outcomes = Vec::with_capacity(tables.len());
        for TruncatedTable { relation, .. } in tables {
            let end = ends.get(&relation.topic).cloned();
            let outcome = match &found {
                Ok(rows) => {
                    let caveat = rows.caveats.get(&relation.oid).copied();
                    let problem = caveat.map(|caveat| caveat.explain().0.to_owned());
                    TruncateOutcome {
                        end,
                        problem,
                        is_only_expiry: caveat == Some(Caveat::Retention),
                    }
                }
                Err(why) => {
                    TruncateOutcome { end, problem: Some(why.clone()), is_only_expiry: false }
                }
            };
            outcomes.push((relation.oid, outcome));
        }
        outcomes
    }
}
