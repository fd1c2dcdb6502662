//! The work orders that a caller can wait for, each with its response and the feature that it
//! needs.

use tidewire_proto::compare::v1::CompareTaskResponse;
use tidewire_proto::connection::v1::{ConnectionTest, Discovery};
use tidewire_proto::consumer::v1::GetConsumerDefinitionsResponse;
use tidewire_proto::cutover::v1::TranslateOffsetsResponse;
use tidewire_proto::node::v1 as pb;
use tidewire_proto::node::v1::drill_order::Step;
use tidewire_proto::node::v1::work_done::Outcome;
use tidewire_proto::node::v1::work_order::Work;
use tidewire_proto::position::v1::{Backlog, SourceEnd};
use tidewire_proto::tail::v1::TailTaskResponse;
use tidewire_proto::task::v1 as wire;
use tidewire_proto::verify::v1::VerifyTaskResponse;
use tidewire_shared::version::Feature;
use tidewire_shared::{Connection, TaskSpec};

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
    pb::Recover: Work::Recover => Rewind(pb::RewindDone),
        needs |order| of_spec(&order.spec).max(Some(Feature::RECOVERY));
    pb::ReleaseSlot: Work::ReleaseSlot => CleanUp(pb::CleanUpDone),
        needs |order| of_spec(&order.spec).max(Some(Feature::RECOVERY));
    pb::CountBacklog: Work::CountBacklog => Backlog(Backlog),
        needs |order| of_spec(&order.spec).max(Some(Feature::BACKLOG));
    pb::ReadSourceEnd: Work::ReadSourceEnd => SourceEnd(SourceEnd),
        needs |order| of_spec(&order.spec).max(Some(Feature::READ_SOURCE_END));
    pb::Tail: Work::Tail => Tail(TailTaskResponse),
        needs |order| of_spec(&order.spec).max(Some(Feature::TAIL));
    pb::DefineConsumer: Work::DefineConsumer => Consumer(GetConsumerDefinitionsResponse),
        needs |order| of_spec(&order.spec).max(Some(Feature::CONSUMER));
    pb::Compare: Work::Compare => Compare(CompareTaskResponse),
        needs |order| of_spec(&order.spec).max(Some(Feature::COMPARE));
    // This order needs no feature: it never contacts Kafka, and the WAL budget must hold while a
    // task waits for an upgraded node.
    pb::WeighWal: Work::WeighWal => WalWeighed(pb::WalWeighed), needs |_| None;
    pb::Verify: Work::Verify => Verify(VerifyTaskResponse),
        needs |order| order.start.as_ref().and_then(of_verification).max(Some(Feature::VERIFY));
    pb::Cutover: Work::Cutover => Cutover(pb::CutoverFacts),
        needs |order| of_copy(&order.task).max(Some(of_cutover(order)));
    pb::Translate: Work::Translate => Translate(TranslateOffsetsResponse),
        needs |order| of_copy(&order.task).max(Some(Feature::TRANSLATE));
    pb::Failback: Work::Failback => Failback(pb::FailbackDone),
        needs |_| Some(Feature::OFFSET_MAPS);
    pb::DrillOrder: Work::Drill => Drill(pb::DrillStepDone), needs |order| match order.step {
        Some(Step::Isolate(_) | Step::EndIsolation(_)) => Some(Feature::ISOLATE_DRILL),
        _ => Some(Feature::DRILLS),
    };
    TestConnection: |order| Work::Test(order.0) => Tested(ConnectionTest),
        needs |order| of_connection(&order.0);
    DiscoveryOrder: |order| Work::Discover(order.0) => Discovered(Discovery),
        needs |order| of_connection(&order.0);
    DiscoverColumns: |order| Work::Discover(order.0) => Columns(pb::DiscoveredColumns),
        needs |order| of_connection(&order.0);
}

fn of_spec(spec: &Option<wire::TaskSpec>) -> Option<Feature> {
    TaskSpec::try_from(spec.clone()?).ok()?.newest_feature()
}

fn of_verification(start: &pb::VerifyStart) -> Option<Feature> {
    of_spec(&start.spec).max(start.is_scheduled.then_some(Feature::COPY_VERDICTS))
}

fn of_cutover(order: &pb::Cutover) -> Feature {
    if order.is_survey { Feature::COPY_GROUPS } else { Feature::OFFSET_MAPS }
}

fn of_copy(task: &Option<pb::CopyTask>) -> Option<Feature> {
    of_spec(&task.as_ref()?.spec)
}

fn of_connection(order: &pb::ConnectionWork) -> Option<Feature> {
    Connection::try_from(order.connection.clone()?).ok()?.newest_feature()
}

#[cfg(test)]
mod tests {
    use tidewire_document::Document;

    use super::*;

    const TASK: &str = "
apiVersion: tidewire/v1
kind: postgres_to_kafka
name: orders
source: {hosts: ['db:5432'], database: shop, user: app}
target:
  brokers: ['kafka:9092']
  security: {protocol: ssl, ca: {file: /ca.pem}, skipHostnameVerification: true}
objects: [{tables: [public.orders], topic: orders}]
";

    #[test]
    fn orders_require_only_the_features_that_they_use() {
        let spec = Some(wire::TaskSpec::from(Document::parse(TASK).unwrap().spec));
        let precheck = pb::Precheck { spec: spec.clone(), ..Default::default() };
        assert_eq!(precheck.feature(), Some(Feature::SKIP_HOSTNAME_VERIFICATION));
        assert_eq!(pb::WeighWal { spec, ..Default::default() }.feature(), None);
        assert_eq!(pb::Tail::default().feature(), Some(Feature::TAIL));
        let survey = pb::Cutover { is_survey: true, ..Default::default() };
        assert_eq!(survey.feature(), Some(Feature::COPY_GROUPS));
    }
}
