//! The commands that find and end a hanging transaction: one that is open in a partition, although
//! its coordinator has completed it. No producer and no timeout ends such a transaction.

use tidewire_shared::Remedy;

/// The oldest open transaction of a partition.
#[derive(Clone, Copy, Debug)]
pub struct BlockingTransaction<'a> {
    /// The bootstrap addresses of the cluster.
    pub brokers: &'a str,
    /// The name of the topic.
    pub topic: &'a str,
    /// The partition of the topic.
    pub partition: u32,
    /// The offset of the transaction's first record.
    pub start_offset: i64,
}

impl BlockingTransaction<'_> {
    /// Returns the step that lists the transaction if it hangs. Kafka's tool would otherwise list
    /// it only after 15 minutes.
    #[must_use]
    pub fn find(&self, text: &str) -> Remedy {
        Remedy::run(text, format!("{} --max-transaction-timeout 1", self.command("find-hanging")))
    }

    /// Returns the step that aborts the transaction.
    #[must_use]
    pub fn abort(&self, text: &str) -> Remedy {
        Remedy::run(text, format!("{} --start-offset {}", self.command("abort"), self.start_offset))
    }

    fn command(&self, action: &str) -> String {
        let Self { brokers, topic, partition, .. } = self;
        format!(
            "kafka-transactions.sh --bootstrap-server {brokers} {action} --topic {topic} \
             --partition {partition}"
        )
    }
}
