//! Compares a part of a topic that is too large to be read whole without a request.

use std::collections::{BTreeMap, HashSet};
use std::hash::{BuildHasher, RandomState};
use std::ops::Range;

use tidewire_cdc::compare::ranges::{PROBE_OFFSETS, newest_ranges, older_ranges, sample_offsets};
use tidewire_cdc::compare::schedule::MAX_RECORDS;
use tidewire_cdc::compare::{Caveat, KeyFilter, KeyList};
use tidewire_cdc::snapshot::backfill::LookupKey;
use tidewire_cdc::tables::table_state::{RowCoverage, RowDifferences, TableFinding, VerdictDoubt};
use tidewire_postgres::snapshot::{count_rows, has_updates_or_deletes};
use tidewire_shared::documents::spec::Managed;
use tidewire_shared::{Fault, FaultKind, Remedy, TableOid};

use super::heap::RowSelection;
use super::run::{TableResult, TableVerification, TablesByTopic};
use super::table::VerifiedTable;
use crate::runtime::verification::ended;

type TableFindings = BTreeMap<TableOid, TableFinding>;

/// The keys in some ranges of a topic, with the tables prepared to look them up.
struct SampledKeys {
    topic: TablesByTopic,
    hashes: HashSet<u128>,
    counts: BTreeMap<TableOid, u64>,
    /// The size of the records in the ranges.
    bytes: u64,
    /// Whether those records only insert rows.
    has_only_inserts: bool,
}

