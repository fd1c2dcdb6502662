//! Parses `where` conditions into expression trees.

mod lex;

use std::sync::Arc;

use lex::{FilterToken, tokens};

/// A summary of the supported syntax, which is the remedy for a parse error.
pub const SUPPORTED_SYNTAX: &str = "use only column names, numbers, 'strings', TRUE, FALSE, = <> < <= > >=, AND, OR, NOT, IS \
     [NOT] NULL, [NOT] IN (…), [NOT] BETWEEN … AND … and [NOT] LIKE";

/// The maximum length of a condition, in bytes.
const MAX_BYTES: usize = 16 << 10;
/// The maximum nesting depth of parentheses and NOT.
const MAX_DEPTH: usize = 64;

/// A parsed row filter that is not yet bound to a table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Expression {
    /// `AND`.
    All(Vec<Expression>),
    /// `OR`.
    Any(Vec<Expression>),
    /// `NOT`.
    Not(Box<Expression>),
    /// A comparison. The entries of an IN list share their left operand, which may be long.
    Compare(Arc<Operand>, ComparisonOperator, Operand),
    /// `column IS NULL`.
    IsNull(String),
    /// `column LIKE pattern`.
    Like(String, String),
    /// A bare boolean column or literal.
    IsTrue(Operand),
}

/// A column or a literal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Operand {
    /// A column name.
    Column(String),
    /// A number as written, including any minus sign.
    Number(String),
    /// A number in an IN list with several literals. PostgreSQL casts these to the column's type,
    /// whereas other comparisons use the wider of the two types.
    ListNumber(String),
    /// A string literal.
    Text(String),
    /// `TRUE` or `FALSE`.
    Bool(bool),
}

/// A comparison operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ComparisonOperator {
    /// `=`.
    Equal,
    /// `<>` or `!=`.
    NotEqual,
    /// `<`.
    Less,
    /// `<=`.
    LessOrEqual,
    /// `>`.
    Greater,
    /// `>=`.
    GreaterOrEqual,
}

impl Expression {
    /// Parses a condition.
    ///
    /// # Errors
    /// Returns a description of the problem.
    pub fn parse(text: &str) -> Result<Self, String> {
        if text.len() > MAX_BYTES {
            return Err(format!("is longer than {MAX_BYTES} bytes"));
        }
        let mut parser = Parser { tokens: tokens(text)?, at: 0, depth: 0 };
        let root = parser.parse_or()?;
        match parser.next() {
            None => Ok(root),
            Some(token) => {
                Err(format!("has {} after the end of the expression", describe_token(&token)))
            }
        }
    }

    /// The referenced columns, sorted and deduplicated.
    #[must_use]
    pub fn columns(&self) -> Vec<&str> {
        let mut columns = Vec::new();
        collect_columns(self, &mut columns);
        columns.sort_unstable();
        columns.dedup();
        columns
    }
}

fn collect_columns<'a>(expression: &'a Expression, columns: &mut Vec<&'a str>) {
    let mut operand = |operand: &'a Operand| {
        if let Operand::Column(name) = operand {
            columns.push(name);
        }
    };
    match expression {
        Expression::All(parts) | Expression::Any(parts) => {
            parts.iter().for_each(|part| collect_columns(part, columns));
        }
        Expression::Not(part) => collect_columns(part, columns),
        Expression::Compare(left, _, right) => {
            operand(left);
            operand(right);
        }
        Expression::IsNull(name) | Expression::Like(name, _) => columns.push(name),
        Expression::IsTrue(it) => operand(it),
    }
}

/// A recursive descent parser. OR binds least tightly, then AND, then NOT.
///
/// An `accept_*` method consumes the next token only if it matches.
struct Parser {
    tokens: Vec<FilterToken>,
    /// The index of the next token.
    at: usize,
    /// The number of calls of `parse_not` in progress.
    depth: usize,
}

type ParseResult<T> = Result<T, String>;

impl Parser {
    fn next(&mut self) -> Option<FilterToken> {
        let token = self.tokens.get(self.at).cloned();
        self.at += 1;
        token
    }

