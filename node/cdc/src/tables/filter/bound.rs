//! Type-checks a row filter against a table's columns, and evaluates it or renders it as SQL.

use std::cmp::Ordering;

use tidewire_shared::documents::filter::{
    ComparisonOperator, Expression, Operand, SUPPORTED_SYNTAX,
};
use tidewire_shared::documents::spelling;

use super::class::TypeClass;
use super::like::LikePattern;
use crate::values::change::ColumnValue;
use crate::values::identifier::identifier;

/// A column that a condition can reference.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FilterColumn<'a> {
    /// The column's name in the source.
    pub name: &'a str,
    /// The OID of the base type, after resolving domains.
    pub type_oid: u32,
    /// `pg_type.typtype` of the base type.
    pub type_kind: char,
    /// Whether the declared type is a domain.
    pub domain: bool,
}

/// A condition that has been type-checked against a table's columns.
#[derive(Clone, Debug, PartialEq)]
pub struct BoundCondition {
    root: Node,
    sql: Option<String>,
}

/// The index of a column that a condition needs, but whose value was not sent or is invalid for its
/// type.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct UnavailableColumn(pub usize);

#[derive(Clone, Debug, PartialEq)]
enum Node {
    All(Vec<Node>),
    Any(Vec<Node>),
    Not(Box<Node>),
    Compare(TypeClass, Term, ComparisonOperator, Term),
    IsNull(usize),
    Like(usize, LikePattern),
    Constant(bool),
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Term {
    Column(usize),
    /// A value in PostgreSQL's output format.
    Literal(String),
}

/// A parsed row filter that is not yet bound to a table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FilterCondition {
    root: Expression,
}

impl FilterCondition {
    /// Parses a condition.
    ///
    /// # Errors
    /// Returns a description of the problem and of the supported syntax.
    pub fn parse(text: &str) -> Result<Self, String> {
        let root = Expression::parse(text).map_err(|why| format!("{why}; {SUPPORTED_SYNTAX}"))?;
        Ok(Self { root })
    }

    /// The referenced columns, sorted and deduplicated.
    #[must_use]
    pub fn columns(&self) -> Vec<&str> {
        self.root.columns()
    }

    /// Binds the condition to a table's columns.
    ///
    /// # Errors
    /// Fails if a column does not exist, or if a comparison cannot be evaluated exactly as
    /// PostgreSQL would.
    pub fn bind(&self, columns: &[FilterColumn<'_>]) -> Result<BoundCondition, String> {
        let binder = Binder { columns };
        let root = binder.bind_expression(&self.root)?;
        let sql = binder.can_push_down(&root).then(|| binder.sql(&root));
        Ok(BoundCondition { root, sql })
    }
}

struct Binder<'a> {
    columns: &'a [FilterColumn<'a>],
}

