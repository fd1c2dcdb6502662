//! Tests that domain types round-trip through protobuf and that errors name the invalid field.

mod arbitrary;

use proptest::prelude::*;
use prost::Message;
use tidewire_samples::arbitrary::spec;
use tidewire_shared::documents::spec::{
    DebeziumOptions, NamePattern, PostgresTask, TaskSpec, WalBudget,
};
use tidewire_shared::status::precheck::{PrecheckReport, Waiver};
use tidewire_shared::{
    Channel, Fault, KafkaPosition, PgPosition, PositionHint, ShardReport, TopicProblem,
};
use tonic::{Code, Status};

use super::{ConvertError, MessageDecoder, detail_of, invalid_spec, required, status};
use crate::admin::v1::{ErrorDetail, Problem};
use crate::alert::v1 as alert;
use crate::position::v1 as position;
use crate::task::v1 as task;

/// Encodes `value` to protobuf bytes and decodes it again.
fn round_trip<T, M>(value: T) -> Result<T, ConvertError>
where
    M: Message + Default + From<T>,
    T: TryFrom<M, Error = ConvertError>,
{
    let bytes = M::from(value).encode_to_vec();
    T::try_from(M::decode(bytes.as_slice()).expect("what was encoded decodes"))
}

proptest! {
    #[test]
    fn tasks_round_trip(spec in spec()) {
        prop_assert_eq!(round_trip::<TaskSpec, task::TaskSpec>(spec.clone()), Ok(spec));
    }

    #[test]
    fn decoding_does_not_validate_tasks(spec in arbitrary::inconsistent_task()) {
        prop_assert_eq!(round_trip::<PostgresTask, task::PostgresTask>(spec.clone()), Ok(spec));
    }

    #[test]
    fn reports_round_trip(report in arbitrary::report()) {
        prop_assert_eq!(round_trip::<ShardReport, task::ShardReport>(report.clone()), Ok(report));
    }

    #[test]
    fn faults_round_trip(fault in arbitrary::fault()) {
        prop_assert_eq!(round_trip::<Fault, task::Fault>(fault.clone()), Ok(fault));
    }

    #[test]
    fn prechecks_round_trip(report in arbitrary::precheck()) {
        prop_assert_eq!(
            round_trip::<PrecheckReport, task::PrecheckReport>(report.clone()),
            Ok(report)
        );
    }

    #[test]
    fn positions_round_trip(at in arbitrary::position()) {
        prop_assert_eq!(round_trip::<PgPosition, position::PgPosition>(at.clone()), Ok(at));
    }

    #[test]
    fn kafka_positions_round_trip(at in arbitrary::kafka_position()) {
        prop_assert_eq!(round_trip::<KafkaPosition, position::KafkaPosition>(at.clone()), Ok(at));
    }

    #[test]
    fn channels_round_trip(channel in arbitrary::channel()) {
        prop_assert_eq!(round_trip::<Channel, alert::Channel>(channel.clone()), Ok(channel));
    }

    #[test]
    fn hints_round_trip(hint in arbitrary::hint()) {
        prop_assert_eq!(round_trip::<PositionHint, position::PositionHint>(hint), Ok(hint));
    }

    #[test]
    fn corrupt_tasks_are_rejected_or_round_trip(
        spec in spec(),
        at in any::<prop::sample::Index>(),
        byte in any::<u8>(),
    ) {
        let mut bytes = task::TaskSpec::from(spec).encode_to_vec();
        let at = at.index(bytes.len());
        bytes[at] = byte;
        if let Ok(message) = task::TaskSpec::decode(bytes.as_slice())
            && let Ok(spec) = TaskSpec::try_from(message)
        {
            prop_assert_eq!(round_trip::<TaskSpec, task::TaskSpec>(spec.clone()), Ok(spec));
        }
    }
}