    fn accept_keyword(&mut self, word: &str) -> bool {
        let matched =
            matches!(self.tokens.get(self.at), Some(FilterToken::Word(found)) if found == word);
        self.at += usize::from(matched);
        matched
    }

    fn accept_symbol(&mut self, sign: &str) -> bool {
        let matched =
            matches!(self.tokens.get(self.at), Some(FilterToken::Symbol(found)) if *found == sign);
        self.at += usize::from(matched);
        matched
    }

    fn expect_symbol(&mut self, sign: &str) -> ParseResult<()> {
        if self.accept_symbol(sign) {
            return Ok(());
        }
        Err(format!("is missing `{sign}` before {}", self.describe_next()))
    }

    fn describe_next(&self) -> String {
        self.tokens
            .get(self.at)
            .map_or_else(|| "the end of the condition".to_owned(), describe_token)
    }

    fn parse_or(&mut self) -> ParseResult<Expression> {
        let mut parts = vec![self.parse_and()?];
        while self.accept_keyword("or") {
            parts.push(self.parse_and()?);
        }
        Ok(combine(parts, Expression::Any))
    }

    fn parse_and(&mut self) -> ParseResult<Expression> {
        let mut parts = vec![self.parse_not()?];
        while self.accept_keyword("and") {
            parts.push(self.parse_not()?);
        }
        Ok(combine(parts, Expression::All))
    }

    /// Parses a negation, a condition in parentheses, or a predicate.
    fn parse_not(&mut self) -> ParseResult<Expression> {
        self.depth += 1;
        if self.depth > MAX_DEPTH {
            return Err(format!("is nested more than {MAX_DEPTH} levels deep"));
        }
        let expression = if self.accept_keyword("not") {
            Expression::Not(Box::new(self.parse_not()?))
        } else if self.accept_symbol("(") {
            let inside = self.parse_or()?;
            self.expect_symbol(")")?;
            inside
        } else {
            self.predicate()?
        };
        self.depth -= 1;
        Ok(expression)
    }

    fn predicate(&mut self) -> ParseResult<Expression> {
        let left = self.operand()?;
        if let Some(comparison) = self.accept_comparison() {
            return Ok(Expression::Compare(left.into(), comparison, self.operand()?));
        }

        if self.accept_keyword("is") {
            let negated = self.accept_keyword("not");
            if !self.accept_keyword("null") {
                return Err(format!("needs NULL after IS, but found {}", self.describe_next()));
            }
            return Ok(negate_if(negated, Expression::IsNull(column_name(left)?)));
        }

        let negated = self.accept_keyword("not");
        if self.accept_keyword("in") {
            return Ok(negate_if(negated, self.in_list(&left.into())?));
        }
        if self.accept_keyword("between") {
            return Ok(negate_if(negated, self.between(left.into())?));
        }
        if self.accept_keyword("like") {
            return match self.next() {
                Some(FilterToken::Text(pattern)) => {
                    Ok(negate_if(negated, Expression::Like(column_name(left)?, pattern)))
                }
                _ => Err("needs a string literal after LIKE".to_owned()),
            };
        }
        if negated {
            return Err(format!(
                "needs IN, BETWEEN or LIKE after NOT, but found {}",
                self.describe_next()
            ));
        }

        match left {
            Operand::Column(_) | Operand::Bool(_) => Ok(Expression::IsTrue(left)),
            Operand::Number(_) | Operand::ListNumber(_) | Operand::Text(_) => Err(format!(
                "needs an operator after a literal, but found {}",
                self.describe_next()
            )),
        }
    }

    /// Parses the list after IN, as one equality for each entry, joined by OR.
    fn in_list(&mut self, left: &Arc<Operand>) -> ParseResult<Expression> {
        self.expect_symbol("(")?;
        let mut values = vec![self.operand()?];
        while self.accept_symbol(",") {
            values.push(self.operand()?);
        }
        self.expect_symbol(")")?;
        let columns = values.iter().filter(|value| matches!(value, Operand::Column(_))).count();
        let has_several_literals = values.len() - columns > 1;
        let parts = values.into_iter().map(|value| {
            let value = match value {
                Operand::Number(digits) if has_several_literals => Operand::ListNumber(digits),
                value => value,
            };
            Expression::Compare(Arc::clone(left), ComparisonOperator::Equal, value)
        });
        Ok(Expression::Any(parts.collect()))
    }

