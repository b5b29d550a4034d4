//! Suggests known names for unknown ones.

/// The known name that was probably meant.
pub(super) fn closest<'a>(given: &str, names: &[&'a str]) -> Option<&'a str> {
    let best = names.iter().map(|name| (strsim::levenshtein(given, name), *name)).min()?;
    // Up to two typing errors, and fewer in short names.
    (best.0 <= 2.min(given.len() / 3).max(1)).then_some(best.1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_similar_names_are_suggested() {
        assert_eq!(closest("listn", &["listen", "name"]), Some("listen"));
        assert_eq!(closest("max_filter", &["max_filters", "max_limit"]), Some("max_filters"));
        assert_eq!(closest("port", &["listen", "name"]), None);
        assert_eq!(closest("x", &[]), None);
    }
}
