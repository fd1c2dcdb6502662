//! Protobuf conversions for connection tests and discovery results.

use tidewire_shared::connection::{
    AccountPrivilege, ColumnRow, ConnectionTest, DatabaseRow, Discovery, HostTest, TableRow,
    TopicRow, Verdict,
};

use super::{ConvertError, each, enumerated, optional, same_variants};
use crate::connection::v1 as pb;

same_variants!(Verdict, pb::Verdict, [Usable, Standby, Failed]);

impl From<ConnectionTest> for pb::ConnectionTest {
    fn from(test: ConnectionTest) -> Self {
        Self {
            node: test.node,
            at_ms: test.at_ms,
            hosts: test.hosts.into_iter().map(Into::into).collect(),
            rights: test
                .rights
                .into_iter()
                .map(|right| pb::Right {
                    name: right.name,
                    granted: right.granted,
                    remark: right.remark,
                })
                .collect(),
        }
    }
}

impl TryFrom<pb::ConnectionTest> for ConnectionTest {
    type Error = ConvertError;

    fn try_from(test: pb::ConnectionTest) -> Result<Self, Self::Error> {
        Ok(Self {
            node: test.node,
            at_ms: test.at_ms,
            hosts: each("hosts", test.hosts)?,
            rights: test
                .rights
                .into_iter()
                .map(|right| AccountPrivilege {
                    name: right.name,
                    granted: right.granted,
                    remark: right.remark,
                })
                .collect(),
        })
    }
}

impl From<HostTest> for pb::HostTest {
    fn from(host: HostTest) -> Self {
        Self {
            address: host.address,
            verdict: pb::Verdict::from(host.verdict).into(),
            version: host.version,
            encrypted: host.encrypted,
            took_ms: host.took_ms,
            fault: host.fault.map(Into::into),
        }
    }
}

impl TryFrom<pb::HostTest> for HostTest {
    type Error = ConvertError;

    fn try_from(host: pb::HostTest) -> Result<Self, Self::Error> {
        Ok(Self {
            address: host.address,
            verdict: enumerated::<pb::Verdict, _>("verdict", host.verdict)?,
            version: host.version,
            encrypted: host.encrypted,
            took_ms: host.took_ms,
            fault: optional("fault", host.fault)?,
        })
    }
}

impl From<Discovery> for pb::Discovery {
    fn from(found: Discovery) -> Self {
        Self {
            databases: found
                .databases
                .into_iter()
                .map(|row| pb::DatabaseRow {
                    name: row.name,
                    bytes: row.bytes,
                    may_connect: row.may_connect,
                })
                .collect(),
            database: found.database,
            tables: found.tables.into_iter().map(Into::into).collect(),
            topics: found.topics.into_iter().map(Into::into).collect(),
            truncated: found.truncated,
        }
    }
}

impl From<pb::Discovery> for Discovery {
    fn from(found: pb::Discovery) -> Self {
        Self {
            databases: found
                .databases
                .into_iter()
                .map(|row| DatabaseRow {
                    name: row.name,
                    bytes: row.bytes,
                    may_connect: row.may_connect,
                })
                .collect(),
            database: found.database,
            tables: found.tables.into_iter().map(Into::into).collect(),
            topics: found.topics.into_iter().map(Into::into).collect(),
            truncated: found.truncated,
        }
    }
}

impl From<ColumnRow> for pb::ColumnRow {
    fn from(ColumnRow { name, data_type, key }: ColumnRow) -> Self {
        Self { name, r#type: data_type, key }
    }
}

impl From<TableRow> for pb::TableRow {
    fn from(row: TableRow) -> Self {
        let TableRow { schema, name, key, identity, keyed, kind, bytes, rows, may_select } = row;
        Self { schema, name, key, identity, keyed, kind, bytes, rows, may_select }
    }
}

impl From<pb::TableRow> for TableRow {
    fn from(row: pb::TableRow) -> Self {
        let pb::TableRow { schema, name, key, identity, keyed, kind, bytes, rows, may_select } =
            row;
        Self { schema, name, key, identity, keyed, kind, bytes, rows, may_select }
    }
}

impl From<TopicRow> for pb::TopicRow {
    fn from(row: TopicRow) -> Self {
        Self {
            name: row.name,
            partitions: row.partitions,
            replicas: row.replicas,
            internal: row.internal,
            rights: row.rights.map(|operations| pb::Rights { operations }),
        }
    }
}

impl From<pb::TopicRow> for TopicRow {
    fn from(row: pb::TopicRow) -> Self {
        Self {
            name: row.name,
            partitions: row.partitions,
            replicas: row.replicas,
            internal: row.internal,
            rights: row.rights.map(|rights| rights.operations),
        }
    }
}