impl TableVerification<'_> {
    /// Returns the result of each of a topic's `tables`. Fails only if the comparison is cancelled.
    pub(super) async fn sample(
        &mut self,
        topic: &str,
        tables: Vec<VerifiedTable>,
    ) -> Result<Vec<TableResult>, Fault> {
        self.target.set_max_records(u64::MAX);
        let result = Box::pin(self.try_to_sample(topic, &tables)).await;
        self.keys.take();
        self.verification.check()?;

        let mut findings = match result {
            Ok(findings) => findings,
            Err(fault) => return Ok(TableResult::of_failure(tables.into_iter(), &fault)),
        };
        let results = tables.into_iter().filter_map(|table| {
            findings.remove(&table.oid).map(|finding| TableResult::new(table, finding))
        });
        Ok(results.collect())
    }

    /// Compares the keys in the newest records of the topic, and also those in a random older range
    /// if the topic seems to have only inserts. Then counts the rows of each table that does not
    /// differ, to find rows that the topic never got.
    async fn try_to_sample(
        &mut self,
        topic: &str,
        tables: &[VerifiedTable],
    ) -> Result<TableFindings, Fault> {
        let logs = self.target.open(&[topic])?.pop().ok_or_else(ended)?.logs();
        let probe = self.list_keys(topic, tables, &newest_ranges(&logs, PROBE_OFFSETS)).await?;
        let offsets = sample_offsets(probe.bytes);

        let newest = newest_ranges(&logs, offsets);
        let keys = self.list_keys(topic, tables, &newest).await?;
        let mut findings = self.compare_to_end(&keys, &newest).await?;
        if keys.has_only_inserts && !findings.values().any(TableFinding::is_difference) {
            let older = older_ranges(&logs, &newest, offsets, RandomState::new().hash_one(topic));
            for (table, finding) in self.sample_older(topic, tables, &older, &logs).await? {
                findings.entry(table).and_modify(|newest| newest.add_sample(finding));
            }
        }

        for table in tables.iter().filter(|table| table.obstacle.is_none()) {
            let finding = findings.get_mut(&table.oid).ok_or_else(ended)?;
            if finding.is_difference() {
                continue;
            }
            match self.count_missing_rows(topic, table).await {
                Ok(Some(differences)) => *finding = TableFinding::Differs(differences),
                Ok(None) if table.history.has_deleted_records => {
                    let reason = "records were deleted from its topic, and a sample cannot show \
                                  whether rows are missing";
                    *finding = TableFinding::Inconclusive(VerdictDoubt::unfinished(reason));
                }
                Ok(None) => {}
                Err(fault) => *finding = fault.into(),
            }
        }
        Ok(findings)
    }

    /// Compares older records. If they differ, later records may have replaced them. Those are read
    /// only if they are few, or if the tables seem to get nothing but inserts.
    async fn sample_older(
        &mut self,
        topic: &str,
        tables: &[VerifiedTable],
        ranges: &[Range<i64>],
        logs: &[Range<i64>],
    ) -> Result<TableFindings, Fault> {
        let keys = self.list_keys(topic, tables, ranges).await?;
        if !keys.has_only_inserts {
            return Ok(TableFindings::new());
        }
        let findings = self.compare_keys(&keys, ranges).await?;
        if !findings.values().any(TableFinding::is_difference) {
            return Ok(findings);
        }

        let rest = ranges.iter().zip(logs).map(|(range, log)| log.end.abs_diff(range.start));
        let oids: Vec<_> = tables.iter().map(|table| table.oid).collect();
        let sql = self.source.reconnect(&mut self.sql).await?;
        if rest.sum::<u64>() > MAX_RECORDS && has_updates_or_deletes(sql, &oids).await? {
            return Ok(TableFindings::new());
        }
        self.compare_to_end(&keys, ranges).await
    }

    /// Compares `keys` with all records from the start of `ranges` on, and confirms a difference by
    /// a second comparison.
    async fn compare_to_end(
        &mut self,
        keys: &SampledKeys,
        ranges: &[Range<i64>],
    ) -> Result<TableFindings, Fault> {
        let ranges: Vec<_> = ranges.iter().map(|range| range.start..i64::MAX).collect();
        let findings = self.compare_keys(keys, &ranges).await?;
        if findings.values().any(TableFinding::is_difference) {
            return self.compare_keys(keys, &ranges).await;
        }
        Ok(findings)
    }

    /// Compares the rows of `keys` with the records in `ranges`, and marks the findings as those of
    /// a sample.
    async fn compare_keys(
        &mut self,
        keys: &SampledKeys,
        ranges: &[Range<i64>],
    ) -> Result<TableFindings, Fault> {
        self.keys.replace(KeyFilter::Only(keys.hashes.clone()));
        let results = Box::pin(self.compare_once(keys.topic.clone(), Some(ranges))).await?;
        let mut findings: TableFindings =
            results.into_iter().map(|result| (result.table.oid, result.finding)).collect();
        for (table, finding) in &mut findings {
            match finding {
                TableFinding::Agrees { coverage, stray_records, .. } => {
                    *coverage = RowCoverage::Sample { keys: keys.counts[table], bytes: keys.bytes };
                    stray_records.take_if(|count| *count == 0);
                }
                TableFinding::Differs(differences) => differences.is_sample = true,
                TableFinding::Inconclusive(_) | TableFinding::Failed(_) => {}
            }
        }
        Ok(findings)
    }

    /// Reads the keys of the records in `ranges`, and prepares each table to look up its rows by
    /// those keys. A table without any such key gets an obstacle.
    async fn list_keys(
        &mut self,
        topic: &str,
        tables: &[VerifiedTable],
        ranges: &[Range<i64>],
    ) -> Result<SampledKeys, Fault> {
        let described = tables
            .iter()
            .map(|table| VerifiedTable { rows: RowSelection::Definition, ..table.clone() });
        let described: TablesByTopic = [(topic.to_owned(), described.collect())].into();
        self.keys.replace(KeyFilter::Listing(KeyList::default()));
        let listed = Box::pin(self.compare_once(described, Some(ranges))).await?;
        let KeyFilter::Listing(list) = self.keys.take() else { return Err(ended()) };

        let mut hashes = HashSet::new();
        let mut counts = BTreeMap::new();
        let mut prepared = Vec::new();
        for (table, listed) in tables.iter().zip(listed.into_iter().map(|result| result.table)) {
            let (Some(index), Some(relation), None) =
                (listed.index, &listed.relation, &listed.obstacle)
            else {
                prepared.push(listed);
                continue;
            };
            let mut keys = Vec::new();
            for ((_, hash), locator) in list.locators.range((index, 0)..=(index, u128::MAX)) {
                if let Some(key) = LookupKey::of_record(&self.task.format, relation, locator) {
                    hashes.insert(*hash);
                    keys.push(key);
                }
            }

            counts.insert(table.oid, keys.len() as u64);
            let columns: Vec<_> =
                relation.key.iter().map(|at| relation.columns[*at].name.clone()).collect();
            let obstacle = if !keys.is_empty() {
                None
            } else if self.target.read_bytes() == 0 && self.has_expired_records(topic, table)? {
                Some(expired(table))
            } else {
                Some(without_keys(table, !columns.is_empty(), tables.len() > 1))
            };
            let rows = RowSelection::Keys { columns, keys: keys.into() };
            prepared.push(VerifiedTable { rows, obstacle, ..table.clone() });
        }
        Ok(SampledKeys {
            topic: [(topic.to_owned(), prepared)].into(),
            hashes,
            counts,
            bytes: self.target.read_bytes(),
            has_only_inserts: !list.has_changes,
        })
    }

    /// Finds out whether a table has more rows than its topic has offsets. No sample of a topic
    /// shows the rows that it never got. The rows are counted only if the server's statistics
    /// suggest that.
    async fn count_missing_rows(
        &mut self,
        topic: &str,
        table: &VerifiedTable,
    ) -> Result<Option<RowDifferences>, Fault> {
        let has_all_rows = self.task.source.publication == Managed::Managed
            && self.set.rules.rule(&table.name).is_some_and(|rule| rule.filter.is_none());
        let estimate = self.estimate_rows([table].into_iter()).await?.remove(&table.oid);
        if !has_all_rows || estimate <= Some(self.possible_rows(topic, table)?) {
            return Ok(None);
        }

        let sql = self.source.reconnect(&mut self.sql).await?;
        let rows = count_rows(sql, table.oid, &table.name, i64::MAX.unsigned_abs()).await;
        let rows = rows.map_err(|fault| uncounted(table, fault))?;
        self.wait_for_delivery().await?;
        let missing = rows.saturating_sub(self.possible_rows(topic, table)?);
        Ok((missing > 0).then(|| RowDifferences {
            missing,
            is_sample: true,
            ..RowDifferences::default()
        }))
    }

    /// Whether a topic lacks its first records, and its retention explains that.
    fn has_expired_records(&self, topic: &str, table: &VerifiedTable) -> Result<bool, Fault> {
        let logs = self.target.open(&[topic])?.pop().ok_or_else(ended)?.logs();
        Ok(logs.iter().any(|log| log.start > 0)
            && !table.history.has_deleted_records
            && !self.target.keeps_all_keys(topic)?)
    }

    /// Returns the most rows that a topic can have, including those that its retention has removed.
    fn possible_rows(&self, topic: &str, table: &VerifiedTable) -> Result<u64, Fault> {
        let window = self.target.open(&[topic])?.pop().ok_or_else(ended)?;
        if !self.has_expired_records(topic, table)? {
            return Ok(window.offsets);
        }
        Ok(window.logs().iter().map(|log| log.end.unsigned_abs()).sum())
    }
}