impl Binder<'_> {
    /// Returns the index and the type class of the column `name`.
    fn column(&self, name: &str) -> Result<(usize, TypeClass), String> {
        let mut columns = self.columns.iter().enumerate();
        let (at, column) = columns
            .find(|(_, column)| column.name == name)
            .ok_or_else(|| format!("references unknown column {name}{}", self.suggestion(name)))?;
        Ok((at, TypeClass::of(column.type_oid, column.type_kind)))
    }

    /// Returns a "did you mean" suffix for an unknown column, or an empty string.
    fn suggestion(&self, name: &str) -> String {
        let nearest = spelling::nearest(name, self.columns.iter().map(|column| column.name));
        nearest.map_or_else(String::new, |column| format!(": did you mean {column}?"))
    }

    fn bind_expression(&self, expression: &Expression) -> Result<Node, String> {
        let nodes = |parts: &[Expression]| {
            parts.iter().map(|part| self.bind_expression(part)).collect::<Result<Vec<_>, _>>()
        };
        Ok(match expression {
            Expression::All(parts) => Node::All(nodes(parts)?),
            Expression::Any(parts) => Node::Any(nodes(parts)?),
            Expression::Not(part) => Node::Not(Box::new(self.bind_expression(part)?)),
            Expression::Compare(left, comparison, right) => {
                self.bind_comparison(left, *comparison, right)?
            }
            Expression::IsNull(name) => Node::IsNull(self.column(name)?.0),
            Expression::Like(name, pattern) => {
                let (at, class) = self.column(name)?;
                if !matches!(class, TypeClass::Text | TypeClass::Padded) {
                    return Err(format!("uses LIKE on non-text column {name}"));
                }
                Node::Like(at, LikePattern::new(pattern)?)
            }
            Expression::IsTrue(Operand::Bool(constant)) => Node::Constant(*constant),
            Expression::IsTrue(operand) => {
                self.bind_comparison(operand, ComparisonOperator::Equal, &Operand::Bool(true))?
            }
        })
    }

    fn bind_comparison(
        &self,
        left: &Operand,
        comparison: ComparisonOperator,
        right: &Operand,
    ) -> Result<Node, String> {
        let class_of = |operand: &Operand| match operand {
            Operand::Column(name) => {
                self.column(name).map(|(_, class)| Some((name.clone(), class)))
            }
            _ => Ok(None),
        };
        let (name, class) = match (class_of(left)?, class_of(right)?) {
            (None, None) => {
                return Err("compares two literals, but one side must be a column".to_owned());
            }
            (Some((left, one)), Some((right, other))) if one != other => {
                return Err(format!(
                    "compares columns {left} and {right}, which have incompatible types"
                ));
            }
            (Some(column), _) | (None, Some(column)) => column,
        };

        // A condition keeps its meaning if a migration turns a numeric column into text.
        let is_number = |operand| matches!(operand, &Operand::Number(_) | &Operand::ListNumber(_));
        let class = match class {
            TypeClass::Text | TypeClass::Padded if is_number(left) || is_number(right) => {
                TypeClass::NumberAsText
            }
            class => class,
        };

        let by_equality =
            matches!(comparison, ComparisonOperator::Equal | ComparisonOperator::NotEqual);
        if class == TypeClass::Opaque || (!by_equality && !class.is_ordered()) {
            let what = if class == TypeClass::Opaque { "comparison" } else { "ordering" };
            return Err(format!(
                "compares column {name}, but {what} is not supported for its type"
            ));
        }

        let term = |operand: &Operand| match operand {
            Operand::Column(name) => Ok(Term::Column(self.column(name)?.0)),
            literal => literal_of(class, literal).map(Term::Literal).ok_or_else(|| {
                format!(
                    "compares column {name} with a value that is not {}",
                    expected_literal(class)
                )
            }),
        };
        Ok(Node::Compare(class, term(left)?, comparison, term(right)?))
    }

    /// Whether PostgreSQL accepts the condition as a publication row filter, which cannot use
    /// user-defined types such as domains and enums, or compare text with a number.
    fn can_push_down(&self, node: &Node) -> bool {
        let is_built_in = |at: usize| {
            self.columns.get(at).is_some_and(|column| {
                !column.domain
                    && TypeClass::of(column.type_oid, column.type_kind) != TypeClass::Label
            })
        };
        let is_allowed = |term: &Term| match term {
            Term::Column(at) => is_built_in(*at),
            Term::Literal(_) => true,
        };
        match node {
            Node::All(parts) | Node::Any(parts) => {
                parts.iter().all(|part| self.can_push_down(part))
            }
            Node::Not(part) => self.can_push_down(part),
            Node::Compare(TypeClass::NumberAsText, ..) => false,
            Node::Compare(_, left, _, right) => is_allowed(left) && is_allowed(right),
            Node::IsNull(at) | Node::Like(at, _) => is_built_in(*at),
            Node::Constant(_) => true,
        }
    }

    fn sql(&self, node: &Node) -> String {
        let joined = |parts: &[Node], word: &str| {
            let parts: Vec<_> = parts.iter().map(|part| self.sql(part)).collect();
            format!("({})", parts.join(word))
        };
        let name = |at: &usize| {
            self.columns.get(*at).map_or_else(String::new, |column| identifier(column.name))
        };
        match node {
            Node::All(parts) => joined(parts, " AND "),
            Node::Any(parts) => joined(parts, " OR "),
            Node::Not(part) => format!("(NOT {})", self.sql(part)),
            Node::Compare(class, left, comparison, right) => {
                let term = |term: &Term| match term {
                    Term::Column(at) => name(at),
                    Term::Literal(text) => literal_sql(*class, text),
                };
                format!("({} {} {})", term(left), operator(*comparison), term(right))
            }
            Node::IsNull(at) => format!("({} IS NULL)", name(at)),
            Node::Like(at, pattern) => format!("({} LIKE {})", name(at), text_sql(pattern.text())),
            Node::Constant(constant) => if *constant { "TRUE" } else { "FALSE" }.to_owned(),
        }
    }
}

