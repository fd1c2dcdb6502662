//! The records that a task writes: their formats, values and partitions.

mod avro;
mod dead_letters;
mod debezium_release;
mod dts_sdk;
mod expressions;
mod hidden_columns;
mod json_formats;
mod partitioning;
mod sql_engines;
mod transforms;
mod truncates;
