//! The protobuf mapping of `Fault`.

use tidewire_shared::{Fault, FaultKind};

use super::mapping::{map_message, map_value, non_empty};
use crate::task::v1 as pb;

map_message!(Fault => pb::Fault { kind, object, message where non_empty, remedy });
map_value!(FaultKind => String,
    |kind| <&str>::from(kind).to_owned(),
    |name, decoder| decoder.check(name.parse().map_err(|_| format!("unknown error kind `{name}`")))
);
