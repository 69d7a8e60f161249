//! Parses a node id, which may be the suffix of a host name: `--id corelog-broker-2` means 2.
//!
//! Kubernetes names the pods of a StatefulSet this way and substitutes the name for `$(POD_NAME)`
//! in a command.

use std::str::FromStr;

/// Parses a number, or a name that ends in a hyphen and a number.
pub(crate) fn ordinal<T: FromStr>(text: &str) -> Result<T, String> {
    let digits = text.rsplit('-').next().unwrap_or(text);
    // Reject "-1" (a negative id, not a name) and "+1".
    let is_number = digits.bytes().all(|byte| byte.is_ascii_digit()) && !text.starts_with('-');
    digits
        .parse()
        .ok()
        .filter(|_| is_number)
        .ok_or_else(|| "use a number, or a name that ends in one, such as corelog-2".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn id_is_parsed_from_pod_name_suffix() {
        let cases = [
            ("3", Some(3)),
            ("corelog-0", Some(0)),
            ("a-7-corelog-12", Some(12)),
            ("-1", None),
            ("corelog-", None),
            ("corelog2", None),
            ("corelog-+2", None),
            ("corelog-99999999999", None),
            ("", None),
        ];
        for (text, number) in cases {
            assert_eq!(ordinal::<i32>(text).ok(), number, "{text:?}");
        }
    }
}
