//! Derives both directions of a protobuf conversion from one list of fields.
//!
//! Decoding rejects only what the domain type cannot represent, such as a malformed name. It
//! records the error and uses a fallback value where it can, so that the admin API can validate the
//! rest of a spec and report all problems at once.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::str::FromStr;

use tidewire_shared::id::InvalidName;
use tidewire_shared::{Lsn, TableOid, Xid};

use super::ConvertError;

/// Maximum number of errors kept for one message, which bounds the memory that decoding it can
/// take.
const ERRORS_MAX: usize = 100;

/// A domain type that is sent as the protobuf message or field type `W`.
pub trait Mapped<W>: Sized {
    /// Converts to protobuf.
    fn encode(self) -> W;

    /// Converts from protobuf. After reporting an error, returns a fallback value if there is one.
    fn decode(wire: W, decoder: &mut MessageDecoder) -> Option<Self>;
}

/// Collects the errors of one message.
#[derive(Debug, Default)]
pub struct MessageDecoder {
    errors: Vec<ConvertError>,
}

impl MessageDecoder {
    /// Decodes the field `name`. After an error, the result may contain fallback values, and must
    /// be used only to find further errors.
    pub fn field<W, T: Mapped<W>>(&mut self, name: impl Display, wire: W) -> Option<T> {
        let earlier = self.errors.len();
        let value = T::decode(wire, self);
        self.locate_errors(earlier, &name);
        value
    }

    /// Adds a field's name to the paths of the errors from index `first` on.
    fn locate_errors(&mut self, first: usize, name: &dyn Display) {
        for error in self.errors.split_off(first) {
            self.errors.push(error.within(&name.to_string()));
        }
    }

    /// Returns the errors in field order.
    #[must_use]
    pub fn into_errors(self) -> Vec<ConvertError> {
        self.errors
    }

    /// Records an error in the field that is being decoded.
    pub(super) fn report(&mut self, problem: impl Display) {
        if self.errors.len() < ERRORS_MAX {
            self.errors.push(ConvertError::new("", problem));
        }
    }

    /// Returns the value, or records the error.
    pub(super) fn check<T>(&mut self, result: Result<T, impl Display>) -> Option<T> {
        result.map_err(|problem| self.report(problem)).ok()
    }

    /// Records an error in the field `name` if it violates a constraint.
    pub(super) fn constrain(&mut self, name: &str, constraint: Result<(), &str>) {
        if let Err(problem) = constraint
            && self.errors.len() < ERRORS_MAX
        {
            self.errors.push(ConvertError::new(name, problem));
        }
    }

    /// Parses a name. Each invalid name gets a different fallback, so that validation does not
    /// report the fallbacks as duplicates.
    pub(super) fn name<T: FromStr<Err = InvalidName>>(&mut self, text: &str) -> Option<T> {
        let name = self.check(text.parse().map_err(|InvalidName { what, rule, .. }| match text {
            "" => "is missing".to_owned(),
            // The text is not quoted, because it may be a misplaced password or connection string.
            _ => format!("is not a valid {what}: {rule}"),
        }));
        name.or_else(|| format!("invalid-{}", self.errors.len()).parse().ok())
    }
}

/// Decodes a message, or returns its first error.
pub(super) fn decode_strictly<W, T: Mapped<W>>(wire: W) -> Result<T, ConvertError> {
    let mut decoder = MessageDecoder::default();
    let value = T::decode(wire, &mut decoder);
    match decoder.errors.into_iter().next() {
        Some(error) => Err(error),
        None => value.ok_or_else(|| ConvertError::new("", "is invalid")),
    }
}

/// Whether a field is absent, zero or empty.
pub(super) fn is_omitted<W: Default + PartialEq>(wire: &W) -> bool {
    *wire == W::default()
}

// Constraints for the `where` clause of `map_message`.

pub(super) fn present<W>(message: &Option<W>) -> Result<(), &'static str> {
    if message.is_some() { Ok(()) } else { Err("is missing") }
}

pub(super) fn non_empty(text: &str) -> Result<(), &'static str> {
    if text.is_empty() { Err("is empty") } else { Ok(()) }
}

pub(super) fn non_zero(number: &u64) -> Result<(), &'static str> {
    if *number == 0 { Err("must be at least 1") } else { Ok(()) }
}

