//! Splits the names of tables and columns into words, and compares them.

/// The words with which migrations name a copy.
const COPY_WORDS: [&str; 7] = ["new", "old", "tmp", "temp", "copy", "backup", "bak"];

/// How one name contains another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum NameMatch {
    /// It has further words, as `email_domain` has for `email`.
    Contains,
    /// Its further words call it a copy, as in `_pgroll_new_email` or `email2`.
    MarksCopy,
}

/// The words of a name, in lower case.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct NameWords(Vec<String>);

impl NameWords {
    /// Splits `name` at punctuation, around numbers and before capitals. Each letter of a script
    /// without cases is a word, because such names have no separators.
    pub(crate) fn of(name: &str) -> Self {
        let mut words = Vec::<String>::new();
        let mut previous = '_';
        for character in name.chars() {
            match words.last_mut() {
                Some(word) if continues_word(previous, character) => {
                    word.extend(character.to_lowercase());
                }
                _ if character.is_alphanumeric() => words.push(character.to_lowercase().collect()),
                _ => {}
            }
            previous = character;
        }
        Self(words)
    }

    /// Returns how these words contain those of `other`, if they do.
    pub(crate) fn containing(&self, other: &Self) -> Option<NameMatch> {
        let length = other.0.len();
        if length == 0 {
            return None;
        }
        let start = self.0.windows(length).position(|words| words == other.0)?;

        let mut further = self.0[..start].iter().chain(&self.0[start + length..]);
        let is_marked = further.clone().all(|word| word.chars().all(char::is_numeric))
            || further.any(|word| COPY_WORDS.contains(&word.as_str()));
        Some(if is_marked { NameMatch::MarksCopy } else { NameMatch::Contains })
    }

    /// Returns each run of consecutive words.
    pub(crate) fn parts(&self) -> impl Iterator<Item = Self> {
        (1..=self.0.len())
            .flat_map(|length| self.0.windows(length))
            .map(|words| Self(words.to_vec()))
    }
}

fn continues_word(previous: char, next: char) -> bool {
    (previous.is_numeric() && next.is_numeric())
        || (previous.is_lowercase() && next.is_lowercase())
        || (previous.is_uppercase() && (next.is_lowercase() || next.is_uppercase()))
}

#[cfg(test)]
mod tests {
    use super::NameMatch::{Contains, MarksCopy};
    use super::*;

    #[test]
    fn name_is_found_as_whole_words_only() {
        for (name, other, expected) in [
            ("pin_new", "pin", Some(MarksCopy)),
            ("_pgroll_new_pin", "pin", Some(MarksCopy)),
            ("pin2", "pin", Some(MarksCopy)),
            ("oldPin", "pin", Some(MarksCopy)),
            ("PIN_BAK", "PIN", Some(MarksCopy)),
            ("_pin", "pin", Some(MarksCopy)),
            ("pin_code", "pin", Some(Contains)),
            ("new_pin_code", "new_pin", Some(Contains)),
            ("客户备份", "客户", Some(Contains)),
            ("shipping", "pin", None),
            ("t_10", "t_1", None),
            ("pin", "_", None),
        ] {
            assert_eq!(NameWords::of(name).containing(&NameWords::of(other)), expected, "{name}");
        }
    }
}