fn operator(comparison: ComparisonOperator) -> &'static str {
    match comparison {
        ComparisonOperator::Equal => "=",
        ComparisonOperator::NotEqual => "<>",
        ComparisonOperator::Less => "<",
        ComparisonOperator::LessOrEqual => "<=",
        ComparisonOperator::Greater => ">",
        ComparisonOperator::GreaterOrEqual => ">=",
    }
}

/// Renders a literal so that its meaning does not depend on session settings.
fn literal_sql(class: TypeClass, text: &str) -> String {
    match class {
        TypeClass::Exact => text.to_owned(),
        TypeClass::Float4 | TypeClass::Float8 => match text.strip_prefix('+') {
            Some(number) => number.to_owned(),
            None => text_sql(text),
        },
        TypeClass::Bool => if text == "t" { "TRUE" } else { "FALSE" }.to_owned(),
        TypeClass::TimestampTz => format!("'{text}+00'"),
        _ => text_sql(text),
    }
}

fn text_sql(text: &str) -> String {
    let doubled = text.replace('\'', "''");
    if text.contains('\\') {
        return format!("E'{}'", doubled.replace('\\', "\\\\"));
    }
    format!("'{doubled}'")
}

fn expected_literal(class: TypeClass) -> &'static str {
    match class {
        TypeClass::Exact | TypeClass::Float4 | TypeClass::Float8 | TypeClass::NumberAsText => {
            "a number"
        }
        TypeClass::Bool => "TRUE or FALSE",
        TypeClass::Uuid => "a uuid",
        TypeClass::Date => "'YYYY-MM-DD'",
        TypeClass::Timestamp | TypeClass::TimestampTz => "'YYYY-MM-DD HH:MM:SS'",
        TypeClass::Text | TypeClass::Padded | TypeClass::Label | TypeClass::Opaque => "a string",
    }
}

/// Converts a literal to PostgreSQL's output format. Returns `None` if it is invalid for `class`.
fn literal_of(class: TypeClass, literal: &Operand) -> Option<String> {
    match (class, literal) {
        (
            TypeClass::Exact | TypeClass::NumberAsText,
            Operand::Number(digits) | Operand::ListNumber(digits),
        ) => Some(digits.clone()),
        // As in SQL, a quoted number takes the type of its column, which may have been text.
        (TypeClass::Exact | TypeClass::Float4 | TypeClass::Float8, Operand::Text(text))
            if is_plain_number(text) =>
        {
            literal_of(class, &Operand::ListNumber(text.clone()))
        }
        (TypeClass::Float4, Operand::ListNumber(digits)) => {
            digits.parse::<f32>().is_ok_and(f32::is_finite).then(|| digits.clone())
        }
        (
            TypeClass::Float4 | TypeClass::Float8,
            Operand::Number(digits) | Operand::ListNumber(digits),
        ) => {
            let finite = digits.parse::<f64>().is_ok_and(f64::is_finite);
            // The leading `+` marks a literal that must not be rounded to float4; see
            // `class::float4`.
            finite.then(|| format!("+{digits}"))
        }
        (TypeClass::Bool, Operand::Bool(is_true)) => {
            Some(if *is_true { "t" } else { "f" }.to_owned())
        }
        (TypeClass::Text | TypeClass::Padded | TypeClass::Label, Operand::Text(text)) => {
            Some(text.clone())
        }
        (TypeClass::Uuid, Operand::Text(text)) => uuid(text),
        (TypeClass::Date, Operand::Text(text)) => is_date(text).then(|| text.clone()),
        (TypeClass::Timestamp, Operand::Text(text)) => timestamp(text),
        (TypeClass::TimestampTz, Operand::Text(text)) => {
            let utc = ["+00:00", "+00", "Z"].iter().find_map(|zone| text.strip_suffix(zone));
            timestamp(utc.unwrap_or(text))
        }
        _ => None,
    }
}