pub(super) fn non_negative(number: &i64) -> Result<(), &'static str> {
    if *number < 0 { Err("is negative") } else { Ok(()) }
}

/// Maps types to a wire type with an encoding and a decoding expression.
macro_rules! map_value {
    ($($domain:ty),+ => $wire:ty,
     |$value:ident| $encode:expr,
     |$input:ident, $decoder:pat_param| $decode:expr) => {$(
        impl $crate::convert::Mapped<$wire> for $domain {
            fn encode(self) -> $wire {
                let $value = self;
                $encode
            }

            fn decode($input: $wire, $decoder: &mut $crate::convert::MessageDecoder) -> Option<Self> {
                $decode
            }
        }
    )+};
}

/// Maps enums with the same variants. `Unspecified` decodes to the domain type's default, or is an
/// error if the enum is `required`.
macro_rules! map_enum {
    (required $domain:ty => $wire:ty, [$first:ident $(, $rest:ident)*]) => {
        map_enum!(@impl $domain, $wire, [$first $(, $rest)*],
            Err("is unspecified".to_owned()), Self::$first);
    };
    (@impl $domain:ty, $wire:ty, [$($variant:ident),+], $unspecified:expr, $fallback:expr) => {
        impl From<$domain> for $wire {
            fn from(value: $domain) -> Self {
                match value {
                    $(<$domain>::$variant => Self::$variant),+
                }
            }
        }

        $crate::convert::mapping::map_value!($domain => i32,
            |value| <$wire>::from(value).into(),
            |number, decoder| {
                let value = match <$wire>::try_from(number) {
                    $(Ok(<$wire>::$variant) => Ok(Self::$variant),)+
                    Ok(<$wire>::Unspecified) => $unspecified,
                    Err(_) => Err(format!("{number} is not supported in this version")),
                };
                Some(decoder.check(value).unwrap_or($fallback))
            }
        );
    };
    ($domain:ty => $wire:ty, $variants:tt) => {
        map_enum!(@impl $domain, $wire, $variants, Ok(Self::default()), Self::default());
    };
}

/// Maps an enum to a `oneof`, whose entries are `Variant as WireVariant = "field_name"`.
macro_rules! map_oneof {
    ($domain:ty => $wire:ty, [$($variant:ident as $case:ident = $name:literal),+]) => {
        impl $crate::convert::Mapped<Option<$wire>> for $domain {
            fn encode(self) -> Option<$wire> {
                Some(match self {
                    $(Self::$variant(value) => <$wire>::$case(value.encode())),+
                })
            }

            fn decode(wire: Option<$wire>, decoder: &mut $crate::convert::MessageDecoder) -> Option<Self> {
                type Wire = $wire;
                match wire {
                    $(Some(Wire::$case(value)) => decoder.field($name, value).map(Self::$variant),)+
                    None => decoder.check(Err(format!("needs one of {}", [$($name),+].join(", ")))),
                }
            }
        }
    };
}

/// Maps a struct to a message. Fails to compile unless every field of both is listed.
///
/// - `field as wire_field` is for a field with another name in protobuf.
/// - `field where constraint` rejects values that the domain type could hold but does not allow.
/// - `field = value` gives the value of an omitted field.
/// - `shape { … }` places the listed fields in a struct that nests some of them.
/// - `prepare function` adjusts or checks the message before it is decoded.
macro_rules! map_message {
    ($domain:ty => $wire:ty
     { $($field:ident $(as $name:ident)? $(where $check:ident)? $(= $default:expr)?),+ $(,)? }
     $(prepare $prepare:ident)?) => {
        map_message!($domain => $wire { $($field $(as $name)? $(where $check)? $(= $default)?),+ }
            shape { $($field),+ } $(prepare $prepare)?);
    };
    ($domain:ty => $wire:ty
     { $($field:ident $(as $name:ident)? $(where $check:ident)? $(= $default:expr)?),+ $(,)? }
     shape $shape:tt $(prepare $prepare:ident)?) => {
        // The first name in the brackets is the protobuf one.
        map_message!(@impl $domain, $wire, $shape, [$($prepare)?]
            $($field [$($name)? $field] [$($check)?] [$($default)?])+);
    };
    (@impl $domain:ty, $wire:ty, $shape:tt, [$($prepare:ident)?]
     $($field:ident [$name:ident $($_field:ident)?] [$($check:ident)?] [$($default:expr)?])+) => {
        impl $crate::convert::Mapped<$wire> for $domain {
            fn encode(self) -> $wire {
                type Wire = $wire;
                let Self $shape = self;
                Wire { $($name: $field.encode()),+ }
            }

            fn decode(wire: $wire, decoder: &mut $crate::convert::MessageDecoder) -> Option<Self> {
                $(let wire = $prepare(wire, decoder);)?
                $(let $field = $(if $crate::convert::mapping::is_omitted(&wire.$name) {
                    Some($default)
                } else)? {
                    $(decoder.constrain(stringify!($name), $check(&wire.$name));)?
                    decoder.field(stringify!($name), wire.$name)
                };)+
                $(let $field = $field?;)+
                Some(Self $shape)
            }
        }
        $crate::convert::mapping::message_conversions!($domain => $wire);
    };
}

