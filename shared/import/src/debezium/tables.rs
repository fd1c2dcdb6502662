//! Translates the lists of schemas, tables and columns, and the masks, into table rules.
//!
//! Each entry of a list is a regular expression that ignores case and must match the whole name.

use std::collections::BTreeSet;

use serde_json::{Value, json};
use tidewire_shared::documents::spec::{MatchError, ObjectRule, TableName, try_any, try_filter};

use super::fields::FieldTransforms;
use super::transforms::{EventRouter, TransformChain};
use crate::translation::ConnectorTranslation;

/// The maximum number of patterns that are generated for tables listed by name. With more tables,
/// each pattern matches several names, because every pattern is tried for every table.
const PATTERNS_MAX: usize = 100;

/// The entries of `tables` and `exclude`.
struct Selection {
    named: Vec<TableName>,
    patterns: Vec<String>,
    exclude: Vec<String>,
}

/// Writes `objects`. It has a rule for the outbox tables if the connector has an outbox router,
/// followed by a rule for the other tables. `prefix` is Debezium's `topic.prefix`.
pub(super) fn translate(
    translation: &mut ConnectorTranslation<'_>,
    prefix: &str,
    chain: &TransformChain,
) {
    let Selection { named, patterns, exclude } = read_selection(translation);
    let shared = columns(translation, &chain.fields);
    let topic = format!("{prefix}.{{schema}}.{{table}}");
    let operations = operations(translation);
    if chain.router.is_some() && operations.as_ref().is_some_and(|kept| !kept.contains(&"insert")) {
        translation.refuse(
            "skipped.operations",
            "skips the inserts that are the outbox's events",
            "remove `c`",
        );
    }

    let Some((outboxes, others)) =
        translation.evaluated("transforms", split_outboxes(named, chain, &topic))
    else {
        return;
    };

    // The tables that a pattern selects are not known yet, so they cannot be split like the named
    // ones. The outbox rule instead excludes those that the router's predicate leaves out.
    let conditional =
        chain.router.as_ref().filter(|router| router.predicate.is_some() && !patterns.is_empty());
    let unrouted = conditional.and_then(|router| unrouted_tables(router, prefix));
    if conditional.is_some() && unrouted.is_none() {
        let remedy =
            format!(r"list the tables by name, or write the pattern as {prefix}\.SCHEMA\.TABLE");
        translation.refuse(
            "predicates",
            "has a pattern that cannot be applied to table names",
            remedy,
        );
    }
    if chain.router.as_ref().is_some_and(|router| router.predicate.is_none())
        && (outboxes.len() > 1 || !patterns.is_empty())
    {
        translation.warn(
            "the outbox router has no predicate, so every selected table must be an outbox table",
        );
    }

    let mut rules = Vec::new();
    let routed = chain.router.as_ref().map(|router| (outboxes, Some(router)));
    for (named, router) in routed.into_iter().chain([(others, None)]) {
        let mut tables = as_patterns(&named);
        let mut rule = shared.clone();
        // A router without a predicate takes all tables of the patterns, and leaves none to the
        // rule for the other tables.
        let gets_patterns = router.is_some() || chain.router.is_none() || unrouted.is_some();
        if gets_patterns && !patterns.is_empty() {
            tables.extend(patterns.iter().cloned());
            let exclude: Vec<_> = exclude.iter().chain(router.and(unrouted.as_ref())).collect();
            rule["exclude"] = json!(Some(exclude).filter(|patterns| !patterns.is_empty()));
        }

        // The router replaces the topic, so only the rewrites after it apply to its events.
        let rewrites = chain.rewrites.get(router.map_or(0, |router| router.position)..);
        rule["topicRewrites"] = json!(rewrites.filter(|rewrites| !rewrites.is_empty()));
        rule["topic"] = json!(router.map_or(&topic, |router| &router.topic));
        match router {
            Some(router) => rule["outbox"] = router.outbox.clone(),
            None => rule["operations"] = json!(operations),
        }
        if !tables.is_empty() {
            rule["tables"] = json!(tables);
            rules.push(rule);
        }
    }

    translation.document.set("objects", rules);
}

/// Returns the keys of a rule that select, mask and rename columns.
fn columns(translation: &mut ConnectorTranslation<'_>, fields: &FieldTransforms) -> Value {
    // Put the masks of transforms first, so that they take precedence. In Kafka Connect, a
    // transform overwrites the value that Debezium has masked.
    let masks = [fields.masks.clone(), masks(translation)].concat();
    let mut rule = json!({"masks": Some(masks).filter(|masks| !masks.is_empty())});
    for (key, field, more) in [
        ("column.include.list", "includeMatching", &fields.include),
        ("column.exclude.list", "excludeMatching", &fields.exclude),
    ] {
        let all = [expressions(translation, key).unwrap_or_default(), more.clone()].concat();
        if !all.is_empty() {
            rule["columns"][field] = json!(all);
        }
    }
    if !fields.renames.is_empty() {
        rule["rename"]["columns"] = json!(fields.renames);
    }
    rule
}

