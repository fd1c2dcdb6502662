//! PostgreSQL's LIKE matching: `%` matches any sequence of characters, `_` matches one, and `\`
//! escapes the next.

/// One part of a pattern.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Part {
    Any,
    One,
    Literal(char),
}

/// A parsed LIKE pattern.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct LikePattern {
    text: String,
    parts: Vec<Part>,
}

impl LikePattern {
    pub(super) fn new(text: &str) -> Result<Self, String> {
        let mut parts = Vec::new();
        let mut chars = text.chars();
        while let Some(c) = chars.next() {
            parts.push(match c {
                '%' => Part::Any,
                '_' => Part::One,
                '\\' => {
                    Part::Literal(chars.next().ok_or("has a LIKE pattern that ends with `\\`")?)
                }
                c => Part::Literal(c),
            });
        }
        Ok(Self { text: text.to_owned(), parts })
    }

    /// The original pattern text.
    pub(super) fn text(&self) -> &str {
        &self.text
    }

    /// Whether `text` matches. On a mismatch, backtracks to the last `%`.
    pub(super) fn matches(&self, text: &str) -> bool {
        let mut chars = text.chars();
        let mut at = 0;
        let mut star: Option<(usize, std::str::Chars<'_>)> = None;
        loop {
            if self.parts.get(at) == Some(&Part::Any) {
                star = Some((at, chars.clone()));
                at += 1;
                continue;
            }

            let mut ahead = chars.clone();
            let Some(c) = ahead.next() else { break };
            let matches = match self.parts.get(at) {
                Some(Part::One) => true,
                Some(Part::Literal(literal)) => *literal == c,
                Some(Part::Any) | None => false,
            };
            if matches {
                chars = ahead;
                at += 1;
                continue;
            }

            let Some((star_at, from)) = &mut star else { return false };
            if from.next().is_none() {
                return false;
            }
            chars = from.clone();
            at = *star_at + 1;
        }

        self.parts.get(at..).unwrap_or_default().iter().all(|part| *part == Part::Any)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn matches_wildcards_and_escapes() {
        let matches =
            |pattern: &str, text| LikePattern::new(pattern).expect("pattern").matches(text);
        assert!(
            matches("a%", "a") && matches("%", "") && matches("_", "é") && matches("%a%b", "xaab")
        );
        assert!(matches("50\\%", "50%") && matches("a\\_b", "a_b") && matches("", ""));
        assert!(
            !matches("a_", "a")
                && !matches("50\\%", "500")
                && !matches("", "x")
                && !matches("a%b", "ac")
        );
        assert!(LikePattern::new("a\\").is_err());
    }
}
