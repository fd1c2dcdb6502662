//! Searching and paging of long lists.

const PAGE_SIZE: usize = 50;

/// One page of a list.
pub(crate) struct Paged<T> {
    pub(crate) items: Vec<T>,
    /// Starts at 1.
    pub(crate) number: usize,
    /// The length of the whole list.
    pub(crate) total: usize,
}

impl<T> Paged<T> {
    /// Selects the page that is nearest to `number`.
    pub(crate) fn new(all: Vec<T>, number: Option<usize>) -> Self {
        let total = all.len();
        let number = number.unwrap_or(1).min(total.div_ceil(PAGE_SIZE)).max(1);
        let items = all.into_iter().skip((number - 1) * PAGE_SIZE).take(PAGE_SIZE).collect();
        Self { items, number, total }
    }

    pub(crate) fn previous(&self) -> Option<usize> {
        (self.number > 1).then(|| self.number - 1)
    }

    pub(crate) fn next(&self) -> Option<usize> {
        (self.number * PAGE_SIZE < self.total).then(|| self.number + 1)
    }

    /// Describes the page, such as `51–100 of 240`.
    pub(crate) fn range(&self) -> String {
        let before = (self.number - 1) * PAGE_SIZE;
        format!("{}–{} of {}", before + 1, before + self.items.len(), self.total)
    }
}

/// The words of a search. A match contains all of them, in any case.
pub(crate) struct SearchWords(Vec<String>);

impl SearchWords {
    pub(crate) fn new(text: &str) -> Self {
        Self(text.split_whitespace().map(str::to_lowercase).collect())
    }

    pub(crate) fn matches(&self, texts: &[&str]) -> bool {
        self.0.iter().all(|word| texts.iter().any(|text| text.to_lowercase().contains(word)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn page_number_is_clamped_to_the_list() {
        let page = |number| Paged::new(vec![(); 101], Some(number));
        assert_eq!(
            (page(0).range(), page(0).previous(), page(0).next()),
            ("1–50 of 101".into(), None, Some(2))
        );
        assert_eq!((page(usize::MAX).range(), page(3).next()), ("101–101 of 101".into(), None));
        assert!(Paged::<()>::new(Vec::new(), Some(7)).items.is_empty());
    }
}