/// Turns table names into case-insensitive patterns, because in Debezium a name ignores case, and
/// its table need not exist.
fn as_patterns(tables: &[TableName]) -> Vec<String> {
    tables.chunks(tables.len().div_ceil(PATTERNS_MAX).max(1)).map(pattern_for_any).collect()
}

fn pattern_for_any(tables: &[TableName]) -> String {
    let names: Vec<_> =
        tables.iter().map(|name| format!(r"{}\.{}", name.schema, name.table)).collect();
    format!("/(?i){}/", names.join("|"))
}

/// Returns the tables to which the outbox router applies, and the others.
fn split_outboxes(
    tables: Vec<TableName>,
    chain: &TransformChain,
    template: &str,
) -> Result<(Vec<TableName>, Vec<TableName>), MatchError> {
    let Some(router) = &chain.router else { return Ok((Vec::new(), tables)) };
    let Some(predicate) = &router.predicate else { return Ok((tables, Vec::new())) };
    let topic_rewrites = chain.rewrites.iter().take(router.position).cloned().collect();
    let rule = ObjectRule { topic: template.to_owned(), topic_rewrites, ..ObjectRule::default() };
    let mut outboxes = Vec::new();
    let mut others = Vec::new();
    for table in tables {
        let is_match = predicate.pattern.matches(&rule.topic_of("", &table)?)?;
        if is_match != predicate.is_negated {
            outboxes.push(table);
        } else {
            others.push(table);
        }
    }
    Ok((outboxes, others))
}

/// Returns a pattern for the tables to whose topics the router does not apply. Returns `None` if
/// its predicate may depend on more of a topic than `SCHEMA.TABLE`.
fn unrouted_tables(router: &EventRouter, prefix: &str) -> Option<String> {
    // After a rewrite, the topic is no longer `PREFIX.SCHEMA.TABLE`.
    if router.position != 0 {
        return None;
    }
    let predicate = router.predicate.as_ref()?;
    let text = Some(predicate.pattern.as_str().trim_start_matches('^'))
        .filter(|expression| !expression.contains('|'))?;
    // Remove the part of the expression that matches `PREFIX.`, whose dots may or may not be
    // escaped. What remains matches `SCHEMA.TABLE`.
    let starts = [format!(r"{}\.", prefix.replace('.', r"\.")), format!("{prefix}.")];
    let table = match starts.iter().find_map(|start| text.strip_prefix(start)) {
        Some(rest) => {
            // In `PREFIX.*`, the removed dot was a part of `.*`, so restore it.
            rest.strip_prefix('*').map_or_else(|| rest.to_owned(), |rest| format!(".*{rest}"))
        }
        None if text.contains(prefix) => return None,
        None => match text.strip_prefix(".*")? {
            // In `.*\.NAME`, the dot may be the one after the prefix, so it becomes optional.
            rest if rest.starts_with(['.', '\\']) => {
                format!(r"(?:.*\.)?{}", rest.trim_start_matches('\\').strip_prefix('.')?)
            }
            _ => text.to_owned(),
        },
    };
    Some(if predicate.is_negated { format!("/{table}/") } else { format!("/(?!{table}$).*/") })
}

/// Combines Debezium's four lists of schemas and tables. A table must be allowed by all of them.
fn read_selection(translation: &mut ConnectorTranslation<'_>) -> Selection {
    let [schemas, other_schemas, tables, other_tables] =
        ["schema.include.list", "schema.exclude.list", "table.include.list", "table.exclude.list"]
            .map(|key| read_expressions(translation, key));
    let mut selection = Selection { named: Vec::new(), patterns: Vec::new(), exclude: Vec::new() };

    let mut excluded = other_tables;
    excluded.extend(other_schemas.iter().map(|schema| format!(r"(?:{schema})\..*")));
    if tables.is_empty() {
        selection.patterns = if schemas.is_empty() {
            vec!["*.*".to_owned()]
        } else {
            schemas.iter().map(|schema| format!(r"/(?i)(?:{schema})\..*/")).collect()
        };
    } else if !schemas.is_empty() {
        // Exclude the listed tables that are outside the listed schemas.
        excluded.push(format!(r"(?!(?:{})\.).*", schemas.join("|")));
    }

    let mut seen = BTreeSet::new();
    for entry in tables {
        match table_name(&entry) {
            Some(name) => {
                let is_new = seen.insert(name.clone());
                if is_new {
                    selection.named.push(name);
                }
            }
            None => selection.patterns.push(format!("/(?i){entry}/")),
        }
        if !entry.contains('.') {
            translation.warn(format!("table.include.list: `{entry}` selects no table, in Debezium too, because it lacks the schema"));
        }
    }

    remove_excluded(translation, &mut selection.named, &excluded);
    if selection.named.is_empty() && selection.patterns.is_empty() {
        translation.refuse(
            "table.include.list",
            "selects no table that the other lists allow",
            "correct the lists",
        );
    }
    selection.exclude = excluded.iter().map(|entry| format!("/(?i){entry}/")).collect();
    selection
}

