//! Tests decoding and encoding, from replication frames to records in every output format.

mod changelog;
mod debezium_golden;
mod decode;
mod encode;
mod formats_doc;
mod lookahead;
mod objects;
mod properties;
mod publication_comments;
mod reader;
mod snapshot;
mod stream;
mod table_sets;
