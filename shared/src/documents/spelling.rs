//! Suggests the name that a user probably meant.

/// Names with a lower Jaro-Winkler similarity are not suggested.
const MIN_SIMILARITY: f64 = 0.75;
/// The comparison is quadratic, so longer input is truncated. No topic or column name is this long.
const MAX_CHARACTERS: usize = 256;

/// Returns the one of `names` that `text` most likely misspells, ignoring case.
pub fn nearest<'n>(text: &str, names: impl IntoIterator<Item = &'n str>) -> Option<&'n str> {
    let text = text.chars().take(MAX_CHARACTERS).collect::<String>().to_lowercase();
    names
        .into_iter()
        .map(|name| (strsim::jaro_winkler(&text, &name.to_lowercase()), name))
        .filter(|(similarity, _)| *similarity > MIN_SIMILARITY)
        .max_by(|(left, _), (right, _)| left.total_cmp(right))
        .map(|(_, name)| name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_similar_name_is_suggested() {
        let names = ["orders", "order_items", "clicks"];
        assert_eq!(nearest("odrers", names), Some("orders"));
        assert_eq!(nearest("CLICKS", names), Some("clicks"));
        assert_eq!(nearest("payments", names), None);
        assert_eq!(nearest("", names), None);
    }
}
