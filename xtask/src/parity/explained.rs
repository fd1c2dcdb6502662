//! Intentional differences from Debezium. The list must match docs/formats/debezium-json.md.

use super::compare::Difference;
use super::json::Json;

/// An intentional kind of difference.
pub(super) struct Rule {
    /// The reason, worded as in docs/formats/debezium-json.md.
    pub(super) reason: &'static str,
    pub(super) matches: fn(&Difference) -> bool,
}

const UNAVAILABLE: &str = "__debezium_unavailable_value";

/// About two thirds of these rules cover values that Debezium loses and Tidewire preserves.
pub(super) const RULES: &[Rule] = &[
    Rule {
        reason: "the top-level `ts_ms`, `ts_us` and `ts_ns` are the time at which Tidewire encoded \
                 the record",
        matches: |d| is_at_path(d, &["value.ts_ms", "value.ts_us", "value.ts_ns"]),
    },
    Rule {
        reason: "`source.version` is the version of Tidewire",
        matches: |d| is_at_path(d, &["value.source.version"]),
    },
    Rule {
        reason: "`source.lsn` is the commit LSN, and `source.sequence` is the commit LSN and the \
                 sequence number",
        matches: |d| is_at_path(d, &["value.source.lsn", "value.source.sequence"]),
    },
    Rule {
        reason: "the `__debezium.context.*` headers, which identify a connector run, are omitted",
        matches: |d| d.path.starts_with("headers.__debezium.context.") && d.ours.is_none(),
    },
    Rule {
        reason: "NULL stays null, where JsonConverter writes the column's default",
        matches: |d| {
            // The columns that the fixture sets to NULL, and a column missing from the before
            // image.
            let nulls = ["b", "e", "f", "h", "i", "j", "t", "v"];
            let unknown = d.path.contains("before.") && columns(d, "public.with_defaults", &["c"]);
            (unknown || columns(d, "public.with_defaults", &nulls))
                && d.ours == Some(Json::Null)
                && d.theirs.is_some()
                && d.variant != "texts"
        },
    },
    Rule {
        reason: "with `decimal: precise` and no schema, NaN and infinite `numeric` values are text instead of \
                 null",
        matches: |d| {
            in_row(d)
                && debezium_is_null(d)
                && ["NaN", "Infinity", "-Infinity"].iter().any(|t| ours(d, t))
        },
    },
    Rule {
        reason: "a `numeric[]` that contains NaN or an infinity is an array instead of null",
        matches: |d| columns(d, "public.edges", &["na"]) && debezium_is_null(d),
    },
    Rule {
        reason: "`source.snapshot` is `false` for a change, where JsonConverter with \
                 `replace.null.with.default: false` writes null",
        matches: |d| {
            is_at_path(d, &["value.source.snapshot"]) && d.variant == "texts" && debezium_is_null(d)
        },
    },
    Rule {
        reason: "an unchanged TOASTed value of a type without a text encoding is \
                 `__debezium_unavailable_value` instead of null",
        matches: |d| in_row(d) && debezium_is_null(d) && unavailable(d),
    },
    Rule {
        reason: "multidimensional arrays are nested, where Debezium loses their elements",
        matches: |d| {
            in_row(d)
                && d.path.ends_with("[]")
                && debezium_is_null(d)
                && matches!(d.ours, Some(Json::List(_)))
        },
    },
    Rule {
        reason: "`oidvector` and `int2vector` are arrays of numbers instead of empty or null",
        matches: |d| columns(d, "public.corpus", &["c60", "c61"]) && (in_schema(d) || numbers(d)),
    },
    Rule {
        reason: "`money[]`, `name[]`, `interval[]`, `xml[]`, `point[]`, `refcursor[]`, `varbit[]` \
                 and `bit[]` are arrays, where Debezium writes null for `bit[]` and omits the \
                 others",
        matches: |d| columns(d, "public.edges", &["ina", "pa", "xa", "ma", "naa", "ba"]),
    },
    Rule {
        reason: "the time 24:00:00 is preserved in arrays and with `time: isostring`, where \
                 Debezium writes 0",
        matches: |d| {
            let zero = matches!(&d.theirs, Some(Json::Integer(0)))
                || d.theirs.as_ref().is_some_and(|theirs| theirs.is_text("00:00:00Z"));
            let whole_day = matches!(&d.ours, Some(Json::Integer(86_400_000 | 86_400_000_000)))
                || ours(d, "24:00:00Z");
            in_row(d) && zero && whole_day
        },
    },
    Rule {
        reason: "an infinite date has the same number inside and outside an array",
        matches: |d| columns(d, "public.edges", &["da"]),
    },
    Rule {
        reason: "a `numeric` with a negative scale keeps that scale, where Debezium adds about \
                 65,000 zeros",
        matches: |d| columns(d, "public.edges", &["nn"]),
    },
    Rule {
        reason: "with `unknownTypes: false`, a `name` value is text instead of null",
        matches: |d| columns(d, "public.corpus", &["c17"]) && debezium_is_null(d),
    },
    Rule {
        reason: "with `time: connect`, the headers of a key change hold the key as JSON",
        matches: |d| d.path.starts_with("headers.__debezium.") && d.variant == "doubles",
    },
];

