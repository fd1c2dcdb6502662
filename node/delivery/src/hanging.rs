//! The commands that end a transaction which holds back a partition's consumers.
//!
//! A *hanging* transaction is open in a partition, although its coordinator has completed it. No
//! producer and no timeout ends such a transaction.

use tidewire_shared::errors::remedy::shell_word;
use tidewire_shared::{Fault, FaultKind, Problem, ProblemKind, Remedy};

/// The producer of an open transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TransactionOwner {
    /// The ID that the brokers have given the producer.
    pub producer_id: i64,
    /// Its `transactional.id`, if a coordinator has an open transaction for it and lists that.
    pub transactional_id: Option<String>,
    /// The offset of the transaction's first record. It is below the last stable offset if that
    /// record has been deleted.
    pub start_offset: i64,
}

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
    /// Returns the problem of a transaction in a target topic. `owner` is `None` if the brokers do
    /// not say whose transaction it is.
    #[must_use]
    pub fn problem(&self, owner: Option<&TransactionOwner>) -> Problem {
        let Self { brokers, topic, partition, .. } = self;
        let start_offset = owner.map_or(self.start_offset, |owner| owner.start_offset);
        let if_hanging = self.find("check whether the transaction hangs").then(
            Self { start_offset, ..*self }.abort("only if it is listed as hanging, abort it"),
        );
        let (producer, abort) = match owner {
            Some(TransactionOwner { producer_id, transactional_id: Some(id), .. }) => {
                let command = format!(
                    "kafka-transactions.sh --bootstrap-server {brokers} forceTerminateTransaction \
                     --transactionalId {}",
                    shell_word(id)
                );
                (
                    format!("producer {producer_id} (transactional.id {})", id.escape_debug()),
                    Remedy::run("abort it with the tools of Kafka 4.1 or later", command),
                )
            }
            Some(TransactionOwner { producer_id, .. }) => {
                (format!("producer {producer_id}"), if_hanging)
            }
            None => {
                let find = Remedy::run("find the producer", self.command("describe-producers"));
                ("another producer".to_owned(), find.then(if_hanging))
            }
        };

        let message = format!(
            "has an open transaction of {producer} at offset {start_offset}, so read_committed \
             consumers get no later record"
        );
        let object = format!("target topic {topic}, partition {partition}");
        let remedy = Remedy::from("make the producer commit or abort").or(abort);
        let fault = Fault::new(FaultKind::TargetBusy, object, message).remedy(remedy);
        Problem::new(ProblemKind::PartlyBlocked, fault)
    }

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