/// Whether `text` is a decimal number, with at most a minus sign and a fraction.
fn is_plain_number(text: &str) -> bool {
    let unsigned = text.strip_prefix('-').unwrap_or(text);
    let is_digits = |part: &str| !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_digit());
    unsigned.splitn(2, '.').all(is_digits)
}

/// Validates a UUID with hyphens, and returns it in lower case, as PostgreSQL prints it.
fn uuid(text: &str) -> Option<String> {
    let lower = text.to_ascii_lowercase();
    let valid = lower.len() == 36
        && lower.bytes().enumerate().all(|(at, byte)| match at {
            8 | 13 | 18 | 23 => byte == b'-',
            _ => byte.is_ascii_hexdigit(),
        });
    valid.then_some(lower)
}

/// Whether `text` is a valid `YYYY-MM-DD` date.
fn is_date(text: &str) -> bool {
    let parts: Vec<&str> = text.split('-').collect();
    let [year, month, day] = parts.as_slice() else { return false };
    let (Some(year), Some(month), Some(day)) =
        (parse_digits(year, 4), parse_digits(month, 2), parse_digits(day, 2))
    else {
        return false;
    };
    let leap = year % 4 == 0 && (year % 100 != 0 || year % 400 == 0);
    let days = match month {
        2 if leap => 29,
        2 => 28,
        4 | 6 | 9 | 11 => 30,
        1..=12 => 31,
        _ => 0,
    };
    year > 0 && (1..=days).contains(&day)
}

/// Validates and normalizes `YYYY-MM-DD HH:MM:SS.ffffff`. The time, seconds and fraction are
/// optional.
fn timestamp(text: &str) -> Option<String> {
    let (day, time) = text.split_once([' ', 'T']).unwrap_or((text, "00:00:00"));
    let (clock, fraction) = time.split_once('.').unwrap_or((time, ""));
    let parts: Vec<&str> = clock.split(':').collect();
    let (hours, minutes, seconds) = match parts.as_slice() {
        [hours, minutes] if !time.contains('.') => (hours, minutes, &"00"),
        [hours, minutes, seconds] => (hours, minutes, seconds),
        _ => return None,
    };
    let valid = is_date(day)
        && parse_digits(hours, 2).is_some_and(|hours| hours < 24)
        && parse_digits(minutes, 2).is_some_and(|minutes| minutes < 60)
        && parse_digits(seconds, 2).is_some_and(|seconds| seconds < 60)
        && fraction.len() <= 6
        && fraction.bytes().all(|b| b.is_ascii_digit())
        && !time.ends_with('.');
    let fraction = fraction.trim_end_matches('0');
    let dot = if fraction.is_empty() { "" } else { "." };
    valid.then(|| format!("{day} {hours}:{minutes}:{seconds}{dot}{fraction}"))
}

/// Parses a number of exactly `length` digits.
fn parse_digits(text: &str, length: usize) -> Option<u32> {
    let is_valid = text.len() == length && text.bytes().all(|byte| byte.is_ascii_digit());
    if is_valid { text.parse().ok() } else { None }
}

impl BoundCondition {
    /// The condition as a publication row filter; `None` if PostgreSQL would reject it.
    #[must_use]
    pub fn sql(&self) -> Option<&str> {
        self.sql.as_deref()
    }

    /// Whether the condition is true for a row. As in SQL, an unknown result does not match.
    ///
    /// # Errors
    /// Returns the column whose value is needed but unavailable.
    pub fn matches<'v>(
        &self,
        value: &impl Fn(usize) -> ColumnValue<'v>,
    ) -> Result<bool, UnavailableColumn> {
        Ok(evaluate(&self.root, value)? == Some(true))
    }
}

