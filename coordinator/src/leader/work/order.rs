//! The work orders that a caller can wait for, each with its response and the feature that it
//! needs.

use tidewire_proto::compare::v1::CompareTaskResponse;
use tidewire_proto::connection::v1::{ConnectionTest, Discovery};
use tidewire_proto::consumer::v1::GetConsumerDefinitionsResponse;
use tidewire_proto::cutover::v1::TranslateOffsetsResponse;
use tidewire_proto::node::v1 as pb;
use tidewire_proto::node::v1::work_done::Outcome;
use tidewire_proto::node::v1::work_order::Work;
use tidewire_proto::position::v1::{Backlog, SourceEnd};
use tidewire_proto::tail::v1::TailTaskResponse;
use tidewire_proto::task::v1 as wire;
use tidewire_proto::verify::v1::VerifyTaskResponse;
use tidewire_shared::TaskSpec;
use tidewire_shared::version::Feature;

/// A request to a node that has one type of response.
pub(crate) trait TypedOrder {
    /// What the node returns if the work succeeds.
    type Response;

    /// Returns the newest feature that a node must support to run the order.
    fn feature(&self) -> Option<Feature>;

    /// Wraps the order for the work stream.
    fn into_work(self) -> Work;

    /// Extracts this order's response. Returns `None` if the outcome belongs to another type of
    /// order.
    fn response(outcome: Outcome) -> Option<Self::Response>;
}

/// Tests every host of a connection.
pub(crate) struct TestConnection(pub(crate) pb::ConnectionWork);

/// Lists the tables or topics of a connection.
pub(crate) struct DiscoveryOrder(pub(crate) pb::ConnectionWork);

/// Lists the columns of the table that the order names.
pub(crate) struct DiscoverColumns(pub(crate) pb::ConnectionWork);

/// Implements [`TypedOrder`] for entries of the form `order: work => outcome(response), needs
/// feature;`.
macro_rules! orders {
    ($($order:ty: $work:expr => $outcome:ident($response:ty), needs $feature:expr;)+) => {$(
        impl TypedOrder for $order {
            type Response = $response;

            fn feature(&self) -> Option<Feature> {
                let feature: fn(&Self) -> Option<Feature> = $feature;
                feature(self)
            }

            fn into_work(self) -> Work {
                let work: fn(Self) -> Work = $work;
                work(self)
            }

            fn response(outcome: Outcome) -> Option<$response> {
                if let Outcome::$outcome(response) = outcome { Some(response) } else { None }
            }
        }
    )+};
}

orders! {
    pb::Precheck: Work::Precheck => Precheck(wire::PrecheckReport),
        needs |order| of_spec(&order.spec);
    pb::RewindLog: Work::RewindLog => Rewind(pb::RewindDone), needs |order| of_spec(&order.spec);
    pb::RewindCopy: Work::RewindCopy => Rewind(pb::RewindDone), needs |order| of_spec(&order.spec);
    pb::Recover: Work::Recover => Rewind(pb::RewindDone), needs |order| of_spec(&order.spec);
    pb::ReleaseSlot: Work::ReleaseSlot => CleanUp(pb::CleanUpDone),
        needs |order| of_spec(&order.spec);
    pb::CountBacklog: Work::CountBacklog => Backlog(Backlog), needs |order| of_spec(&order.spec);
    pb::ReadSourceEnd: Work::ReadSourceEnd => SourceEnd(SourceEnd),
        needs |order| of_spec(&order.spec);
    pb::Tail: Work::Tail => Tail(TailTaskResponse), needs |order| of_spec(&order.spec);
    pb::DefineConsumer: Work::DefineConsumer => Consumer(GetConsumerDefinitionsResponse),
        needs |order| of_spec(&order.spec);
    pb::Compare: Work::Compare => Compare(CompareTaskResponse), needs |order| of_spec(&order.spec);
    // This order needs no feature: it never contacts Kafka, and the WAL budget must hold while a
    // task waits for an upgraded node.
    pb::WeighWal: Work::WeighWal => WalWeighed(pb::WalWeighed), needs |_| None;
    pb::Verify: Work::Verify => Verify(VerifyTaskResponse),
        needs |order| of_spec(&order.start.as_ref()?.spec);
    pb::Cutover: Work::Cutover => Cutover(pb::CutoverFacts),
        needs |order| of_spec(&order.task.as_ref()?.spec);
    pb::Translate: Work::Translate => Translate(TranslateOffsetsResponse),
        needs |order| of_spec(&order.task.as_ref()?.spec);
    pb::ReadStoredTables: Work::ReadStoredTables => StoredTables(pb::StoredTables),
        needs |order| of_spec(&order.spec).max(Some(Feature::STORED_TABLES));
    pb::Failback: Work::Failback => Failback(pb::FailbackDone), needs |_| None;
    pb::DrillOrder: Work::Drill => Drill(pb::DrillStepDone), needs |_| None;
    TestConnection: |order| Work::Test(order.0) => Tested(ConnectionTest), needs |_| None;
    DiscoveryOrder: |order| Work::Discover(order.0) => Discovered(Discovery), needs |_| None;
    DiscoverColumns: |order| Work::Discover(order.0) => Columns(pb::DiscoveredColumns),
        needs |_| None;
}

fn of_spec(spec: &Option<wire::TaskSpec>) -> Option<Feature> {
    TaskSpec::try_from(spec.clone()?).ok()?.newest_feature()
}

#[cfg(test)]
mod tests {
    use tidewire_document::Document;

    use super::*;

    const TASK: &str = "
apiVersion: tidewire/v1
kind: postgres_to_kafka
name: orders
source: {hosts: ['db:5432'], database: shop, user: app, filterOn: server}
target: {brokers: ['kafka:9092']}
objects: [{tables: [public.orders], topic: orders}]
";

    #[test]
    fn orders_require_only_the_features_that_they_use() {
        let spec = Some(wire::TaskSpec::from(Document::parse(TASK).unwrap().spec));
        let precheck = pb::Precheck { spec: spec.clone(), ..Default::default() };
        assert_eq!(precheck.feature(), Some(Feature::FILTER_ON));
        assert_eq!(pb::WeighWal { spec, ..Default::default() }.feature(), None);
        assert_eq!(pb::Tail::default().feature(), None);
    }
}
