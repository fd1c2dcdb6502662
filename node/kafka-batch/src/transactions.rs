//! Finds the producer of an open transaction. librdkafka lacks the two requests, which Kafka 3.0
//! has introduced.

use kafka_protocol::messages::describe_producers_request::TopicRequest;
use kafka_protocol::messages::{DescribeProducersRequest, ListTransactionsRequest};
use tidewire_delivery::hanging::{BlockingTransaction, TransactionOwner};
use tidewire_kafka::KafkaSettings;
use tidewire_shared::Fault;

use crate::LibrdkafkaFallback;
use crate::cluster::{AnyBrokerClient, topic_name};
use crate::connection::BrokerConnector;
use crate::io_thread::IoThread;

/// Returns the producer of a transaction, or `None` if the partition's leader does not list it.
///
/// # Errors
/// If a broker is unreachable or too old, or the login needs librdkafka.
pub fn transaction_owner(
    settings: &KafkaSettings,
    transaction: BlockingTransaction<'_>,
) -> Result<Option<TransactionOwner>, Fault> {
    let io = IoThread::start("transactions")?;
    io.handle.block_on(Box::pin(find_owner(settings, transaction)))
}

async fn find_owner(
    settings: &KafkaSettings,
    transaction: BlockingTransaction<'_>,
) -> Result<Option<TransactionOwner>, Fault> {
    let connector = BrokerConnector::for_admin(settings, &LibrdkafkaFallback::default())?;
    let name = topic_name(transaction.topic);
    let partition = transaction.partition.cast_signed();
    let metadata = AnyBrokerClient::new(&connector)?.metadata(vec![name.clone()]).await?;
    let leader = metadata
        .leader(&name, partition)
        .map_err(|error| error.fault_at(settings.side(), transaction.topic))?;

    let topic = TopicRequest::default().with_name(name).with_partition_indexes(vec![partition]);
    let request = DescribeProducersRequest::default().with_topics(vec![topic]);
    let mut connection = connector.open(&metadata.brokers[&leader.broker]).await?;
    let response = connection.call(&request, &[0]).await?;
    let partitions = response.topics.iter().flat_map(|topic| &topic.partitions);
    // The last stable offset is never below the log start offset, but a transaction can begin
    // there. A producer without a transaction has a negative offset.
    let Some(producer) = partitions
        .flat_map(|partition| &partition.active_producers)
        .filter(|producer| {
            (0..=transaction.start_offset).contains(&producer.current_txn_start_offset)
        })
        .min_by_key(|producer| producer.current_txn_start_offset)
    else {
        return Ok(None);
    };

    // Each broker lists only the transactions that it coordinates.
    let request = ListTransactionsRequest::default()
        .with_producer_id_filters(vec![producer.producer_id])
        .with_state_filters(vec!["Ongoing".into()]);
    let mut owner = TransactionOwner {
        producer_id: producer.producer_id.0,
        transactional_id: None,
        start_offset: producer.current_txn_start_offset,
    };
    for address in metadata.brokers.values() {
        let response = connector.open(address).await?.call(&request, &[0]).await?;
        if let Some(listed) = response.transaction_states.first() {
            owner.transactional_id = Some(listed.transactional_id.to_string());
            break;
        }
    }
    Ok(Some(owner))
}
