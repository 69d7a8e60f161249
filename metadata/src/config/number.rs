//! Parses and formats numbers as Java does, so that config values are displayed as in Kafka.

/// Parses like `Double.parseDouble`, except for hexadecimal and NaN, which no config needs.
pub(super) fn parse_double(text: &str) -> Option<f64> {
    let text = text.trim();
    let unsigned = text.strip_prefix(['+', '-']).unwrap_or(text);
    if unsigned == "Infinity" {
        return Some(if text.starts_with('-') { f64::NEG_INFINITY } else { f64::INFINITY });
    }
    // Java accepts literal suffixes. Rust accepts "inf" and "nan" in any case, which must be
    // rejected.
    let digits = text.strip_suffix(['f', 'F', 'd', 'D']).unwrap_or(text);
    let is_number = unsigned.starts_with(|first: char| first.is_ascii_digit() || first == '.');
    if is_number { digits.parse().ok() } else { None }
}

/// Formats like `Double.toString`: `0.5`, `1.0`, `1.0E-4`, `1.7976931348623157E308`.
pub(super) fn double_text(number: f64) -> String {
    if number.is_infinite() {
        return if number > 0.0 { "Infinity" } else { "-Infinity" }.to_owned();
    }
    let with_point = |digits: &str| {
        let point = if digits.contains('.') { "" } else { ".0" };
        format!("{digits}{point}")
    };
    if number == 0.0 || (1e-3..1e7).contains(&number.abs()) {
        return with_point(&number.to_string());
    }
    let text = format!("{number:E}");
    match text.split_once('E') {
        Some((digits, exponent)) => format!("{}E{exponent}", with_point(digits)),
        None => text,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn doubles_are_formatted_as_in_java() {
        // (value set by the client, value shown by Kafka 4.4)
        for (given, shown) in [
            (".5", "0.5"),
            (" +.5 ", "0.5"),
            ("5e-1", "0.5"),
            ("0.50", "0.5"),
            ("1", "1.0"),
            ("1d", "1.0"),
            ("0.3f", "0.3"),
            ("0", "0.0"),
            ("-0", "-0.0"),
            ("0.0001", "1.0E-4"),
            ("1e-3", "0.001"),
            ("0.00123", "0.00123"),
            ("0.1234567890123456789", "0.12345678901234568"),
            ("9999999", "9999999.0"),
            ("1E7", "1.0E7"),
            ("12345678.9", "1.23456789E7"),
            ("1.7976931348623157E308", "1.7976931348623157E308"),
            ("1e400", "Infinity"),
            ("Infinity", "Infinity"),
        ] {
            assert_eq!(parse_double(given).map(double_text).as_deref(), Some(shown), "{given}");
        }
        for wrong in ["", "inf", "NaN", "nan", "½", "1,5", "f", ".", "1ff", "e5", "+-1"] {
            assert_eq!(parse_double(wrong), None, "{wrong}");
        }
    }
}
