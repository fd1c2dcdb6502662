//! The records that a task writes: their formats, values and partitions.

mod avro;
mod dead_letters;
mod dts_sdk;
mod expressions;
mod json_formats;
mod partitioning;
mod transforms;
mod truncates;