#[test]
fn every_undecodable_field_is_reported_by_path() {
    let mut message = task::PostgresTask::from(tidewire_samples::postgres_task());
    message.name = "Orders".into();
    message.key_change = 77;
    let schema = Some(NamePattern::Exact("public".into()).into());
    message.objects[0].patterns.push(task::TablePattern { schema, table: None });
    let source = message.source.as_mut().expect("source");
    source.password = Some(task::SecretRef { place: None });
    source.tls.as_mut().expect("tls").mode = 77;

    let first = required::<_, PostgresTask>("spec", Some(message.clone())).expect_err("invalid");
    assert_eq!(first.path, "spec.name");
    let mut decoder = MessageDecoder::default();
    assert!(decoder.field::<_, PostgresTask>("spec", message).is_some(), "can still be validated");
    let paths: Vec<_> = decoder.into_errors().into_iter().map(|error| error.path).collect();
    let expected = [
        "name",
        "source.password",
        "source.tls.mode",
        "objects[0].patterns[0].table",
        "key_change",
    ];
    assert_eq!(paths, expected.map(|path| format!("spec.{path}")));

    let error = |spec| required::<_, TaskSpec>("spec", spec).expect_err("empty").to_string();
    assert_eq!(error(None), "spec: is missing");
    let no_kind = error(Some(task::TaskSpec { kind: None }));
    assert_eq!(no_kind, "spec: needs one of postgres_to_kafka, kafka_to_kafka");
}

#[test]
fn constraints_and_required_enums_are_enforced() {
    fn error<M, T: TryFrom<M, Error = ConvertError>>(message: M) -> String {
        T::try_from(message).err().expect("invalid").to_string()
    }

    let problem = task::TopicProblem { topic: "orders".into(), ..Default::default() };
    assert_eq!(error::<_, TopicProblem>(problem.clone()), "fault: is missing");
    let fault = Some(task::Fault { kind: "Decode".into(), ..Default::default() });
    let problem = task::TopicProblem { fault, ..problem };
    assert_eq!(error::<_, TopicProblem>(problem), "fault.message: is empty");

    let hint = |offset, serial| position::PositionHint { offset, serial, ..Default::default() };
    assert_eq!(error::<_, PositionHint>(hint(-1, 1)), "offset: is negative");
    assert_eq!(error::<_, PositionHint>(hint(0, 0)), "serial: must be at least 1");

    let waiver = |kind| task::Waiver { kind, ..Default::default() };
    assert_eq!(error::<_, Waiver>(waiver(0)), "kind: is unspecified");
    assert_eq!(error::<_, Waiver>(waiver(77)), "kind: 77 is not supported in this version");
}

#[test]
fn wal_sizes_default_only_without_a_policy() {
    let sizes = |limit_bytes, at_limit: task::AtLimit| {
        let message = task::WalBudget { warn_bytes: 0, limit_bytes, at_limit: at_limit.into() };
        let budget = WalBudget::try_from(message).expect("decodes");
        (budget.warn.0, budget.limit.0)
    };
    assert_eq!(sizes(0, task::AtLimit::Unspecified), (10 << 30, 50 << 30));
    assert_eq!(sizes(500, task::AtLimit::Unspecified), (100, 500));
    assert_eq!(sizes(0, task::AtLimit::Alert), (0, 0));
    assert_eq!(sizes(0, task::AtLimit::DropSlot), (0, 0));
}

#[test]
fn debezium_flags_are_false_only_in_a_complete_message() {
    let complete = task::DebeziumOptions { tombstones: false, ..DebeziumOptions::default().into() };
    assert!(!DebeziumOptions::try_from(complete.clone()).expect("decodes").tombstones);
    let partial = task::DebeziumOptions { time: String::new(), ..complete };
    assert!(DebeziumOptions::try_from(partial.clone()).is_err());
    let explicit = task::DebeziumOptions { tombstones: true, ..partial };
    assert_eq!(explicit.try_into(), Ok(DebeziumOptions::default()));
}

#[test]
fn problems_beyond_the_header_limit_are_counted() {
    let long = "é".repeat(5_000);
    let problem = Problem { remedy: long.clone(), ..ConvertError::new(&long, &long).into() };
    let status = invalid_spec(vec![problem; 50]);
    let detail = detail_of(&status).expect("detail");
    assert_eq!((detail.problems.len(), detail.omitted_problems), (1, 49));
    assert!(status.message().ends_with("\nand at least 49 more"));
}

#[test]
fn a_status_carries_its_detail() {
    let detail = ErrorDetail {
        code: "not_found".into(),
        message: "there is no such task".into(),
        remedy: "see `tidewire task list`".into(),
        object: "task orders — naïve".into(),
        ..ErrorDetail::default()
    };
    let refused = status(Code::NotFound, &detail);
    assert_eq!(refused.message(), "task orders — naïve: there is no such task");
    assert_eq!(detail_of(&refused), Some(detail));
    assert_eq!(detail_of(&Status::unavailable("tcp connect error")), None);

    let invalid = Status::from(ConvertError::new("spec.name", "is empty"));
    assert_eq!(invalid.code(), Code::InvalidArgument);
    assert_eq!(detail_of(&invalid).expect("detail").object, "spec.name");
}
