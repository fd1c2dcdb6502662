//! Divides a change of many topics into requests that the controller accepts.

use std::ops::Range;

use crate::ffi::NewTopic;

/// The most topics in one request. It is small because the controller needs time for each topic.
pub(super) const TOPICS_PER_REQUEST: usize = 100;
/// The most metadata records that a KRaft controller writes for one request. It refuses a request
/// that needs more, for all of its topics.
const RECORDS_PER_REQUEST: usize = 10_000;

/// Returns the number of metadata records that create a topic: one for the topic, and one for each
/// partition and setting.
pub(super) fn creation_records(topic: &NewTopic, default_partitions: u32) -> usize {
    let partitions = if topic.partitions == 0 { default_partitions } else { topic.partitions };
    1 + partitions as usize + topic.configs.len()
}

/// Returns the indexes of the topics in each request, given the metadata records of each topic. A
/// topic that exceeds the limit by itself gets its own request, so that the others do not fail.
pub(super) fn requests(records: impl IntoIterator<Item = usize>) -> Vec<Range<usize>> {
    let mut requests: Vec<Range<usize>> = Vec::new();
    let mut total = 0;
    for (index, records) in records.into_iter().enumerate() {
        total += records;
        match requests.last_mut() {
            Some(last) if last.len() < TOPICS_PER_REQUEST && total <= RECORDS_PER_REQUEST => {
                last.end += 1;
            }
            _ => {
                requests.push(index..index + 1);
                total = records;
            }
        }
    }
    requests
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::topics::NewTopicConfigs;

    #[test]
    fn request_is_limited_by_its_topics_and_by_its_records() {
        assert!(requests([]).is_empty());
        assert_eq!(requests([3; 250]), [0..100, 100..200, 200..250]);
        assert_eq!(requests([130; 99]), [0..76, 76..99]);
        assert_eq!(requests([5_000, 5_000, 1]), [0..2, 2..3]);
    }

    #[test]
    fn topic_above_the_limit_has_its_own_request() {
        assert_eq!(requests([1, 10_001, 1]), [0..1, 1..2, 2..3]);
    }

    #[test]
    fn topic_takes_a_record_for_itself_and_for_each_partition_and_setting() {
        let topic = |partitions| NewTopic {
            name: "orders".to_owned(),
            partitions,
            replicas: None,
            configs: NewTopicConfigs::default(),
        };
        assert_eq!(creation_records(&topic(128), 6), 130);
        assert_eq!(creation_records(&topic(0), 6), 8);
    }
}
