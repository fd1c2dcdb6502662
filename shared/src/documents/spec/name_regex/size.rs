//! Estimates the time and memory that an expression needs, before it is compiled.
//!
//! The engine limits each automaton, but one expression can have many. docs/reference/limits.md
//! lists these sizes. One unit is about one state of an automaton.

use fancy_regex::Expr;

use super::{InvalidRegex, NameRegex};

/// The largest size of one expression, and of all expressions in one text.
pub(super) const SIZE_MAX: usize = 250_000;
/// The size that every expression has in addition to that of its parts.
const EXPRESSION: usize = 50;
/// The size of `.`, and the least size of a character class.
const CLASS: usize = 10;
/// The extra size of each `\d` in a class.
const DIGIT_CLASS: usize = 50;
/// The extra size of each `\w` or Unicode property in a class.
const UNICODE_CLASS: usize = 500;
/// The size of a look-around or a similar construct, which has an automaton of its own and needs
/// backtracking.
const BACKTRACKING: usize = 500;
/// The extra size of a wide class that ignores case, for which the engine visits every character of
/// the class.
const WIDE_CASE_FOLDING: usize = 20_000;
/// An expression's size is counted once more for every this many capturing groups, rounded up.
/// Groups need a second automaton, and a search keeps their positions for each state.
const GROUPS_PER_UNIT: usize = 8;

/// Limits the total size of the expressions that are compiled for one input.
#[derive(Clone, Copy, Debug, Default)]
pub struct RegexBudget {
    used: usize,
}

impl RegexBudget {
    /// Compiles `regex` if it fits into the rest of the budget.
    ///
    /// # Errors
    /// If it is invalid, or does not fit.
    pub fn compile(&mut self, regex: &NameRegex) -> Result<(), InvalidRegex> {
        self.used = self.used.saturating_add(measure(regex.as_str())?);
        if self.is_exceeded() {
            return Err(InvalidRegex::OverBudget);
        }
        regex.compiled().map(drop)
    }

    /// Whether an expression did not fit.
    #[must_use]
    pub fn is_exceeded(&self) -> bool {
        self.used > SIZE_MAX
    }
}

/// Returns the size of an expression that is safe to compile.
pub(super) fn measure(text: &str) -> Result<usize, InvalidRegex> {
    if text.len() > SIZE_MAX {
        return Err(InvalidRegex::TooLarge);
    }
    let syntax = Expr::parse_tree(text)?.expr;
    // The engine expands calls in place, to a size that is exponential in their depth.
    if syntax.has_descendant_or_self(|node| matches!(node, Expr::SubroutineCall(_))) {
        return Err(InvalidRegex::SubroutineCall);
    }
    let size = expanded_size(&syntax)
        .saturating_mul(1 + group_count(&syntax).div_ceil(GROUPS_PER_UNIT))
        .saturating_add(EXPRESSION);
    if size > SIZE_MAX { Err(InvalidRegex::TooLarge) } else { Ok(size) }
}

/// Counts the capturing groups.
pub(super) fn group_count(syntax: &Expr) -> usize {
    let nested: usize = syntax.children_iter().map(group_count).sum();
    nested + usize::from(matches!(syntax, Expr::Group(_)))
}

/// Returns the size of `syntax` with each counted repetition written out. An unbounded repetition
/// counts as its minimum number of copies, and at least as one.
fn expanded_size(syntax: &Expr) -> usize {
    let children = syntax.children_iter().map(expanded_size).fold(0, usize::saturating_add);
    match syntax {
        Expr::Concat(_) => children,
        Expr::Empty | Expr::Assertion(_) | Expr::Alt(_) | Expr::Group(_) => {
            children.saturating_add(2)
        }
        Expr::Literal { val, casei: false } => val.len(),
        Expr::Literal { val, casei: true } => 2 * val.len(),
        Expr::Any { .. } => CLASS,
        Expr::Delegate { inner, casei: false } => class_size(inner),
        Expr::Delegate { inner, casei: true } => class_size(inner) + case_folding_size(inner),
        Expr::Repeat { lo, hi, .. } => {
            let copies = if *hi == usize::MAX { *lo } else { *hi.max(lo) };
            children.saturating_add(1).saturating_mul(copies.max(1))
        }
        _ => children.saturating_add(BACKTRACKING),
    }
}

fn class_size(class: &str) -> usize {
    class.len().max(CLASS)
        + DIGIT_CLASS * occurrences(class, &[r"\d", r"\D"])
        + UNICODE_CLASS * occurrences(class, &[r"\w", r"\W", r"\p", r"\P"])
}

/// Returns the extra size of a class that ignores case. Each bracket, set operation and Unicode
/// property in it counts once. A class may be wide if it has an inner negation, a property, a
/// numeric escape, or a character that takes more than two bytes in UTF-8.
fn case_folding_size(class: &str) -> usize {
    // The outermost negation is applied after folding.
    let members = class.strip_prefix("[^").unwrap_or(class);
    let wide_members = ["[^", ":^", r"\D", r"\S", r"\W", r"\p", r"\P", r"\x", r"\u", r"\U"];
    let may_be_wide = members.contains(|character| character > '\u{7ff}')
        || occurrences(members, &wide_members) > 0;
    let folded_sets = occurrences(class, &["[", "&&", "--", "~~", r"\p", r"\P"]);
    folded_sets * if may_be_wide { WIDE_CASE_FOLDING } else { class_size(class) }
}

fn occurrences(text: &str, parts: &[&str]) -> usize {
    parts.iter().map(|part| text.matches(part).count()).sum()
}
