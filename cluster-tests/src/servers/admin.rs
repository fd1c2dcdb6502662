//! The operations on a broker that need librdkafka.

use tidewire_kafka::Settings;
use tidewire_kafka::topics::{GroupOffset, Topics};
use tidewire_testbed::wait;

use super::Broker;

impl Broker {
    /// Commits an offset in partition 0 without joining the group, as Flink and the admin tools do.
    pub fn commit(&self, group: &str, topic: &str, offset: i64, metadata: &str) {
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

    /// Returns an admin client, for what the Java one does not offer.
    #[must_use]
    pub fn client(&self) -> Topics {
        Topics::new(&Settings::for_inspection(&[self.bootstrap()], &Default::default()).unwrap())
            .unwrap()
    }
}
