//! The protobuf mapping of connection tests and discovery results.

use tidewire_shared::documents::connection::{
    AccountPrivilege, ColumnRow, ConnectionTest, DatabaseRow, Discovery, HostTest, TableRow,
    TopicRow, Verdict,
};

use super::mapping::{map_enum, map_message, map_value};
use crate::connection::v1 as pb;

map_message!(ConnectionTest => pb::ConnectionTest { node, at_ms, hosts, rights });
map_message!(HostTest => pb::HostTest { address, verdict, version, encrypted, took_ms, fault });
map_enum!(required Verdict => pb::Verdict, [Usable, Standby, Failed]);
map_message!(AccountPrivilege => pb::Right { name, granted, remark });

map_message!(Discovery => pb::Discovery { databases, database, tables, topics, truncated });
map_message!(DatabaseRow => pb::DatabaseRow { name, bytes, may_connect });
map_message!(TableRow => pb::TableRow {
    schema, name, key, identity, keyed, kind, bytes, rows, may_select, is_owned,
});
map_message!(ColumnRow => pb::ColumnRow { name, data_type as r#type, key });
map_message!(TopicRow => pb::TopicRow { name, partitions, replicas, internal, rights });
map_value!(Vec<String> => pb::Rights,
    |operations| pb::Rights { operations },
    |rights, _| Some(rights.operations)
);
