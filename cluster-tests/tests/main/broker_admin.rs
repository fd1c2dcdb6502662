//! The operations on a broker that need librdkafka. They are not in the library, so that `cargo x`
//! starts without compiling it.

use tidewire_cluster_tests::prelude::Broker;
use tidewire_kafka::topics::{GroupOffset, KafkaAdmin};
use tidewire_kafka::{Idempotence, KafkaSettings, PlainProducer, ProducerHeaders, ProducerRecord};
use tidewire_testbed::wait;

pub(crate) trait BrokerAdmin {
    /// Commits an offset in partition 0 without joining the group, as Flink and the admin tools do.
    fn commit(&self, group: &str, topic: &str, offset: i64, metadata: &str);

    /// Writes values in batches of up to a megabyte, where the Java producer has 64 KiB.
    fn send_in_large_batches(&self, topic: &str, partition: u32, values: &[Vec<u8>]);

    /// Returns an admin client, for what the Java one does not offer.
    fn client(&self) -> KafkaAdmin;
}

impl BrokerAdmin for Broker {
    fn commit(&self, group: &str, topic: &str, offset: i64, metadata: &str) {
        let offsets = [GroupOffset {
            topic: topic.to_owned(),
            partition: 0,
            offset,
            metadata: metadata.to_owned(),
        }];
        wait::until("the offset is committed", || {
            Ok(self.client().alter_group_offsets(group, &offsets, wait::TIMEOUT).map(|()| true)?)
        })
        .unwrap();
    }

    fn send_in_large_batches(&self, topic: &str, partition: u32, values: &[Vec<u8>]) {
        let mut producer = PlainProducer::create(&settings(self), Idempotence::On).unwrap();
        let topic = producer.topic(topic, None);
        for value in values {
            let (value, headers) = (Some(value.as_slice()), ProducerHeaders::None);
            let record = ProducerRecord { partition, value, headers, ..ProducerRecord::default() };
            producer.send_record(topic, &record).unwrap();
        }
        producer.flush(wait::TIMEOUT, || Ok(())).unwrap();
    }

    fn client(&self) -> KafkaAdmin {
        KafkaAdmin::new(&settings(self)).unwrap()
    }
}

fn settings(broker: &Broker) -> KafkaSettings {
    KafkaSettings::for_inspection(&[broker.bootstrap()], &Default::default()).unwrap()
}
