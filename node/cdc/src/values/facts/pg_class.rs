//! The one-letter codes with which `pg_class` describes a relation.

/// `pg_class.relkind`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RelationKind {
    /// An ordinary table, or a partition that holds rows.
    Table,
    /// A table whose rows are in its partitions.
    Partitioned,
    /// An ordinary table whose rows TimescaleDB stores in chunks. Only with `source.hypertables`.
    Hypertable,
    /// A foreign table.
    Foreign,
    /// Anything else, such as a view or a sequence, with its code.
    Other(char),
}

impl RelationKind {
    /// Whether its rows are stored in other tables.
    #[must_use]
    pub fn has_partitions(self) -> bool {
        matches!(self, Self::Partitioned | Self::Hypertable)
    }
}

impl From<char> for RelationKind {
    fn from(code: char) -> Self {
        match code {
            'r' => Self::Table,
            'p' => Self::Partitioned,
            'f' => Self::Foreign,
            other => Self::Other(other),
        }
    }
}

/// `pg_class.relreplident`: which old values an update or a delete writes to the WAL.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplicaIdentity {
    /// Those of the primary key, if there is one.
    Default,
    /// None.
    Nothing,
    /// All.
    Full,
    /// Those of a chosen unique index.
    Index,
    /// A code that PostgreSQL does not define. It is treated like [`Self::Nothing`].
    Other(char),
}

impl From<char> for ReplicaIdentity {
    fn from(code: char) -> Self {
        match code {
            'd' => Self::Default,
            'n' => Self::Nothing,
            'f' => Self::Full,
            'i' => Self::Index,
            other => Self::Other(other),
        }
    }
}

impl From<ReplicaIdentity> for char {
    fn from(identity: ReplicaIdentity) -> Self {
        match identity {
            ReplicaIdentity::Default => 'd',
            ReplicaIdentity::Nothing => 'n',
            ReplicaIdentity::Full => 'f',
            ReplicaIdentity::Index => 'i',
            ReplicaIdentity::Other(code) => code,
        }
    }
}