/// Evaluates `node` with SQL's three-valued logic. `None` means unknown.
fn evaluate<'v>(
    node: &Node,
    value: &impl Fn(usize) -> ColumnValue<'v>,
) -> Result<Option<bool>, UnavailableColumn> {
    match node {
        Node::All(parts) => fold(parts, value, false),
        Node::Any(parts) => fold(parts, value, true),
        Node::Not(part) => Ok(evaluate(part, value)?.map(|is_true| !is_true)),
        Node::IsNull(at) => match value(*at) {
            ColumnValue::Missing => Err(UnavailableColumn(*at)),
            ColumnValue::Null => Ok(Some(true)),
            ColumnValue::Text(_) => Ok(Some(false)),
        },
        Node::Like(at, pattern) => {
            Ok(text(&Term::Column(*at), value)?.map(|text| pattern.matches(text)))
        }
        Node::Constant(constant) => Ok(Some(*constant)),
        Node::Compare(class, left, comparison, right) => {
            let (Some(one), Some(other)) = (text(left, value)?, text(right, value)?) else {
                return Ok(None);
            };
            match class.compare(one, other) {
                Some(order) => Ok(Some(satisfies(*comparison, order))),
                // Text that is no number differs from every number, and has no order among them.
                None if *class == TypeClass::NumberAsText => Ok(match comparison {
                    ComparisonOperator::Equal => Some(false),
                    ComparisonOperator::NotEqual => Some(true),
                    _ => None,
                }),
                None => Err(UnavailableColumn(match (left, right) {
                    (Term::Column(at), _) | (_, Term::Column(at)) => *at,
                    _ => 0,
                })),
            }
        }
    }
}

/// Evaluates AND if `decisive` is false, or OR if it is true. One operand with that value
/// determines the result, even if others cannot be evaluated.
fn fold<'v>(
    parts: &[Node],
    value: &impl Fn(usize) -> ColumnValue<'v>,
    decisive: bool,
) -> Result<Option<bool>, UnavailableColumn> {
    let mut result = Ok(Some(!decisive));
    for part in parts {
        match evaluate(part, value) {
            Ok(Some(is_true)) if is_true == decisive => return Ok(Some(decisive)),
            Ok(Some(_)) => {}
            Ok(None) => result = result.map(|_| None),
            Err(column) => result = Err(column),
        }
    }
    result
}

/// The text of a term; `None` for NULL.
fn text<'a, 'v: 'a>(
    term: &'a Term,
    value: &impl Fn(usize) -> ColumnValue<'v>,
) -> Result<Option<&'a str>, UnavailableColumn> {
    match term {
        Term::Literal(text) => Ok(Some(text)),
        Term::Column(at) => match value(*at) {
            ColumnValue::Missing => Err(UnavailableColumn(*at)),
            ColumnValue::Null => Ok(None),
            ColumnValue::Text(text) => {
                std::str::from_utf8(text).map(Some).map_err(|_| UnavailableColumn(*at))
            }
        },
    }
}

