//! ACL synchronization from source topics to target topics.

use tidewire_cluster_tests::copy::CopyFixture;
use tidewire_testbed::cluster::ClusterOptions;
use tidewire_testbed::servers::{Kafka, KafkaOptions};

use crate::copy_options::until;

#[test]
#[ignore = "long"]
fn syncs_read_acls_and_grants_write_only_to_task() {
    let guarded = || Kafka::start(KafkaOptions::with_anonymous_superuser()).unwrap();
    let fixture = CopyFixture::between(guarded(), guarded(), ClusterOptions::default()).unwrap();
    for topic in ["orders", "__kept_by_a_tool"] {
        fixture.source.create_topic(topic, 1, &[]).unwrap();
    }
    for (principal, operation) in [("User:ann", "READ"), ("User:ann", "WRITE"), ("User:bob", "ALL")]
    {
        fixture.source.allow(principal, operation, "orders").unwrap();
    }
    fixture.copy("syncAcls: true\ntopics: [{all: true, rename: \"dr.{topic}\"}]").unwrap();
    until("the ACLs are synchronized", || fixture.target.acls("dr.orders").unwrap().len() == 3);
    let expected = ["User:ANONYMOUS ALL", "User:ann READ", "User:bob READ"];
    assert_eq!(
        fixture.target.acls("dr.orders").unwrap(),
        expected,
        "the task's own ACL sorts first"
    );
    let mut copies = fixture.target.topics().unwrap();
    copies.retain(|topic| topic.starts_with("dr."));
    assert_eq!(
        copies,
        ["dr.orders"],
        "topics that start with __ are copied only when named explicitly"
    );
}
