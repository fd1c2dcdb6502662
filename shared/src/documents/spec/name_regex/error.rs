//! Why an expression cannot be compiled, or gives no result for a name.

use super::BACKTRACKS_MAX;
use super::size::SIZE_MAX;
use crate::documents::topic_name::MAX_LENGTH;
use crate::{Fault, FaultKind, Remedy};

/// A string is not a supported regular expression.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidRegex {
    /// The engine rejects it.
    #[error("is not a valid regular expression: {0}")]
    Syntax(String),
    /// It calls a group, as in `\g<1>`.
    #[error("has a subroutine call, which is not supported")]
    SubroutineCall,
    /// It is too large by itself.
    #[error("exceeds the size limit of {SIZE_MAX} for regular expressions")]
    TooLarge,
    /// It is too large together with the expressions before it.
    #[error("brings the total size of the regular expressions above the limit of {SIZE_MAX}")]
    OverBudget,
}

impl InvalidRegex {
    /// Returns how to correct the expression.
    #[must_use]
    pub fn remedy(&self) -> &'static str {
        match self {
            Self::Syntax(_) => {
                "in a regular expression, `.*` matches any text; a glob has no slashes"
            }
            Self::SubroutineCall => "repeat the text of the group instead of calling it",
            Self::TooLarge => r"write `+` instead of large counts, and [a-zA-Z0-9_] instead of \w",
            Self::OverBudget => {
                r"use names or globs, write [a-zA-Z0-9_] instead of \w, or put each task in its own file"
            }
        }
    }
}

impl From<fancy_regex::Error> for InvalidRegex {
    fn from(error: fancy_regex::Error) -> Self {
        Self::Syntax(error.to_string())
    }
}

/// An expression gave no result for a name. This never means that the name does not match.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the expression `{expression}` {cause}, so it cannot be applied to {name}")]
pub struct MatchError {
    /// The start of the expression.
    pub expression: String,
    /// The name, or a description of it.
    pub name: String,
    /// What went wrong.
    pub cause: MatchFailure,
}

/// The cause of a [`MatchError`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MatchFailure {
    /// The expression does not compile, because it was stored before the validation rule that it
    /// breaks existed.
    #[error(transparent)]
    Invalid(InvalidRegex),
    /// The search reached its limit.
    #[error("needs more than {BACKTRACKS_MAX} backtracking steps")]
    TooComplex,
    /// The result of a rewrite exceeds Kafka's limit.
    #[error("rewrites a topic name to more than {MAX_LENGTH} characters")]
    TooLong,
}

impl MatchError {
    /// Replaces a name that comes from the source's data, which errors must not contain.
    #[must_use]
    pub fn describing_name_as(self, description: &str) -> Self {
        Self { name: description.to_owned(), ..self }
    }

    /// Returns how to correct the document.
    #[must_use]
    pub fn remedy(&self) -> &'static str {
        match &self.cause {
            MatchFailure::Invalid(invalid) => invalid.remedy(),
            MatchFailure::TooComplex => {
                "remove nested repetitions such as `(a+)*` from the expression"
            }
            MatchFailure::TooLong => "shorten the replacement in the topic rewrite",
        }
    }
}

impl From<MatchError> for Fault {
    fn from(error: MatchError) -> Self {
        Self::new(FaultKind::Configuration, "task document", &error)
            .remedy(Remedy::apply(error.remedy()))
    }
}