fn satisfies(comparison: ComparisonOperator, order: Ordering) -> bool {
    match comparison {
        ComparisonOperator::Equal => order.is_eq(),
        ComparisonOperator::NotEqual => order.is_ne(),
        ComparisonOperator::Less => order.is_lt(),
        ComparisonOperator::LessOrEqual => order.is_le(),
        ComparisonOperator::Greater => order.is_gt(),
        ComparisonOperator::GreaterOrEqual => order.is_ge(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn column(name: &str, type_oid: u32) -> FilterColumn<'_> {
        FilterColumn { name, type_oid, type_kind: 'b', domain: false }
    }

    fn columns() -> [FilterColumn<'static>; 6] {
        [
            column("id", 20),
            column("note", 25),
            column("Paid", 16),
            column("at", 1184),
            column("doc", 114),
            FilterColumn { name: "mood", type_oid: 90_000, type_kind: 'e', domain: false },
        ]
    }

    fn bound(text: &str) -> Result<BoundCondition, String> {
        FilterCondition::parse(text)?.bind(&columns())
    }

    const ROW: [ColumnValue<'static>; 6] = [
        ColumnValue::Text(b"42"),
        ColumnValue::Null,
        ColumnValue::Text(b"t"),
        ColumnValue::Text(b"2026-01-02 03:04:05.5+00"),
        ColumnValue::Missing,
        ColumnValue::Text(b"sad"),
    ];

    #[test]
    fn conditions_follow_sql_semantics() {
        for (text, expected) in [
            ("id = 42 AND \"Paid\"", true),
            ("NOT \"Paid\" OR id BETWEEN 40 AND 42.0", true),
            ("id NOT IN (1, 2, 42)", false),
            ("note = 'x' OR note <> 'x'", false),
            ("note IS NULL AND NOT note IS NOT NULL", true),
            ("NOT (note LIKE 'a%')", false),
            ("at >= '2026-01-02 03:04:05.50' AND at < '2026-01-02T03:04:06Z'", true),
            ("mood = 'sad' AND id > -1", true),
            ("id < 0 AND doc IS NULL", false),
            ("id < 0 or 43 > id", true),
        ] {
            let result = bound(text).expect(text).matches(&|at| ROW[at]);
            assert_eq!(result, Ok(expected), "{text}");
        }
        assert_eq!(
            bound("doc IS NULL").expect("bound").matches(&|at| ROW[at]),
            Err(UnavailableColumn(4))
        );
    }

    #[test]
    fn condition_selects_the_same_rows_after_its_column_changes_type() {
        const NUMBERS: [u32; 5] = [23, 20, 1700, 700, 701];
        const TEXTS: [u32; 3] = [25, 1043, 1042];
        let matches = |text: &str, type_oid, value: &'static str| {
            let condition = FilterCondition::parse(text).expect(text);
            let bound = condition.bind(&[column("tenant", type_oid)]).expect(text);
            bound.matches(&|_| ColumnValue::Text(value.as_bytes())).expect(text)
        };

        for type_oid in NUMBERS.into_iter().chain(TEXTS) {
            for text in ["tenant = 7", "tenant = '7'", "tenant IN (5, 7)", "tenant < 8"] {
                assert!(matches(text, type_oid, "7"), "{text} on {type_oid}");
                assert!(!matches(text, type_oid, "70"), "{text} on {type_oid}");
            }
        }
        assert!(!matches("tenant <> 7", 25, "7.00"));
        assert!(matches("tenant <> 7", 25, "acme"));
        for text in ["tenant = 7", "tenant < 8", "NOT tenant < 8"] {
            assert!(!matches(text, 25, "acme"), "{text}");
        }
    }

    #[test]
    fn rejects_invalid_and_unsupported_conditions() {
        for text in [
            "",
            "id",
            "id = ",
            "id = 'x'",
            "id = '1) OR (true'",
            "note < 'x'",
            "doc = 'x'",
            "mood < 'sad'",
            "id = NULL",
            "lower(note) = 'x'",
            "note ILIKE 'x'",
            "id = 1e3",
            "id::text = '1'",
            "id = 1; DROP",
            "gone = 1",
            "at > 'yesterday'",
            "at > '2026-02-30'",
            "date '2026-01-01' < at",
            "(id = 1",
            "id = 1)",
            "1 = 1",
            "id IS TRUE",
            "note LIKE 'x\\'",
            "id = 1 -- x",
            "note = 'x",
            "id = \"Paid\"",
            "at > '2026-01-01 10:00:00+02'",
            "NOT",
            "id NOT 5",
        ] {
            assert!(bound(text).is_err(), "{text}");
        }
        let deep = format!("{}id = 1{}", "(".repeat(100), ")".repeat(100));
        assert!(FilterCondition::parse(&deep).is_err());
    }

    #[test]
    fn sql_is_quoted_and_omitted_for_user_defined_types() {
        let sql = |text| bound(text).expect(text).sql().map(str::to_owned);
        assert_eq!(
            sql("note LIKE 'a\\_''%' OR NOT \"Paid\" AND at > '2026-01-02'").as_deref(),
            Some(
                "((\"note\" LIKE E'a\\\\_''%') OR ((NOT (\"Paid\" = TRUE)) AND \
                 (\"at\" > '2026-01-02 00:00:00+00')))"
            )
        );
        assert_eq!(sql("mood = 'sad'"), None);
        assert_eq!(sql("note = 7"), None);
    }

    #[test]
    fn referenced_columns_are_deduplicated() {
        let condition =
            FilterCondition::parse("b = 1 OR a IN (1, 2) OR c LIKE 'x'").expect("parsed");
        assert_eq!(condition.columns(), ["a", "b", "c"]);
    }
}