fn remove_excluded(
    translation: &mut ConnectorTranslation<'_>,
    tables: &mut Vec<TableName>,
    excluded: &[String],
) {
    const KEY: &str = "table.exclude.list";
    if tables.is_empty() {
        return;
    }
    let expressions: Vec<_> = excluded
        .iter()
        .filter_map(|entry| translation.regex(KEY, format!("(?i){entry}")))
        .collect();
    let kept = try_filter(tables.iter().cloned(), |table| {
        let name = table.to_string();
        Ok(!try_any(&expressions, |regex| regex.matches(&name))?)
    });
    if let Some(kept) = translation.evaluated(KEY, kept) {
        *tables = kept;
    }
}

/// Returns the table of an entry that is only a name in lower case.
fn table_name(entry: &str) -> Option<TableName> {
    let entry = entry.replace(r"\.", ".");
    let (schema, table) =
        entry.split_once('.').filter(|(schema, table)| is_plain(schema) && is_plain(table))?;
    Some(TableName { schema: schema.to_owned(), table: table.to_owned() })
}

fn is_plain(name: &str) -> bool {
    tidewire_document::quote_identifier(name) == name && !name.contains('$')
}

/// Reads a list of regular expressions, and refuses the property if one does not compile.
fn read_expressions(translation: &mut ConnectorTranslation<'_>, key: &str) -> Vec<String> {
    let entries = translation.list(key);
    // Do not compile plain table names. They are always valid, and a connector may list more of
    // them than the budget for regular expressions allows.
    for entry in entries.iter().filter(|entry| table_name(entry).is_none()) {
        translation.regex(key, entry.clone());
    }
    entries
}

/// Reads a list as expressions for a document. Returns `None` if it is empty.
pub(super) fn expressions(
    translation: &mut ConnectorTranslation<'_>,
    key: &str,
) -> Option<Vec<String>> {
    let entries = read_expressions(translation, key);
    (!entries.is_empty()).then(|| entries.iter().map(|entry| format!("(?i){entry}")).collect())
}

/// Returns the operations that the connector delivers, or `None` for the default.
fn operations(translation: &mut ConnectorTranslation<'_>) -> Option<Vec<&'static str>> {
    let includes_truncates = translation
        .choice("truncate.handling.mode", &[("skip", false), ("include", true)])
        == Some(true);
    let mut skipped = translation.list("skipped.operations");
    // By default, Debezium skips only truncates, as a rule without `operations` does.
    if skipped.is_empty() && !includes_truncates {
        skipped.push("t".to_owned());
    }
    if let Some(unknown) =
        skipped.iter().find(|code| !["c", "u", "d", "t", "none"].contains(&code.as_str()))
    {
        translation.refuse(
            "skipped.operations",
            format!("`{unknown}` is not an operation"),
            "use c, u, d, t or none",
        );
    }
    let all = [("c", "insert"), ("u", "update"), ("d", "delete"), ("t", "truncate")];
    let kept = all.into_iter().filter(|(code, _)| !skipped.iter().any(|other| other == code));
    (skipped != ["t"]).then(|| kept.map(|(_, name)| name).collect())
}

/// Returns the masks in the order in which Debezium prefers them.
fn masks(translation: &mut ConnectorTranslation<'_>) -> Vec<Value> {
    let mut masks = Vec::new();
    for prefix in ["column.truncate.to.", "column.mask.with.", "column.mask.hash."] {
        for key in translation.keys(prefix) {
            let rest = key.replacen(prefix, "", 1);
            let length = rest.strip_suffix(".chars").and_then(|digits| digits.parse::<u16>().ok());
            let mut mask = match (prefix, length, rest.split_once(".with.salt.")) {
                ("column.truncate.to.", Some(length), _) => json!({"truncate": length}),
                ("column.mask.with.", Some(length), _) => {
                    json!({"replace": "*".repeat(length.into())})
                }
                (_, _, Some((algorithm, salt))) => json!({"hash": {
                    "algorithm": algorithm.trim_start_matches("v2.").replace('-', "").to_ascii_lowercase(),
                    "salt": translation.secret_of(&key, salt, &format!("salt-{}", masks.len() + 1)),
                    "javaSerialization": (!algorithm.starts_with("v2.")).then_some(true),
                }}),
                _ => continue,
            };
            mask["matching"] = json!(expressions(translation, &key));
            masks.extend(Some(mask).filter(|mask| mask["matching"].is_array()));
        }
    }
    masks
}
