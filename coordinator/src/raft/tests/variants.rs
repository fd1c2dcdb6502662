//! Pins the variants of stored enums, including those that no fixture happens to contain.
//!
//! bincode stores the index of a variant and JSON stores its name, so variants are only appended.

use std::collections::BTreeMap;

use serde::de::DeserializeOwned;
use serde::de::value::StrDeserializer;
use tidewire_coordinator_core as control;
use tidewire_shared as shared;
use tidewire_shared::documents::{channel, connection, spec};
use tidewire_shared::errors::acknowledgement;
use tidewire_shared::status::precheck;

use super::fixtures::{RELEASES, fixture};

/// A deserialization error that captures the variant names that serde expected.
#[derive(Debug, thiserror::Error)]
#[error("expected one of {0:?}")]
struct UnknownVariant(&'static [&'static str]);

impl serde::de::Error for UnknownVariant {
    fn custom<T: std::fmt::Display>(message: T) -> Self {
        panic!("not an externally tagged enum: {message}")
    }

    fn unknown_variant(_: &str, expected: &'static [&'static str]) -> Self {
        Self(expected)
    }
}

/// The serialized names of an enum's variants, in declaration order.
pub(super) fn variants<T: DeserializeOwned>() -> &'static [&'static str] {
    let result = T::deserialize(StrDeserializer::<UnknownVariant>::new(""));
    result.err().expect("no variant has an empty name").0
}

/// Types under the names that the fixtures have for them. A type's name is not stored.
mod renamed {
    pub(super) use tidewire_coordinator_core::CommandOutcome as Outcome;
    pub(super) use tidewire_coordinator_core::state::drill::DrillVictim as Victim;
    pub(super) use tidewire_coordinator_core::state::token::TokenRole as Role;
}

macro_rules! variants_by_name {
    ($($module:ident::{$($name:ident),+}),+) => {
        BTreeMap::from([$($((stringify!($name), variants::<$module::$name>())),+),+])
    };
}

#[test]
fn variants_of_stored_enums_are_only_appended() {
    use control::state::task::history;
    use control::state::{alert, revocation, token};
    use shared::status::drill;
    let current = variants_by_name! {
        control::{
            PrecheckState, CommandKind, DrainCause, TaskAction, RejectionCode, RevisionVerdict
        },
        acknowledgement::{Acknowledgement, EntryChange, EntryKind, RestoreConflict},
        history::{TaskEvent},
        alert::{ResolveReason, MessageKind, PushStatus, TransitionKind},
        drill::{DrillFault},
        revocation::{MemberName},
        token::{TokenCommand},
        renamed::{Outcome, Role, Victim},
        shared::{Desired, DrillStage, FaultKind, Health, Phase, SecretRef, TaskSpec, TopicHold, VerdictKind},
        precheck::{CheckResult, WaiverKind},
        channel::{MailSecurity, Shape, ChannelTransport},
        connection::{Endpoint},
        spec::{
            AtLimit, BadCopyRecord, BadRecord, BinaryMode, CatchUpMode, Compression, DecimalMode, Delivery, ExistingData,
            FilterOn, Flavor, FormatKind, HeartbeatMode, HstoreMode, IntervalMode, KafkaStart, KeyChange, LsnMode,
            Managed, NamePattern, OnSlotLoss, PartitionPolicy, ReadFrom, RecordKey, SaslMechanism, SecurityProtocol,
            Shards, SlotFailover, SnapshotMarker, SnapshotMethod, SnapshotMode, StartAt, TimeMode, TimestampUnit,
            TlsMode, TopicChange, UnchangedValues
        }
    };
    for release in RELEASES {
        let lines = current.iter().map(|(name, all)| format!("{name}: {}\n", all.join(" ")));
        let pinned = fixture(release, "variants.txt", || lines.collect::<String>().into_bytes());
        for line in String::from_utf8(pinned).expect("UTF-8").lines() {
            let (name, released) = line.split_once(": ").expect("name: variants");
            let (now, released) = (current[name], released.split(' ').collect::<Vec<_>>());
            assert!(now.starts_with(&released), "{name} was {released:?}, and is now {now:?}");
        }
    }
}