pub(super) fn is_at_path(difference: &Difference, paths: &[&str]) -> bool {
    let path = difference.path.replacen("value.payload.", "value.", 1);
    paths.contains(&path.as_str())
}

/// Returns the path relative to the before or after image.
fn row_path(difference: &Difference) -> Option<&str> {
    let path = difference.path.strip_prefix("value.")?;
    let before = ["before.", "payload.before.", "schema.fields.before.fields."];
    let after = ["after.", "payload.after.", "schema.fields.after.fields."];
    before.iter().chain(&after).find_map(|rows| path.strip_prefix(rows))
}

fn in_row(difference: &Difference) -> bool {
    row_path(difference).is_some()
}

fn columns(difference: &Difference, table: &str, names: &[&str]) -> bool {
    let column = row_path(difference).and_then(|path| path.split(['.', '[']).next());
    difference.table == table && column.is_some_and(|column| names.contains(&column))
}

fn debezium_is_null(difference: &Difference) -> bool {
    difference.theirs == Some(Json::Null)
}

fn ours(difference: &Difference, text: &str) -> bool {
    difference.ours.as_ref().is_some_and(|ours| ours.is_text(text))
}

fn in_schema(difference: &Difference) -> bool {
    difference.path.contains("schema.")
}

/// Returns whether Tidewire's value is an integer or an array of integers.
fn numbers(difference: &Difference) -> bool {
    match &difference.ours {
        Some(Json::List(items)) => items.iter().all(|item| matches!(item, Json::Integer(_))),
        ours => matches!(ours, Some(Json::Integer(_))),
    }
}

fn unavailable(difference: &Difference) -> bool {
    match &difference.ours {
        Some(Json::Text(text)) => text == UNAVAILABLE,
        Some(Json::List(items)) => items.iter().all(|item| item.is_text(UNAVAILABLE)),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PAGE: &str = include_str!("../../../docs/formats/debezium-json.md");

    #[test]
    fn rules_match_documentation() {
        let (_, rest) =
            PAGE.split_once("\n## Differences without `debeziumVersion`\n").expect("the list");
        let list = rest.split("\n\n").nth(1).expect("its entries");
        let entries = list.trim_start_matches("* ").split("\n* ");
        let documented: Vec<String> =
            entries.map(|entry| entry.split_whitespace().collect::<Vec<_>>().join(" ")).collect();
        let sentence = |rule: &Rule| {
            let (first, rest) = rule.reason.split_at(1);
            format!("{}{rest}.", first.to_uppercase())
        };
        assert_eq!(documented, RULES.iter().map(sentence).collect::<Vec<_>>());
    }
}
