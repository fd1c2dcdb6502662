//! Stores a comparison's entries in temporary files by key hash, and folds one file at a time.
//!
//! The files have no name, so they disappear with the process. Small buckets stay in memory.

use std::io::{self, BufRead, BufReader, BufWriter, Seek, Write};

use bincode::config::standard;
use tempfile::SpooledTempFile;
use tidewire_cdc::compare::{BUCKETS, BucketFold, DifferingKey, KeyEntry};
use tidewire_shared::{Fault, FaultKind};

pub(super) const IN_MEMORY_BYTES: usize = 64 << 10;
const BUFFER_BYTES: usize = 16 << 10;
/// The number of entries between two checks for cancellation, at which a paced comparison also
/// pauses.
const CHECK_ENTRIES: usize = 2_000;

/// Receives the percentage done. An error ends the work.
type Progress<'a> = &'a dyn Fn(usize) -> Result<(), Fault>;

/// Entries, divided into buckets that keep their order.
pub(super) struct EntrySpill {
    buckets: Vec<BufWriter<SpooledTempFile>>,
    depth: u32,
}

impl EntrySpill {
    pub(super) fn new() -> Self {
        Self::one_of(1)
    }

    /// Creates one of `spills` spills that are used at the same time. They divide `BUCKETS` among
    /// them, which limits the total number of files.
    pub(super) fn one_of(spills: usize) -> Self {
        let buckets = (0..BUCKETS.div_ceil(spills))
            .map(|_| tempfile::spooled_tempfile(IN_MEMORY_BYTES))
            .map(|file| BufWriter::with_capacity(BUFFER_BYTES, file))
            .collect();
        Self { buckets, depth: 0 }
    }

    pub(super) fn push(&mut self, entry: &KeyEntry) -> Result<(), Fault> {
        let index = entry.bucket(self.depth) % self.buckets.len();
        let bucket = &mut self.buckets[index];
        match bincode::encode_into_std_write(entry, bucket, standard()) {
            Ok(_) => Ok(()),
            Err(bincode::error::EncodeError::Io { inner, .. }) => Err(fault(inner)),
            Err(error) => Err(fault(error)),
        }
    }

    /// Makes one pass of `fold` over all buckets. A bucket that needs more than `bytes_max` of
    /// memory is divided again. `on_difference` gets the differences that a repair needs.
    pub(super) fn pass(
        &mut self,
        fold: &mut BucketFold,
        bytes_max: usize,
        progress: Progress<'_>,
        on_difference: &mut dyn FnMut(DifferingKey) -> Result<(), Fault>,
    ) -> Result<(), Fault> {
        let count = self.buckets.len();
        for (index, bucket) in self.buckets.iter_mut().enumerate() {
            let check = || progress(index * 100 / count);
            let fits = read(bucket, &check, |entry| {
                fold.add(entry);
                Ok(fold.bucket_bytes() <= bytes_max)
            })?;
            if fits {
                fold.finish_bucket();
                fold.take_differences().into_iter().try_for_each(&mut *on_difference)?;
                continue;
            }
            fold.discard_bucket();
            let mut parts = Self { depth: self.depth + 1, ..Self::new() };
            read(bucket, &check, |entry| parts.push(&entry).map(|()| true))?;
            parts.pass(fold, bytes_max, &|_| check(), on_difference)?;
        }
        Ok(())
    }
}

/// Passes a bucket's entries to `accept`. Returns `false` as soon as `accept` does.
fn read(
    bucket: &mut BufWriter<SpooledTempFile>,
    check: &dyn Fn() -> Result<(), Fault>,
    mut accept: impl FnMut(KeyEntry) -> Result<bool, Fault>,
) -> Result<bool, Fault> {
    bucket.flush().and_then(|()| bucket.rewind()).map_err(fault::<io::Error>)?;
    let mut reader = BufReader::with_capacity(BUFFER_BYTES, bucket.get_mut());
    let mut count = 0_usize;
    while !reader.fill_buf().map_err(fault)?.is_empty() {
        if count.is_multiple_of(CHECK_ENTRIES) {
            check()?;
        }
        count += 1;
        if !accept(bincode::decode_from_std_read(&mut reader, standard()).map_err(fault)?)? {
            return Ok(false);
        }
    }
    Ok(true)
}

pub(super) fn fault<E: std::fmt::Display>(error: E) -> Fault {
    let object = format!("temporary files in {}", std::env::temp_dir().display());
    Fault::new(FaultKind::NodeState, object, error)
        .remedy("set the node's TMPDIR to a writable directory with enough free space")
}

#[cfg(test)]
mod tests {
    use tidewire_cdc::compare::{EntryCollector, RowIdentity, TopicRecord};
    use tidewire_cdc::tables::relation::{ColumnDetail, Relation, RelationColumn};
    use tidewire_cdc::values::facts::ReplicaIdentity;
    use tidewire_shared::TableOid;
    use tidewire_shared::documents::spec::{Format, FormatKind, TableName};

    use super::*;

    fn relation() -> Relation {
        let name = TableName { schema: "public".to_owned(), table: "t".to_owned() };
        let id = RelationColumn {
            name: "id".to_owned(),
            out_name: "id".to_owned(),
            type_oid: 23,
            type_kind: 'b',
            type_name: String::new(),
            in_identity: true,
            detail: ColumnDetail::default(),
        };
        Relation {
            oid: TableOid(1),
            name: name.clone(),
            out_name: name,
            out_database: None,
            topic: 0,
            purpose: tidewire_cdc::tables::relation::RelationPurpose::Table,
            identity: ReplicaIdentity::Default,
            columns: vec![id],
            key: vec![0],
            debezium_key: None,
            key_known: true,

            partition_columns: vec![0],
            unique_keys: Vec::new(),
        }
    }

    #[test]
    fn dividing_a_bucket_keeps_every_entry_in_order() {
        let format = Format { kind: FormatKind::ShareplexJson, ..Format::default() };
        let mut collector = EntryCollector::new(&format, RowIdentity::Columns, true);
        let table = collector.add_table("shop", &relation());
        collector.finish_table(table);
        let changes = (0..500).map(|id| ("ins", id)).chain((0..200).map(|id| ("del", id)));
        let mut entries = Vec::new();
        for (offset, (op, id)) in (0..).zip(changes) {
            let meta = format!(r#"{{"op":"{op}","rowid":"0/1.1","table":"public.t"}}"#);
            let value = format!(r#"{{"meta":{meta},"data":{{"id":"{id}"}}}}"#);
            let value = Some(value.as_bytes());
            let record = TopicRecord {
                partition: 0,
                offset,
                timestamp: 0,
                in_window: false,
                key: None,
                readable_key: None,
                value,
            };
            collector.add_records(&[record], &mut entries);
        }
        let (mut spill, mut fold) = (EntrySpill::new(), BucketFold::new(collector));
        entries.iter().try_for_each(|entry| spill.push(entry)).unwrap();
        spill.pass(&mut fold, 1, &|_| Ok(()), &mut |_| Ok(())).unwrap();
        assert_eq!(fold.finish_pass().unwrap()[0].extra, 300);
    }
}
