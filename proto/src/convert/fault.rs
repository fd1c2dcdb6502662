//! The protobuf mapping of `Fault`.

use tidewire_shared::{Acknowledgement, Fault, FaultKind, Remedy};

use super::mapping::{map_message, map_value, non_empty};
use crate::task::v1 as pb;

map_message!(Fault => pb::Fault { kind, object, message where non_empty, remedy, acknowledgement, is_invalid_timestamp });
map_value!(Remedy => String, |remedy| remedy.text().to_owned(), |text, _| Some(Self::from_text(text)));
map_value!(FaultKind => String,
    |kind| <&str>::from(kind).to_owned(),
    |name, decoder| decoder.check(name.parse().map_err(|_| format!("unknown error kind `{name}`")))
);
map_value!(Option<Box<Acknowledgement>> => String,
    |acknowledgement| acknowledgement.map(|acknowledgement| acknowledgement.to_json()).unwrap_or_default(),
    |text, _| Some(Acknowledgement::from_json(&text).map(Box::new))
);
