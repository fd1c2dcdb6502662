//! Resolves a task's table rules against the database catalog and maps each table to a topic.

mod naming;
mod partitions;
mod shadowed;

use std::collections::{BTreeMap, BTreeSet};

use naming::TopicClaim;
pub(crate) use naming::destination;
pub use naming::{TopicNames, may_write_to, without_suffix};
pub use partitions::ExcludedPartitions;
pub use shadowed::ShadowedPatterns;
use tidewire_shared::documents::spec::{
    MatchError, ObjectRule, Outbox, TableName, fill, try_filter,
};
use tidewire_shared::documents::topic_name;
use tidewire_shared::{Fault, FaultKind, TableOid};

/// A catalog table that patterns can match.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListedTable {
    /// Qualified table name.
    pub name: TableName,
    /// Table OID.
    pub oid: TableOid,
    /// OIDs of all partitioned tables above this one.
    pub ancestors: Vec<TableOid>,
    /// Whether it is a partitioned table.
    pub is_partitioned: bool,
}

/// A table that the task currently replicates.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ResolvedTable {
    /// Qualified table name.
    pub name: TableName,
    /// Index of the rule that selects the table.
    pub rule: usize,
    /// Target topic, or its template if each row chooses its own.
    pub topic: String,
}

impl ResolvedTable {
    /// Whether [`Self::topic`] is the name of a topic.
    #[must_use]
    pub fn has_topic(&self) -> bool {
        !self.topic.contains(Outbox::ROUTE)
    }
}

/// Whether any rule has a pattern, so that the table set depends on the catalog.
#[must_use]
pub fn has_patterns(rules: &[ObjectRule]) -> bool {
    rules.iter().any(|rule| !rule.patterns.is_empty())
}

/// Returns the task's tables, sorted by name: all explicitly named tables, even if they do not
/// exist, and those in `listed` that match a pattern. A partition, even a named one, is omitted if
/// an ancestor is selected, because its changes are published under the ancestor's name.
/// The topics are those of the templates, which [`TopicNames::assign`] makes distinct.
///
/// # Errors
/// If an expression cannot be evaluated.
pub fn resolve(
    rules: &[ObjectRule],
    database: &str,
    listed: &[ListedTable],
) -> Result<Vec<ResolvedTable>, MatchError> {
    let named = rules.iter().flat_map(|rule| &rule.tables);
    let mut names: BTreeSet<&TableName> = named.collect();
    let matched =
        try_filter(listed, |table| Ok(ObjectRule::index_of(rules, &table.name)?.is_some()))?;
    let roots: BTreeSet<TableOid> = matched.iter().map(|table| table.oid).collect();
    for table in matched {
        if table.ancestors.iter().any(|ancestor| roots.contains(ancestor)) {
            names.remove(&table.name);
        } else {
            names.insert(&table.name);
        }
    }
    let mut resolved = Vec::new();
    for name in names {
        let Some(rule) = ObjectRule::index_of(rules, name)? else { continue };
        let topic = rules[rule].topic_of(database, name)?;
        resolved.push(ResolvedTable { name: name.clone(), rule, topic });
    }
    Ok(resolved)
}

/// Returns topics that several tables share by accident. Sharing is intentional, and not reported,
/// if the tables use the same literal topic, templates with the same values, or a rewrite that
/// merges them.
#[must_use]
pub fn collisions(
    rules: &[ObjectRule],
    database: &str,
    resolved: &[ResolvedTable],
) -> Vec<(String, Vec<TableName>)> {
    let mut by_topic: BTreeMap<&str, Vec<&ResolvedTable>> = BTreeMap::new();
    for table in resolved.iter().filter(|table| table.has_topic()) {
        by_topic.entry(&table.topic).or_default().push(table);
    }

    by_topic
        .into_iter()
        .filter(|(_, tables)| tables.len() > 1 && has_conflicting_claims(rules, database, tables))
        .map(|(topic, tables)| {
            (topic.to_owned(), tables.into_iter().map(|table| table.name.clone()).collect())
        })
        .collect()
}

fn has_conflicting_claims(rules: &[ObjectRule], database: &str, tables: &[&ResolvedTable]) -> bool {
    let claims: BTreeSet<_> = tables
        .iter()
        .map(|table| TopicClaim::new(&rules[table.rule], database, &table.name, &table.topic))
        .collect();
    claims.iter().any(|one| claims.iter().any(|other| one.conflicts_with(*other)))
}

/// Checks that a table's expanded topic name is valid and not reserved.
///
/// # Errors
/// `Configuration`, naming the table and the topic.
pub(crate) fn validate_topic(table: &ResolvedTable) -> Result<(), Fault> {
    // The route of an outbox row is not known yet, so a valid character stands in for it.
    topic_name::check_target(&table.topic.replace(Outbox::ROUTE, "x")).map_err(|reason| {
        let message = format!("maps to topic `{}`, which is {reason}", table.topic);
        Fault::new(FaultKind::Configuration, format!("table {}", table.name), message)
            .remedy("add a separate rule for this table with a different topic")
    })
}