    fn between(&mut self, left: Arc<Operand>) -> ParseResult<Expression> {
        let low = self.operand()?;
        if !self.accept_keyword("and") {
            return Err("is missing AND after BETWEEN".to_owned());
        }
        let high = self.operand()?;
        Ok(Expression::All(vec![
            Expression::Compare(Arc::clone(&left), ComparisonOperator::GreaterOrEqual, low),
            Expression::Compare(left, ComparisonOperator::LessOrEqual, high),
        ]))
    }

    fn accept_comparison(&mut self) -> Option<ComparisonOperator> {
        [
            ("=", ComparisonOperator::Equal),
            ("<>", ComparisonOperator::NotEqual),
            ("!=", ComparisonOperator::NotEqual),
            ("<", ComparisonOperator::Less),
            ("<=", ComparisonOperator::LessOrEqual),
            (">", ComparisonOperator::Greater),
            (">=", ComparisonOperator::GreaterOrEqual),
        ]
        .into_iter()
        .find_map(|(sign, comparison)| self.accept_symbol(sign).then_some(comparison))
    }

    fn operand(&mut self) -> ParseResult<Operand> {
        let minus = self.accept_symbol("-");
        if minus || self.accept_symbol("+") {
            return match self.next() {
                Some(FilterToken::Number(digits)) if minus => {
                    Ok(Operand::Number(format!("-{digits}")))
                }
                Some(FilterToken::Number(digits)) => Ok(Operand::Number(digits)),
                _ => Err("has a sign without a number".to_owned()),
            };
        }

        match self.next() {
            Some(FilterToken::Number(digits)) => Ok(Operand::Number(digits)),
            Some(FilterToken::Text(text)) => Ok(Operand::Text(text)),
            Some(FilterToken::Quoted(name)) => Ok(Operand::Column(name)),
            Some(FilterToken::Word(word)) => match word.as_str() {
                "true" => Ok(Operand::Bool(true)),
                "false" => Ok(Operand::Bool(false)),
                "null" => Err("compares with NULL, which is never true: use IS NULL".to_owned()),
                word if KEYWORDS.contains(&word) => {
                    Err(format!("has {} where a value is expected", word.to_uppercase()))
                }
                _ if self.tokens.get(self.at) == Some(&FilterToken::Symbol("(")) => {
                    Err(format!("calls the function {word}"))
                }
                _ if matches!(self.tokens.get(self.at), Some(FilterToken::Text(_))) => {
                    Err(format!("has unsupported `{word}` before a string literal"))
                }
                _ => Ok(Operand::Column(word)),
            },
            Some(token) => Err(format!("has {} where a value is expected", describe_token(&token))),
            None => Err("ends where a value is expected".to_owned()),
        }
    }
}

/// Keywords that must be quoted to be used as column names.
const KEYWORDS: [&str; 11] =
    ["and", "or", "not", "is", "in", "between", "like", "ilike", "similar", "case", "select"];

fn column_name(operand: Operand) -> ParseResult<String> {
    match operand {
        Operand::Column(name) => Ok(name),
        _ => Err("applies IS NULL or LIKE to a literal instead of a column".to_owned()),
    }
}

fn negate_if(negated: bool, expression: Expression) -> Expression {
    if negated { Expression::Not(Box::new(expression)) } else { expression }
}

/// Joins `parts` with `operator`. A single part is returned as it is.
fn combine(mut parts: Vec<Expression>, operator: fn(Vec<Expression>) -> Expression) -> Expression {
    if parts.len() == 1 { parts.remove(0) } else { operator(parts) }
}

fn describe_token(token: &FilterToken) -> String {
    match token {
        FilterToken::Word(word) => format!("`{word}`"),
        FilterToken::Quoted(name) => format!("\"{name}\""),
        FilterToken::Number(digits) => format!("`{digits}`"),
        FilterToken::Text(_) => "a string literal".to_owned(),
        FilterToken::Symbol(sign) => format!("`{sign}`"),
    }
}
