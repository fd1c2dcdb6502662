//! Short descriptions of a task's source and target. They have no user and no secret.

use super::TaskSpec;
use crate::id::ConnectionName;

impl TaskSpec {
    /// Describes the source, such as `db1:5432/shop` or `connection main, database shop`.
    #[must_use]
    pub fn describe_source(&self) -> String {
        match self {
            Self::PostgresToKafka(task) => {
                describe(self.source_connection(), &task.source.hosts, &task.source.database)
            }
            Self::KafkaToKafka(task) => {
                describe(self.source_connection(), &task.source.brokers, "")
            }
        }
    }

    /// Describes the target, such as `kafka1:9092 and 2 more`.
    #[must_use]
    pub fn describe_target(&self) -> String {
        describe(self.target().connection.as_ref(), &self.target().brokers, "")
    }
}

/// `database` is empty for Kafka, and if the connection supplies it.
fn describe(connection: Option<&ConnectionName>, addresses: &[String], database: &str) -> String {
    let first = addresses.first().map_or("", String::as_str);
    let place = match (connection, database) {
        (Some(name), "") => format!("connection {name}"),
        (Some(name), _) => format!("connection {name}, database {database}"),
        (None, "") => first.to_owned(),
        (None, _) => format!("{first}/{database}"),
    };
    match addresses.len() {
        0 | 1 => place,
        count => format!("{place} and {} more", count - 1),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endpoint_is_its_connection_or_its_first_address() {
        let name: ConnectionName = "main".parse().unwrap();
        assert_eq!(describe(Some(&name), &[], ""), "connection main");
        assert_eq!(describe(Some(&name), &[], "shop"), "connection main, database shop");

        let addresses = ["a:1", "b:1", "c:1"].map(str::to_owned);
        assert_eq!(describe(None, &addresses[..1], "shop"), "a:1/shop");
        assert_eq!(describe(None, &addresses, ""), "a:1 and 2 more");
    }
}