/// Returns the error of a table that seems to have more rows than its topic, and whose count has
/// failed with `cause`.
fn uncounted(table: &VerifiedTable, cause: Fault) -> Fault {
    let message = format!(
        "seems to have more rows than its topic has records, and could not be counted: {}",
        cause.message
    );
    Fault::new(cause.kind, format!("table {}", table.name), message)
        .remedy(Remedy::run("compare all rows", "tidewire task verify <task>"))
}

/// Returns the obstacle of a table whose records have all expired.
fn expired(table: &VerifiedTable) -> Fault {
    let (reason, remedy) = Caveat::Retention.explain();
    Fault::new(FaultKind::Configuration, format!("table {}", table.name), reason).remedy(remedy)
}

/// Returns the obstacle of a table none of whose keys is in a sample.
fn without_keys(table: &VerifiedTable, has_key: bool, has_neighbours: bool) -> Fault {
    let object = format!("table {}", table.name);
    let is_shared = has_neighbours || table.caveats.contains(&Caveat::SharedTopic);
    let (kind, message) = match (has_key, is_shared) {
        (false, _) => {
            (FaultKind::SourceState, "is too large to be read whole, and has no key for a sample")
        }
        (true, true) => {
            (FaultKind::Configuration, "has no record in the sample of its shared topic")
        }
        (true, false) => {
            (FaultKind::SourceState, "has no record in the sample whose key can be looked up")
        }
    };
    Fault::new(kind, object, message)
        .remedy(Remedy::run("compare all rows", "tidewire task verify <task>"))
}