/// Implements `From` and `TryFrom` for a mapped message, and decodes an absent one as if it were
/// empty.
macro_rules! message_conversions {
    ($domain:ty => $wire:ty) => {
        $crate::convert::mapping::map_value!($domain => Option<$wire>,
            |value| Some(value.into()),
            |wire, decoder| Self::decode(wire.unwrap_or_default(), decoder)
        );

        impl From<$domain> for $wire {
            fn from(value: $domain) -> Self {
                $crate::convert::Mapped::encode(value)
            }
        }

        impl TryFrom<$wire> for $domain {
            type Error = $crate::convert::ConvertError;

            fn try_from(wire: $wire) -> Result<Self, Self::Error> {
                $crate::convert::mapping::decode_strictly(wire)
            }
        }
    };
}

pub(super) use {map_enum, map_message, map_oneof, map_value, message_conversions};

map_value!(bool => bool, |value| value, |wire, _| Some(wire));
map_value!(u32 => u32, |value| value, |wire, _| Some(wire));
map_value!(u64 => u64, |value| value, |wire, _| Some(wire));
map_value!(i64 => i64, |value| value, |wire, _| Some(wire));
map_value!(String => String, |value| value, |wire, _| Some(wire));
map_value!(Lsn => u64, |lsn| lsn.0, |wire, _| Some(Self(wire)));
map_value!(Xid => u32, |xid| xid.0, |wire, _| Some(Self(wire)));
map_value!(TableOid => u32, |oid| oid.0, |wire, _| Some(Self(wire)));
map_value!(u16 => u32, |value| value.into(), |wire, decoder| {
    decoder.check(wire.try_into().map_err(|_| format!("{wire} is out of range"))).or(Some(1))
});
map_value!(BTreeMap<String, String> => BTreeMap<String, String>, |map| map, |wire, _| Some(wire));

impl<W, T: Mapped<W>> Mapped<Vec<W>> for Vec<T> {
    fn encode(self) -> Vec<W> {
        self.into_iter().map(T::encode).collect()
    }

    fn decode(wire: Vec<W>, decoder: &mut MessageDecoder) -> Option<Self> {
        // Collect first, so that an invalid element does not hide the errors of later ones.
        let items: Vec<Option<T>> = wire
            .into_iter()
            .enumerate()
            .map(|(index, element)| decoder.field(format_args!("[{index}]"), element))
            .collect();
        items.into_iter().collect()
    }
}

impl<W, T: Mapped<W>> Mapped<Option<W>> for Option<T> {
    fn encode(self) -> Option<W> {
        self.map(T::encode)
    }

    fn decode(wire: Option<W>, decoder: &mut MessageDecoder) -> Option<Self> {
        wire.map_or(Some(None), |wire| T::decode(wire, decoder).map(Some))
    }
}

impl<W, T: Mapped<W>> Mapped<W> for Box<T> {
    fn encode(self) -> W {
        T::encode(*self)
    }

    fn decode(wire: W, decoder: &mut MessageDecoder) -> Option<Self> {
        T::decode(wire, decoder).map(Self::new)
    }
}

/// An empty string means `None`.
impl<T: Mapped<String>> Mapped<String> for Option<T> {
    fn encode(self) -> String {
        self.map(T::encode).unwrap_or_default()
    }

    fn decode(wire: String, decoder: &mut MessageDecoder) -> Option<Self> {
        if wire.is_empty() { Some(None) } else { T::decode(wire, decoder).map(Some) }
    }
}
