//! Suggests a correction for a misspelled name.

/// Longer names get no suggestion, which bounds the time of the comparison.
const NAME_BYTES_MAX: usize = 256;
/// The maximum number of inserted, deleted, replaced or swapped characters.
const EDITS_MAX: usize = 3;

/// Returns the candidate that is most similar to `name`, if one differs by only a few characters.
pub fn closest<'a>(name: &str, candidates: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    if name.len() > NAME_BYTES_MAX {
        return None;
    }
    let edits_max = (name.len() / 3).min(EDITS_MAX);
    let candidates = candidates.into_iter().filter(|it| it.len().abs_diff(name.len()) <= edits_max);
    let scored = candidates.map(|it| (strsim::osa_distance(name, it), it));
    scored.filter(|(edits, _)| *edits <= edits_max).min().map(|(_, it)| it)
}

/// Returns `; did you mean 'NAME'?` for the [`closest`] candidate, or an empty string.
pub fn did_you_mean<'a>(name: &str, candidates: impl IntoIterator<Item = &'a str>) -> String {
    closest(name, candidates).map_or_else(String::new, |it| format!("; did you mean '{it}'?"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_similar_names_are_suggested() {
        let names = ["retention.ms", "retention.bytes", "billing"];
        assert_eq!(closest("retention.m", names), Some("retention.ms"));
        assert_eq!(closest("retnetion.byte", names), Some("retention.bytes"));
        assert_eq!(closest("biling", names), Some("billing"));
        assert_eq!(closest("mailings", names), None);
        assert_eq!(closest("", names), None);
    }
}
