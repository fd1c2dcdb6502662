//! Gives the parameters of a statement their SQL types. Asking the server for the types would take
//! a second round trip.

use tokio_postgres::types::{ToSql, Type};

/// A value whose Rust type determines its SQL type.
pub(crate) trait Parameter: ToSql + Sync {
    fn sql_type(&self) -> Type;
}

/// Pairs each parameter with its type, for `query_typed`.
pub(crate) fn typed<'a>(parameters: &[&'a dyn Parameter]) -> Vec<(&'a (dyn ToSql + Sync), Type)> {
    parameters
        .iter()
        .map(|parameter| (*parameter as &(dyn ToSql + Sync), parameter.sql_type()))
        .collect()
}

macro_rules! parameters {
    ($($sql:ident: $($rust:ty),+;)+) => {
        $($(impl Parameter for $rust {
            fn sql_type(&self) -> Type {
                Type::$sql
            }
        })+)+
    };
}

parameters! {
    BOOL: bool;
    BOOL_ARRAY: Vec<bool>;
    INT4: i32;
    INT8: i64;
    OID: u32;
    OID_ARRAY: Vec<u32>, &[u32];
    TEXT: String, &String, &str, Option<String>, Option<&String>;
    TEXT_ARRAY: Vec<String>, Vec<&String>, Vec<&str>, &[String], &[&str];
}