/// Returns globs for the topics of the tables that patterns may select in the future. Omits those
/// without a fixed beginning, which unrelated databases can have in common.
#[must_use]
pub fn topic_patterns(rules: &[ObjectRule], database: &str) -> Vec<String> {
    let mut globs = BTreeSet::new();
    for rule in rules.iter().filter(|rule| rule.topic_rewrites.is_empty()) {
        let template =
            rule.topic.replace("{database}", &topic_name::sanitize(&rule.escaped(database)));
        if template.starts_with('{') || !template.contains("{table}") {
            continue;
        }
        for pattern in rule.patterns.iter().filter(|pattern| !pattern.table.is_regex()) {
            globs.insert(fill(&template, |variable| match variable {
                "schema" => rule.escaped_glob(&pattern.schema.to_string()),
                "table" => rule.escaped_glob(&pattern.table.to_string()),
                _ => "*".to_owned(),
            }));
        }
    }
    globs.into_iter().collect()
}

#[cfg(test)]
mod tests {
    use tidewire_shared::documents::spec::{NamePattern, TablePattern};

    use super::*;

    fn name(schema: &str, table: &str) -> TableName {
        TableName { schema: schema.into(), table: table.into() }
    }

    fn glob(table: &str) -> TablePattern {
        TablePattern {
            schema: NamePattern::Exact("public".into()),
            table: NamePattern::Glob(table.into()),
        }
    }

    fn rule(topic: &str, tables: &[&str], patterns: &[&str], exclude: &[&str]) -> ObjectRule {
        ObjectRule {
            tables: tables.iter().map(|table| name("public", table)).collect(),
            patterns: patterns.iter().map(|pattern| glob(pattern)).collect(),
            exclude: exclude.iter().map(|pattern| glob(pattern)).collect(),
            topic: topic.into(),
            ..ObjectRule::default()
        }
    }

    fn listed(tables: &[(&str, u32, &[u32])]) -> Vec<ListedTable> {
        let table = |(table, oid, ancestors): &(&str, u32, &[u32])| ListedTable {
            name: name("public", table),
            oid: TableOid(*oid),
            ancestors: ancestors.iter().copied().map(TableOid).collect(),
            is_partitioned: false,
        };
        tables.iter().map(table).collect()
    }

    fn describe(rules: &[ObjectRule], listed: &[ListedTable]) -> Vec<String> {
        let table = |t: ResolvedTable| format!("{} {} {}", t.name.table, t.rule, t.topic);
        resolve(rules, "shop", listed).unwrap().into_iter().map(table).collect()
    }

    #[test]
    fn a_name_beats_a_pattern_and_the_first_pattern_wins() {
        let rules = [
            rule("a", &[], &["order_*"], &["order_tmp*"]),
            rule("b", &["order_2", "gone"], &["*"], &[]),
        ];
        let catalog = listed(&[("order_1", 1, &[]), ("order_2", 2, &[]), ("order_tmp", 3, &[])]);
        assert_eq!(
            describe(&rules, &catalog),
            ["gone 1 b", "order_1 0 a", "order_2 1 b", "order_tmp 1 b"]
        );
    }

    #[test]
    fn patterns_select_new_tables_but_not_excluded_ones() {
        let rules = [rule("t", &[], &["o*"], &["o_tmp"])];
        assert_eq!(describe(&rules, &listed(&[("o_tmp", 1, &[])])), Vec::<String>::new());
        let later = listed(&[("o_tmp", 1, &[]), ("o1", 2, &[])]);
        assert_eq!(describe(&rules, &later), ["o1 0 t"]);
    }

    #[test]
    fn partitions_of_a_selected_root_are_omitted() {
        let catalog = listed(&[("m", 1, &[]), ("m_1", 2, &[1]), ("m_1_1", 3, &[2, 1])]);
        assert_eq!(describe(&[rule("t", &[], &["m*"], &[])], &catalog), ["m 0 t"]);
        assert_eq!(describe(&[rule("t", &[], &["m_*"], &[])], &catalog), ["m_1 0 t"]);
        assert_eq!(describe(&[rule("t", &["m", "m_1"], &[], &[])], &catalog), ["m 0 t"]);
        assert_eq!(describe(&[rule("t", &["m_1"], &[], &[])], &catalog), ["m_1 0 t"]);
    }

    #[test]
    fn templates_give_each_table_its_topic() {
        let topic_of = |topic: &str, database, table: &TableName| {
            ObjectRule { topic: topic.into(), ..ObjectRule::default() }
                .topic_of(database, table)
                .unwrap()
        };
        let odd = name("a b", "{schema}");
        assert_eq!(
            topic_of("{database}.{schema}.{table}", "my shop", &odd),
            "my_shop.a_b._schema_"
        );
        assert_eq!(topic_of("cdc-{table}-x", "d", &name("s", "Ört")), "cdc-_rt-x");
        assert_eq!(topic_of("plain", "d", &odd), "plain");
    }

    #[test]
    fn accidental_topic_collisions_are_reported() {
        let both = |template: &str, tables: &[&str]| {
            let rules = [rule(template, tables, &[], &[])];
            collisions(&rules, "shop", &resolve(&rules, "shop", &[]).unwrap())
        };
        assert_eq!(both("{schema}.{table}", &["a b", "a_b", "c"]).len(), 1);
        assert!(both("{schema}", &["a", "b"]).is_empty());
        assert!(both("all", &["a", "b"]).is_empty());
        let rules = [rule("{table}", &["a"], &[], &[]), rule("a", &["b"], &[], &[])];
        assert_eq!(collisions(&rules, "shop", &resolve(&rules, "shop", &[]).unwrap()).len(), 1);
        let rules = [rule("a", &["c"], &[], &[]), rule("a", &["b"], &[], &[])];
        assert!(collisions(&rules, "shop", &resolve(&rules, "shop", &[]).unwrap()).is_empty());
    }
}
